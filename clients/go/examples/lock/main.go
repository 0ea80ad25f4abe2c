// Lock implements a distributed lock. If its holder is killed, the lock expires after its ttl.
//
// `lock NAME` waits for the lock and keeps it. Start several, and kill the holder.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const (
	lock = "example/lock"
	ttl  = time.Second
)

// take acquires the lock if it is free. `me` must be unique among holders.
func take(ctx context.Context, client *kvstore.Client, me string) (bool, error) {
	return done(client.Txn(ctx, kvstore.When(kvstore.Absent(lock)), kvstore.Do(kvstore.OpPut(lock, me, kvstore.WithTTL(ttl)))))
}

// keep renews the lock for another ttl. Call it every ttl/3, and stop working if it returns false.
func keep(ctx context.Context, client *kvstore.Client, me string) (bool, error) {
	return done(client.Txn(ctx, kvstore.When(kvstore.HasValue(lock, me)), kvstore.Do(kvstore.OpPut(lock, me, kvstore.WithTTL(ttl)))))
}

// giveBack releases the lock, unless another holder has acquired it.
func giveBack(ctx context.Context, client *kvstore.Client, me string) (bool, error) {
	return done(client.Txn(ctx, kvstore.When(kvstore.HasValue(lock, me)), kvstore.Do(kvstore.OpDelete(lock))))
}

func done(result *kvstore.TxnResult, err error) (bool, error) {
	return err == nil && result.Succeeded, err
}

// hold waits for the lock, and keeps it until the process ends or a call fails.
func hold(ctx context.Context, client *kvstore.Client, me string) error {
	for ; ; time.Sleep(ttl / 3) {
		// Measure from before the call, because the response may be delayed. Allow 10% for clock drift.
		until := time.Now().Add(ttl - ttl/10).UnixMilli()
		held, err := keep(ctx, client, me)
		if err == nil && !held {
			held, err = take(ctx, client, me)
		}
		if err != nil {
			return err
		}
		if held {
			fmt.Printf("%s holds the lock from %d until %d\n", me, time.Now().UnixMilli(), until)
		} else {
			fmt.Println(me, "waits")
		}
	}
}

func main() {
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
	if len(os.Args) > 1 {
		return hold(ctx, client, os.Args[1])
	}
	for _, me := range []string{"n1", "n2"} {
		taken, err := take(ctx, client, me)
		if err != nil {
			return err
		}
		fmt.Printf("%s takes the lock: %v\n", me, taken)
	}
	// Here n1 is killed: it neither renews nor releases the lock.
	for taken := false; !taken; time.Sleep(ttl / 20) {
		var err error
		if taken, err = take(ctx, client, "n2"); err != nil {
			return err
		}
	}
	fmt.Println("n2 takes the lock after n1 was killed: true")
	kept, err := keep(ctx, client, "n1")
	if err != nil {
		return err
	}
	fmt.Println("n1 keeps the lock:", kept)
	_, err = giveBack(ctx, client, "n2")
	return err
}
