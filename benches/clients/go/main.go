// Command load is the closed-loop load generator of the benchmark; see Generator in __main__.py.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	etcd "go.etcd.io/etcd/client/v3"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const keyCount = 10_000

// store is one library's plain calls.
type store struct {
	put func(key, value string) error
	get func(key string) (string, error)
}

// rivalTLS trusts the CA that kvstore's client reads by itself. It returns nil for plaintext.
func rivalTLS() *tls.Config {
	directory := os.Getenv("KVSTORE_SECURITY_DIR")
	if directory == "" {
		return nil
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(filepath.Join(directory, "ca.crt"))))
	return &tls.Config{RootCAs: roots}
}

func open(library string, addresses []string) store {
	ctx := context.Background()
	switch library {
	case "etcd":
		client := must(etcd.New(etcd.Config{Endpoints: addresses, TLS: rivalTLS()}))
		return store{
			func(key, value string) error { _, err := client.Put(ctx, key, value); return err },
			func(key string) (string, error) { return string(must(client.Get(ctx, key)).Kvs[0].Value), nil },
		}
	case "go-redis":
		// The default pool has ten connections per core, for which the callers would queue.
		client := redis.NewClient(&redis.Options{Addr: addresses[0], PoolSize: 64, TLSConfig: rivalTLS()})
		return store{
			func(key, value string) error { return client.Set(ctx, key, value, 0).Err() },
			func(key string) (string, error) { return client.Get(ctx, key).Result() },
		}
	case "rueidis":
		client := must(rueidis.NewClient(rueidis.ClientOption{InitAddress: addresses, TLSConfig: rivalTLS()}))
		return store{
			func(key, value string) error {
				return client.Do(ctx, client.B().Set().Key(key).Value(value).Build()).Error()
			},
			func(key string) (string, error) { return client.Do(ctx, client.B().Get().Key(key).Build()).ToString() },
		}
	}

	client := must(kvstore.New(kvstore.Config{Endpoints: addresses, WithoutPipelining: library == "kvstore-unary"}))
	return store{
		func(key, value string) error { _, err := client.PutText(ctx, key, value); return err },
		func(key string) (string, error) { return must(client.Get(ctx, key)).Text, nil },
	}
}

func main() {
	store := open(os.Args[1], os.Args[2:])
	values := strings.Fields(string(must(os.ReadFile(os.Getenv("VALUES_FILE")))))
	var keys [keyCount]string
	for i := range keyCount {
		keys[i] = fmt.Sprintf("key/%012d", i)
	}

	var next atomic.Int64
	inParallel(64, func() {
		for i := next.Add(1) - 1; i < keyCount; i = next.Add(1) - 1 {
			must(0, store.put(keys[i], values[i]))
		}
	})
	fmt.Println("ready")

	for {
		var workload string
		var milliseconds, callers int
		if _, err := fmt.Scanln(&workload, &milliseconds, &callers); err != nil {
			return
		}

		var calls atomic.Int64
		start := time.Now()
		inParallel(callers, func() {
			for ; time.Since(start).Milliseconds() < int64(milliseconds); calls.Add(1) {
				i := rand.N(keyCount)
				if workload == "put" {
					must(0, store.put(keys[i], values[i]))
				} else if must(store.get(keys[i])) != values[i] {
					log.Fatalf("read a wrong value for %s", keys[i])
				}
			}
		})
		fmt.Println(calls.Load(), time.Since(start).Seconds())
	}
}

func inParallel(callers int, work func()) {
	var group sync.WaitGroup
	for range callers {
		group.Go(work)
	}
	group.Wait()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
