// Lock uses a distributed lock to guard a write. The lock expires if its holder is killed.
//
// `lock NAME [TTL_SECONDS]` waits for the lock and keeps it. Start several, and kill the holder.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const name = "example/lock"

// write stores a report, unless the lock is gone.
func write(ctx context.Context, client *kvstore.Client, lock *kvstore.Lock, who string) error {
	report := kvstore.OpPut("example/report", who, kvstore.WithTTL(time.Minute))
	result, err := client.Txn(ctx, kvstore.When(lock.Guard()), kvstore.Do(report))
	if err == nil {
		fmt.Println(who, "writes:", result.Succeeded)
	}
	return err
}

// hold works while it holds the lock, and waits for the lock again after losing it.
func hold(ctx context.Context, client *kvstore.Client, me string, ttl time.Duration) error {
	for {
		fmt.Println(me, "waits")
		lock, err := client.Lock(ctx, name, kvstore.WithTTL(ttl), kvstore.WithHolder(me))
		if err != nil {
			return err
		}
		for lease := lock.Lease(); lease.Err() == nil; time.Sleep(time.Second) {
			fmt.Printf("%s holds the lock from %d until %d\n", me, time.Now().UnixMilli(), lease.Deadline().UnixMilli())
		}
		if err := lock.Release(); err != nil {
			return err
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

func run(ctx context.Context, client *kvstore.Client) (err error) {
	ttl := 10 * time.Second
	if len(os.Args) > 2 {
		if ttl, err = time.ParseDuration(os.Args[2] + "s"); err != nil {
			return fmt.Errorf("the ttl is a number of seconds: %w", err)
		}
	}
	if len(os.Args) > 1 {
		return hold(ctx, client, os.Args[1], ttl)
	}
	lock, err := client.Lock(ctx, name)
	if err != nil {
		return err
	}
	defer lock.Release()
	other, err := client.TryLock(ctx, name)
	if err != nil {
		return err
	}
	fmt.Println("the lock is taken:", other == nil)
	if err := write(ctx, client, lock, "the holder"); err != nil {
		return err
	}
	if err := lock.Release(); err != nil {
		return err
	}
	return write(ctx, client, lock, "the former holder")
}
