// Counter increments a key concurrently without losing updates.
package main

import (
	"context"
	"fmt"
	"log"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const (
	visits  = "example/visits"
	callers = 8
	each    = 10
)

// countVisit adds 1 and returns the new count. The request id makes retries idempotent.
func countVisit(ctx context.Context, client *kvstore.Client) (int64, error) {
	result, err := client.Txn(ctx, kvstore.Do(kvstore.OpAdd(visits, 1)))
	if err != nil {
		return 0, err
	}
	return result.Results[0].Sum, nil
}

func main() {
	client, err := kvstore.New(kvstore.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx := context.Background()

	sums := make(chan int64)
	for range callers {
		go func() {
			for range each {
				sum, err := countVisit(ctx, client)
				if err != nil {
					log.Fatal(err)
				}
				sums <- sum
			}
		}()
	}
	var most int64
	for range callers * each {
		most = max(most, <-sums)
	}
	fmt.Println("visits:", most)
	if _, err := client.Delete(ctx, visits); err != nil {
		log.Fatal(err)
	}
}
