// Transfer moves money between two accounts atomically.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const ada, bob = "example/account/ada", "example/account/bob"

var errPoor = errors.New("there is not enough money")

func transfer(ctx context.Context, client *kvstore.Client, source, target string, amount int) error {
	// The function is retried if an account that it read has changed, so it must only read and write keys.
	return client.Transact(ctx, func(t *kvstore.Transaction) error {
		from, err := kvstore.As[int](t.Get(source))
		if err != nil {
			return err
		}
		if from.Value < amount {
			return errPoor
		}
		t.Put(source, from.Value-amount)
		t.Add(target, int64(amount)) // reads nothing, so payments to one account do not conflict
		return nil
	})
}

func main() {
	client, err := kvstore.New(kvstore.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	if err := run(context.Background(), client); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, client *kvstore.Client) error {
	if _, err := client.BatchPut(ctx, map[string]any{ada: 100, bob: 0}); err != nil {
		return err
	}
	outcomes := make(chan error)
	for range 10 {
		go func() { outcomes <- transfer(ctx, client, ada, bob, 6) }()
	}
	for range 10 {
		if err := <-outcomes; err != nil {
			return err
		}
	}
	if err := transfer(ctx, client, ada, bob, 50); errors.Is(err, errPoor) {
		fmt.Println("refused:", err)
	}
	entries, err := client.BatchGet(ctx, []string{ada, bob})
	if err != nil {
		return err
	}
	for _, entry := range entries {
		fmt.Println(entry.Key, entry.Text)
		if _, err := client.Delete(ctx, entry.Key); err != nil {
			return err
		}
	}
	return nil
}
