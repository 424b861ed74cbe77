// redsync on go-redis with default settings, for contend.py.
package main

import (
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

func serve(redisPort, controlPort string) {
	locks := redsync.New(goredis.NewPool(redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + redisPort})))
	control, err := net.Dial("tcp", "127.0.0.1:"+controlPort)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Fprintln(control, "lock")
	var mutex *redsync.Mutex
	for {
		var verb, key string
		if _, err = fmt.Fscanln(control, &verb, &key); err != nil {
			return
		}
		isDone := false
		if verb == "unlock" {
			isDone, err = mutex.Unlock()
		} else {
			mutex = locks.NewMutex(key, redsync.WithExpiry(time.Hour))
			if err = mutex.TryLock(); err == nil {
				isDone, err = mutex.Extend()
			}
		}
		if isDone {
			fmt.Fprintln(control, 1)
		} else if _, isTaken := errors.AsType[*redsync.ErrTaken](err); isTaken {
			fmt.Fprintln(control, 0)
		} else {
			fmt.Fprintf(control, "%q\n", err)
		}
	}
}

func main() {
	clients, err := strconv.Atoi(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	for range clients - 1 {
		go serve(os.Args[1], os.Args[2])
	}
	serve(os.Args[1], os.Args[2])
}
