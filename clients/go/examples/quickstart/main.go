// Quickstart stores a document, reads it, updates it with compare-and-swap, and deletes it.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

type user struct {
	Name string `json:"name"`
	Age  int    `json:"age"`
}

func main() {
	// Connects to KVSTORE_ENDPOINTS, or else to http://127.0.0.1:9090.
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
	_, err := client.Put(ctx, "example/ada", user{Name: "Ada", Age: 36}, kvstore.WithTTL(time.Hour))
	if err != nil {
		return err
	}

	ada, err := kvstore.As[user](client.Get(ctx, "example/ada"))
	if err != nil {
		return err
	}
	fmt.Printf("%s is %d; stored as %s, expires in %v\n", ada.Value.Name, ada.Value.Age, ada.Text, ada.TTL)

	// Only the first of these writes finds the key unchanged.
	for range 2 {
		ada.Value.Age++
		_, err = client.Put(ctx, "example/ada", ada.Value, kvstore.WithIfUnchanged(ada.Entry))
		if errors.Is(err, kvstore.ErrVersionMismatch) {
			fmt.Println("somebody was faster: read again, then decide")
		} else if err != nil {
			return err
		}
	}

	deleted, err := client.Delete(ctx, "example/ada")
	if err != nil {
		return err
	}
	missing, err := client.Get(ctx, "example/ada")
	fmt.Println("deleted:", deleted, "still there:", missing != nil)
	return err
}
