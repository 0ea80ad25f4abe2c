//go:build ignore

// An application written for release 0.6.0. Never edit it: if it fails, fix the client.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func main() {
	client := must(kvstore.New(kvstore.Config{Timeout: time.Minute}))
	defer client.Close()

	ctx := context.Background()
	must(client.EnableHistory(ctx, "config/", kvstore.WithVersions(5)))
	good := must(client.Put(ctx, "config/pool", 10))
	bad := must(client.Put(ctx, "config/pool", 0, kvstore.WithComment("shrink")))
	must(client.Rollback(ctx, "config/pool", good, kvstore.WithIfUnchanged(must(client.Get(ctx, "config/pool")))))

	operations := ""
	for change, err := range client.History(ctx, "config/pool") {
		operations += string(must(change, err).Operation) + " "
	}
	expect("rollback put put ", operations)
	expect("shrink", must(client.GetVersion(ctx, "config/pool", bad)).Comment)

	must(client.BatchPutText(ctx, map[string]string{
		"tenants/a/orders/1": `{"placed": "2026-01-01T13:00:00+02:00", "total": 5}`,
		"tenants/a/orders/2": `{"placed": "2026-01-01T11:00:00-02:00", "total": 8}`,
	}))
	index := kvstore.IndexDefinition{Name: "orders", Fields: []string{kvstore.Time("/placed")}}
	must(client.CreateIndex(ctx, index, kvstore.WithPattern("tenants/*/orders/")))

	morning := kvstore.WithFilter(kvstore.Field("/placed").Less("2026-01-01T12:00:00Z"))
	groups := must(client.Aggregate(ctx, []string{"/total"}, kvstore.WithPrefix("tenants/a/orders/"), morning, kvstore.WithAsTime("/placed")))
	expect("5", fmt.Sprint(groups[0].Fields["/total"].Sum))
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
