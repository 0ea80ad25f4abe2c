// Command objects loads and lists Kubernetes-like objects for benches/etcd.py, and prints the elapsed seconds.
//
// etcd's benchmark tool can do neither: its page size is fixed at 10,000 keys, and it writes one value to all keys,
// which a store that compresses blocks would reduce to almost nothing.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"log"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	prefix         = "/registry/pods/default/"
	writers        = 16
	bytesPerTxn    = 128 << 10
	maxPutsPerTxn  = 128
	requestTimeout = time.Minute
)

var (
	endpoints = flag.String("endpoints", "", "comma-separated URLs")
	count     = flag.Int("count", 0, "number of objects")
	size      = flag.Int("size", 0, "bytes per object")
	limit     = flag.Int64("limit", 500, "objects per page")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	action := map[string]func(*clientv3.Client) error{"load": load, "list": list}[flag.Arg(0)]
	if action == nil || *endpoints == "" || *count < 1 || *size < 1 || *limit < 1 {
		log.Fatal("usage: objects -endpoints URLS -count N -size BYTES [-limit N] load|list")
	}

	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(*endpoints, ",")})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	started := time.Now()
	if err := action(client); err != nil {
		log.Fatal(err)
	}
	fmt.Println(time.Since(started).Seconds())
}

func key(number int) string {
	return fmt.Sprintf("%spod-%010d", prefix, number)
}

// load writes incompressible objects in concurrent transactions.
func load(client *clientv3.Client) error {
	batch := min(max(bytesPerTxn / *size, 1), maxPutsPerTxn)
	failures := make([]error, writers)

	var claimed atomic.Int64
	var group sync.WaitGroup
	for writer := range writers {
		group.Go(func() {
			for failures[writer] == nil {
				first := int(claimed.Add(int64(batch))) - batch
				if first >= *count {
					return
				}
				failures[writer] = putBatch(client, first, min(first+batch, *count))
			}
		})
	}

	group.Wait()
	return errors.Join(failures...)
}

func putBatch(client *clientv3.Client, first, end int) error {
	var puts []clientv3.Op
	value := make([]byte, *size)
	for number := first; number < end; number++ {
		rand.Read(value)
		puts = append(puts, clientv3.OpPut(key(number), string(value)))
	}

	// A saturated store may reject a write or time out. Repeating the puts is harmless.
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	for {
		_, err := client.Txn(ctx).Then(puts...).Commit()
		if err == nil || ctx.Err() != nil {
			return err
		}
		log.Printf("retrying: %v", err)
		time.Sleep(time.Second)
	}
}

// list reads all objects in pages at one revision, as kube-apiserver does, and checks each page.
func list(client *clientv3.Client) error {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	start := prefix
	revision := int64(0)

	for listed := 0; listed < *count; {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		page, err := client.Get(ctx, start, end, clientv3.WithLimit(*limit), clientv3.WithRev(revision))
		cancel()
		if err != nil {
			return err
		}

		remaining := int64(*count - listed)
		if page.Count != remaining || int64(len(page.Kvs)) != min(remaining, *limit) {
			return fmt.Errorf("a page has %d of %d objects, but %d remain", len(page.Kvs), page.Count, remaining)
		}
		for _, object := range page.Kvs {
			if string(object.Key) != key(listed) || len(object.Value) != *size {
				return fmt.Errorf("object %d has the key %q and %d bytes", listed, object.Key, len(object.Value))
			}
			listed++
		}

		if revision == 0 {
			revision = page.Header.Revision
		}
		start = key(listed-1) + "\x00"
	}
	return nil
}
