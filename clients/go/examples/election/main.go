// Election elects a leader among several processes, and fails over when the leader stops.
//
// `election NAME [TTL_SECONDS]` runs one candidate. Start several, and kill the leader.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const (
	leader   = "example/leader"
	usualTTL = 15 * time.Second
)

// campaign returns the leader, which is `me` if there was none. Every process calls it every third of the ttl.
func campaign(
	ctx context.Context, client *kvstore.Client, me string, ttl time.Duration,
) (string, error) {
	lead := kvstore.Do(kvstore.OpPut(leader, me, kvstore.WithTTL(ttl)))
	stays, err := client.Txn(ctx, kvstore.When(kvstore.HasValue(leader, me)), lead)
	if err != nil || stays.Succeeded {
		return me, err
	}
	vote, err := client.Txn(ctx, kvstore.When(kvstore.Absent(leader)), lead, kvstore.Otherwise(kvstore.OpGet(leader)))
	if err != nil || vote.Succeeded {
		return me, err
	}
	var other string
	err = vote.Results[0].Entry.JSON(&other)
	return other, err
}

// resign lets another process take over immediately. A killed leader is replaced after the ttl.
func resign(ctx context.Context, client *kvstore.Client, me string) error {
	_, err := client.Txn(ctx, kvstore.When(kvstore.HasValue(leader, me)), kvstore.Do(kvstore.OpDelete(leader)))
	return err
}

// stand campaigns until the process ends or a call fails permanently.
func stand(ctx context.Context, client *kvstore.Client, me string, ttl time.Duration) error {
	for ; ; time.Sleep(ttl / 3) {
		// Measure from before the call, because the response may be delayed. Allow 10% for clock drift.
		until := time.Now().Add(ttl - ttl/10)
		leads, err := campaign(ctx, client, me, ttl)
		switch {
		case isTransient(err):
			// For example, the quorum is lost. A leader must stop working when its last term ends.
			fmt.Printf("%s will retry: %v\n", me, err)
		case err != nil:
			return err
		case leads == me:
			fmt.Printf("%s leads from %d until %d\n", me, time.Now().UnixMilli(), until.UnixMilli())
		default:
			fmt.Printf("%s follows %s\n", me, leads)
		}
	}
}

func isTransient(err error) bool {
	return errors.Is(err, kvstore.ErrUnavailable) || errors.Is(err, kvstore.ErrOverloaded) ||
		errors.Is(err, kvstore.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded)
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
		ttl := usualTTL
		if len(os.Args) > 2 {
			seconds, err := strconv.Atoi(os.Args[2])
			if err != nil {
				return fmt.Errorf("the ttl is a number of seconds: %w", err)
			}
			ttl = time.Duration(seconds) * time.Second
		}
		return stand(ctx, client, os.Args[1], ttl)
	}
	for _, names := range [][]string{{"n1", "n2", "n3", "n1"}, {"n2", "n3", "n1"}} {
		for _, me := range names {
			leads, err := campaign(ctx, client, me, usualTTL)
			if err != nil {
				return err
			}
			fmt.Printf("%s sees that %s leads\n", me, leads)
		}
		if err := resign(ctx, client, names[0]); err != nil {
			return err
		}
	}
	return nil
}
