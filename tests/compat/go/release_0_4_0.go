//go:build ignore

// An application written for release 0.4.0. Never edit it: if it fails, fix the client.
package main

import (
	"context"
	"errors"
	"log"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

type order struct {
	Total int      `json:"total"`
	Tags  []string `json:"tags"`
}

func main() {
	client := must(kvstore.New(kvstore.Config{Timeout: time.Minute}))
	defer client.Close()

	ctx := context.Background()
	must(client.BatchPut(ctx, map[string]any{
		"order/1": order{30, []string{"gift"}},
		"order/2": order{10, []string{}},
		"order/3": order{20, []string{"gift"}},
	}))
	orders := kvstore.WithPrefix("order/")
	byTotal := kvstore.WithOrderBy("/total")

	_, err := client.QueryPage(ctx, orders, byTotal)
	var failure *kvstore.Error
	expect(true, errors.As(err, &failure) && failure.Metadata["command"] != "")

	must(client.CreateIndex(ctx, kvstore.IndexDefinition{Name: "by-total", Prefix: "order/", Fields: []string{"/total"}}))
	expect("by-total", must(client.ListIndexes(ctx))[0].Name)
	expect("by-total", must(client.Explain(ctx, orders, byTotal)).Indexes[0])

	gifts := ""
	for entry, err := range client.Query(ctx, orders, byTotal, kvstore.WithMembership(kvstore.Field("/tags").Contains("gift"))) {
		gifts += must(entry, err).Key + " "
	}
	expect("order/3 order/1 ", gifts)
	expect(2, must(client.QueryCount(ctx, orders, kvstore.WithMembership(kvstore.Field("/total").OneOf([]int{10, 30})))))

	first := must(client.QueryPage(ctx, orders, byTotal, kvstore.WithLimit(2)))
	second := must(client.QueryPage(ctx, orders, byTotal, kvstore.WithPageToken(first.NextPageToken)))
	expect("order/1", second.Entries[0].Key)
	expect(true, must(client.DropIndex(ctx, "by-total")))
}

func must[T any](value T, err error) T {
	expect(nil, err)
	return value
}

func expect[T comparable](expected, actual T) {
	if actual != expected {
		log.Panicf("expected %v, got %v", expected, actual)
	}
}
