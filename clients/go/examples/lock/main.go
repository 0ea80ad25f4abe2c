// Lock uses a distributed lock to guard a write. The lock expires if its holder is killed.
//
// `lock NAME [TTL_SECONDS]` waits for the lock and keeps it. Start several, and kill the holder.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const name = "example/lock"

// write stores a report, or fails with kvstore.ErrLockLost if the lock is gone.
func write(ctx context.Context, lock *kvstore.Lock, report string) error {
	return lock.Transact(ctx, func(t *kvstore.Transaction) error {
		t.Put("example/report", report, kvstore.WithTTL(time.Minute))
		return nil
	})
}

// hold works while it holds the lock, and waits for the lock again after losing it.
func hold(ctx context.Context, client *kvstore.Client, me string, ttl time.Duration) error {
	for {
		fmt.Println(me, "waits")
		lock, err := client.Lock(ctx, name, kvstore.WithTTL(ttl), kvstore.WithHolder(me))
		if err != nil {
			return err
		}
		err = lock.Hold(ctx, func(context.Context) error {
			for lease := lock.Lease(); lease.Err() == nil; time.Sleep(time.Second) {
				fmt.Printf("%s holds the lock from %d until %d\n", me, time.Now().UnixMilli(), lease.Deadline().UnixMilli())
			}
			return nil
		})
		if err != nil && !errors.Is(err, kvstore.ErrLockLost) {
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
	err = lock.Hold(ctx, func(ctx context.Context) error {
		other, err := client.TryLock(ctx, name)
		if err != nil {
			return err
		}
		fmt.Println("the lock is taken:", other == nil)
		return write(ctx, lock, "by the holder")
	})
	fmt.Println("the holder writes:", err == nil)
	if err != nil {
		return err
	}

	err = write(ctx, lock, "by the former holder")
	fmt.Println("the former holder writes:", err == nil)
	if errors.Is(err, kvstore.ErrLockLost) {
		return nil
	}
	return err
}
