// Command drill is this client's part in tests/system/drills/regions.py, which describes its protocol.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync/atomic"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	ctx, name := context.Background(), os.Args[1]
	client, err := kvstore.New(kvstore.Config{})
	check(err)
	lock, err := client.Lock(ctx, "lock/"+name)
	check(err)

	var watched atomic.Int64
	go func() {
		keys := make(map[string]bool)
		for change, err := range client.Watch(ctx, kvstore.WithPrefix(name+"/"), kvstore.WithState()) {
			check(err)
			keys[change.Key] = true
			watched.Store(int64(len(keys)))
		}
	}()

	for {
		var method, key string
		if _, err := fmt.Scanln(&method, &key); err != nil {
			return
		}

		switch method {
		case "put":
			_, err := client.Put(ctx, key, 1)
			check(err)
		case "txn":
			result, err := client.Txn(ctx, kvstore.When(lock.Guard()), kvstore.Do(kvstore.OpPut(key, 1), kvstore.OpAdd("count/"+name, 1)))
			check(err)
			if !result.Succeeded || lock.Lease().Err() != nil {
				log.Fatal("the lock was lost")
			}
		default:
			entry, err := client.Get(ctx, key)
			check(err)
			if entry == nil {
				log.Fatalf("%s is missing", key)
			}
		}
		fmt.Println(watched.Load())
	}
}
