// Cache reads settings from a prefix cache, without network calls.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const prefix = "example/settings/"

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
	if _, err := client.Put(ctx, prefix+"color", "red"); err != nil {
		return err
	}
	settings, err := client.Cache(ctx, prefix, kvstore.WithValidation[string](nil))
	if err != nil {
		return err
	}
	defer settings.Close()
	color, err := settings.Get(prefix + "color")
	if err != nil {
		return err
	}
	if color != nil {
		fmt.Println("at first:", color.Text)
	}

	// The cache is eventually consistent, even for this client's own writes.
	if _, err := client.Delete(ctx, prefix+"color"); err != nil {
		return err
	}
	for color != nil {
		time.Sleep(10 * time.Millisecond)
		if color, err = settings.Get(prefix + "color"); err != nil {
			return err
		}
	}
	fmt.Println("the cache has dropped the deleted key")
	return nil
}
