//go:build ignore

// An application written for release 0.5.0. Never edit it: if it fails, fix the client.
package main

import (
	"context"
	"log"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func main() {
	client := must(kvstore.New(kvstore.Config{Timeout: time.Minute}))
	defer client.Close()

	ctx := context.Background()
	must(client.BatchPutText(ctx, map[string]string{
		"book/1": `{"year": 1990, "title": "b", "tags": ["Rust"]}`,
		"book/2": `{"year": 2020, "title": "c", "tags": []}`,
		"book/3": `{"year": 1990, "title": "a", "tags": ["RUST"]}`,
	}))
	must(client.CreateIndex(ctx, kvstore.IndexDefinition{Name: "newest", Prefix: "book/", Fields: []string{kvstore.Descending("/year"), "/title"}}))
	must(client.CreateIndex(ctx, kvstore.IndexDefinition{Name: "tagged", Prefix: "book/", Fields: []string{kvstore.NoCase(kvstore.Each("/tags"))}}))

	books := kvstore.WithPrefix("book/")
	newest := kvstore.WithSort("-/year", "/title")
	keys := ""
	for entry, err := range client.Query(ctx, books, newest) {
		keys += must(entry, err).Key + " "
	}
	expect("book/2 book/3 book/1 ", keys)
	expect(true, must(client.Profile(ctx, books, newest)).EntriesExamined >= 3)

	tagged := kvstore.WithMembership(kvstore.Field("/tags").Contains("rust"))
	expect(2, must(client.QueryCount(ctx, books, tagged, kvstore.WithIgnoreCase("/tags"), kvstore.WithIndex("tagged"))))
	expect(true, must(client.IndexStats(ctx))[0].Reads != nil)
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
