// An application written for release 0.3.0. Never edit it: if it fails, fix the client.
package main

import (
	"context"
	"errors"
	"log"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func main() {
	client := must(kvstore.New(kvstore.Config{Timeout: time.Minute}))
	defer client.Close()

	ctx := context.Background()
	documents(ctx, client)
	transactions(ctx, client)
	streams(ctx, client)
}

func documents(ctx context.Context, client *kvstore.Client) {
	version := must(client.Put(ctx, "user/1", map[string]int{"age": 36}, kvstore.WithTTL(time.Hour)))
	must(client.Patch(ctx, "user/1", kvstore.MergePatch(map[string]int{"age": 37})))
	expect("37", must(client.Get(ctx, "user/1", kvstore.WithPointer("/age"))).Text)
	expect(nil, must(client.Get(ctx, "missing", kvstore.WithConsistency(kvstore.Stale))))

	_, err := client.Delete(ctx, "user/1", kvstore.WithIfVersion(version))
	var failure *kvstore.Error
	expect(true, errors.Is(err, kvstore.ErrVersionMismatch) && errors.As(err, &failure))
	expect("VERSION_MISMATCH", failure.Reason)

	must(client.PutText(ctx, "user/2", `{"age":9}`))
	users := kvstore.WithPrefix("user/")
	expect(1, must(client.Count(ctx, users, kvstore.WithFilter(kvstore.Field("/age").GreaterOrEqual(18)))))

	// Later options override earlier ones.
	keys := ""
	for entry, err := range client.Range(ctx, users, kvstore.WithStart("user/1"), kvstore.WithStart("user/2")) {
		keys += must(entry, err).Key
	}
	expect("user/2", keys)
	expect(2, must(client.DeleteRange(ctx, users, users)))
}

func transactions(ctx context.Context, client *kvstore.Client) {
	must(client.BatchPut(ctx, map[string]any{"a": 10, "b": 0}))
	expect(nil, client.Transact(ctx, func(t *kvstore.Transaction) error {
		t.PutText("b", must(t.Get("a")).Text)
		return nil
	}))

	lock := must(client.Lock(ctx, "lock"))
	defer lock.Release()
	expect(true, must(client.Txn(ctx, kvstore.When(lock.Guard()), kvstore.Do(kvstore.OpAdd("b", 1)))).Succeeded)
	expect("11", must(client.BatchGet(ctx, []string{"b"}))[0].Text)
}

func streams(ctx context.Context, client *kvstore.Client) {
	session := must(client.Session(ctx))
	defer session.Close()
	must(session.Put(ctx, "job/1", 1).Wait(ctx))

	key := ""
	for change, err := range client.Watch(ctx, kvstore.WithPrefix("job/"), kvstore.WithPrefix("task/"), kvstore.WithState()) {
		key = must(change, err).Key
		break
	}
	expect("job/1", key)

	cache := must(client.Cache(ctx, "job/"))
	defer cache.Close()
	expect("1", must(cache.Get("job/1")).Text)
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
