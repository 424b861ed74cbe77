// The cluster client of go-redis with default settings, for failover.py.
package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/redis/go-redis/v9"
)

const keys = 12

func useKey(client *redis.ClusterClient, key, value string) error {
	ctx := context.Background()
	if err := client.Set(ctx, key, value, 0).Err(); err != nil {
		return err
	}
	if found, err := client.Get(ctx, key).Result(); found != value {
		return cmp.Or(err, errors.New("wrong value"))
	}
	return client.Incr(ctx, key+":count").Err()
}

func main() {
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: os.Args[2:]})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		results := make(chan error)
		for key := range keys {
			go func() { results <- useKey(client, fmt.Sprint(os.Args[1], key), lines.Text()) }()
		}
		result := "ok"
		for range keys {
			if err := <-results; err != nil {
				result = err.Error()
			}
		}
		fmt.Println(result)
	}
}
