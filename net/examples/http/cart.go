// Fills a cart through a client that `openapi-generator-cli generate -g go -o coronet` has made.
// The arguments are the URLs of nodes.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	coronet "github.com/GIT_USER_ID/GIT_REPO_ID"
)

type node = *coronet.DefaultAPIService

var (
	nodes   []node
	current int
	ctx     = context.Background()
)

// retry turns to the next node until one answers. All attempts have one token, so a write is applied once.
func retry[T any](send func(node, string) (T, *http.Response, error)) T {
	token, deadline := rand.Text(), time.Now().Add(45*time.Second)
	for {
		result, response, err := send(nodes[current], token)
		if err == nil {
			return result
		}
		if time.Now().After(deadline) || !canRetry(response, err) {
			log.Fatal(err)
		}
		current = (current + 1) % len(nodes)
		time.Sleep(100 * time.Millisecond)
	}
}

func canRetry(response *http.Response, err error) bool {
	refusal, isRefusal := errors.AsType[*coronet.GenericOpenAPIError](err)
	if !isRefusal {
		return true
	}
	body, _ := refusal.Model().(coronet.Error)
	return slices.Contains([]int{429, 500, 503, 504}, response.StatusCode) && body.Code != "too_old"
}

func mutate(key string, mutation coronet.Mutation) {
	retry(func(n node, token string) (*coronet.Mutated, *http.Response, error) {
		return n.Mutate(ctx, key).Mutation(mutation).IdempotencyKey(token).Execute()
	})
}

func put(key, value string, seen *string) {
	retry(func(n node, token string) (*coronet.Written, *http.Response, error) {
		return n.Put(ctx, key).Put(coronet.Put{Value: value, Context: seen}).IdempotencyKey(token).Execute()
	})
}

func get(key string) coronet.KeyResult {
	return retry(func(n node, _ string) (*coronet.Results, *http.Response, error) {
		return n.GetMany(ctx).Key([]string{key}).Execute()
	}).Results[0]
}

func main() {
	for _, url := range os.Args[1:] {
		settings := coronet.NewConfiguration()
		settings.Servers[0].URL = url
		settings.HTTPClient = &http.Client{Timeout: 5 * time.Second}
		nodes = append(nodes, coronet.NewAPIClient(settings).DefaultAPI)
	}
	for round := 1; round <= 100; round++ {
		mutate("cart", coronet.Mutation{Increment: &coronet.Increment{Path: []string{"eggs"}, Increment: 2}})
		mutate("coupons", coronet.Mutation{AddMembers: coronet.NewAddMembers([]string{fmt.Sprint("c", round)})})
		mutate("visits", coronet.Mutation{Increment: coronet.NewIncrement(1)})
		fmt.Println("round", round)
	}

	// Two devices write a note without seeing each other. A read has both, and a write merges them.
	empty := get("note")
	put("note", "ring", empty.Context)
	put("note", "knock", empty.Context)
	note := get("note")
	var parts []string
	for _, version := range note.Versions {
		parts = append(parts, version.UntypedValue.Value)
	}
	slices.Sort(parts)
	put("note", strings.Join(parts, "+"), note.Context)

	fmt.Println("cart", get("cart").Versions[0].MapValue.Value["eggs"])
	fmt.Println("coupons", len(get("coupons").Versions[0].SetValue.Value))
	fmt.Println("visits", get("visits").Versions[0].CounterValue.Value)
	fmt.Println("note", get("note").Versions[0].UntypedValue.Value)
}
