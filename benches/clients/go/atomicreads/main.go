// Command atomicreads is the load generator of benches/atomic_reads.py. It writes atomic batches while it reads
// their keys, and prints the rates and the number of torn reads as JSON.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const (
	batchKeys = 4 // A batch stores one value under an aligned group of this many keys.
	rangeKeys = 100
	callers   = 16
)

var (
	keyCount  = flag.Int("keys", 100_000, "the number of keys, a multiple of 4")
	read      = flag.String("read", "", "`get` or `range`; without it, the keys are loaded")
	readRate  = flag.Int("read-rate", 0, "reads per second; 0 is unlimited")
	writeRate = flag.Int("write-rate", 0, "batches per second; 0 is unlimited")
	duration  = flag.Duration("duration", 3*time.Second, "the duration of the load")
)

func key(number int) string { return fmt.Sprintf("%d/%09d", *keyCount, number) }

// write stores one new value of 100 bytes under count keys.
func write(client *kvstore.Client, first, count int) {
	value := fmt.Sprintf("%098d", rand.Int())
	entries := map[string]any{}
	for number := range count {
		entries[key(first+number)] = value
	}
	must(client.BatchPut(context.Background(), entries))
}

// get reads two different groups of keys.
func get(client *kvstore.Client) []*kvstore.Entry {
	groups := *keyCount / batchKeys
	first := rand.IntN(groups)
	var keys []string
	for _, group := range []int{first, (first + 1 + rand.IntN(groups-1)) % groups} {
		for number := range batchKeys {
			keys = append(keys, key(group*batchKeys+number))
		}
	}
	return must(client.BatchGet(context.Background(), keys))
}

// page reads consecutive groups of keys.
func page(client *kvstore.Client) (entries []*kvstore.Entry) {
	first := rand.IntN(max(1, (*keyCount-rangeKeys)/batchKeys)) * batchKeys
	options := []kvstore.Option{kvstore.WithStart(key(first)), kvstore.WithEnd(key(*keyCount)), kvstore.WithLimit(rangeKeys)}
	for entry, err := range client.Range(context.Background(), options...) {
		entries = append(entries, must(entry, err))
	}
	return entries
}

func isTorn(entries []*kvstore.Entry) bool {
	for group := range slices.Chunk(entries, batchKeys) {
		if slices.ContainsFunc(group, func(entry *kvstore.Entry) bool { return entry.Text != group[0].Text }) {
			return true
		}
	}
	return false
}

// run calls the operation from all callers for the duration, and returns its rate.
func run(clients []*kvstore.Client, rate int, operation func(*kvstore.Client)) float64 {
	var started atomic.Int64
	var group sync.WaitGroup
	begin := time.Now()
	for caller := range callers {
		group.Go(func() {
			for time.Since(begin) < *duration {
				if number := started.Add(1); rate > 0 {
					time.Sleep(time.Until(begin.Add(time.Duration(number) * time.Second / time.Duration(rate))))
				}
				operation(clients[caller%len(clients)])
			}
		})
	}
	group.Wait()
	return float64(started.Load()) / time.Since(begin).Seconds()
}

func main() {
	flag.Parse()
	var clients []*kvstore.Client
	for _, endpoint := range flag.Args() {
		clients = append(clients, must(kvstore.New(kvstore.Config{Endpoints: []string{endpoint}})))
	}

	if *read == "" {
		for first := 0; first < *keyCount; first += 1_000 {
			write(clients[0], first, min(1_000, *keyCount-first))
		}
		return
	}
	readKeys := map[string]func(*kvstore.Client) []*kvstore.Entry{"get": get, "range": page}[*read]
	if readKeys == nil {
		log.Fatalf("-read is %q; it must be get or range", *read)
	}

	writes := make(chan float64)
	go func() {
		writes <- run(clients, *writeRate, func(client *kvstore.Client) {
			write(client, rand.IntN(*keyCount/batchKeys)*batchKeys, batchKeys)
		})
	}()
	var torn atomic.Int64
	reads := run(clients, *readRate, func(client *kvstore.Client) {
		if isTorn(readKeys(client)) {
			torn.Add(1)
		}
	})

	result := map[string]float64{"reads": reads, "writes": <-writes, "torn": float64(torn.Load())}
	must(0, json.NewEncoder(os.Stdout).Encode(result))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
