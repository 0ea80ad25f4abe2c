// Command renewal is the Go worker of tests/system/drills/certificates.py, which describes the commands.
package main

import (
	"bufio"
	"context"
	"fmt"
	"iter"
	"os"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const (
	key           = "go/value"
	pipelinedPuts = 20
)

func main() {
	ctx := context.Background()
	client := must(kvstore.New(kvstore.Config{}))
	defer client.Close()

	lock := must(client.Lock(ctx, "go/lock"))
	leadership := must(client.Election("go/leader").Campaign(ctx, "go"))
	cache := must(client.Cache(ctx, key))
	busy := must(client.Session(ctx))
	idle := must(client.Session(ctx))

	must(client.Put(ctx, key, 0))
	next, stop := iter.Pull2(client.Watch(ctx, kvstore.WithPrefix(key), kvstore.WithState()))
	defer stop()
	expect := func(value string) {
		change, err, _ := next()
		require(must(change, err).Entry.Text == value, "the watch missed "+value)
	}
	expect("0")

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		switch command := input.Text(); command {
		case "check":
			checkOrder(ctx, busy)
			for entry, err := range client.Scan(ctx, kvstore.WithPrefix(key)) {
				must(entry, err)
			}
			require(lock.Lease().Err() == nil && leadership.Lease().Err() == nil, "a lease was lost")
			require(must(client.Txn(ctx, kvstore.When(lock.Guard(), leadership.Guard()))).Succeeded, "a lock was lost")
		case "idle":
			checkOrder(ctx, idle)
		default:
			if _, err := client.PutText(ctx, key, command); err != nil {
				fmt.Println(err)
				continue
			}
			expect(command)
			for entry := must(cache.Get(key)); entry == nil || entry.Text != command; entry = must(cache.Get(key)) {
				time.Sleep(10 * time.Millisecond)
			}
		}
		fmt.Println("done")
	}

	require(idle.Close() == nil && busy.Close() == nil, "a session did not close cleanly")
}

func checkOrder(ctx context.Context, session *kvstore.Session) {
	var puts []*kvstore.Pending[uint64]
	for number := range pipelinedPuts {
		puts = append(puts, session.Put(ctx, "go/session", number))
	}

	var previous uint64
	for _, put := range puts {
		version := must(put.Wait(ctx))
		require(version > previous, "puts were reordered")
		previous = version
	}
}

func must[T any](value T, err error) T {
	require(err == nil, err)
	return value
}

func require(condition bool, failure any) {
	if !condition {
		panic(failure)
	}
}
