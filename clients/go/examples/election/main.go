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
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// serveTerm waits to be elected, and then works until the leadership is lost.
func serveTerm(ctx context.Context, election *kvstore.Election, me string, ttl time.Duration) error {
	if err := printLeader(ctx, election); err != nil {
		return err
	}
	leadership, err := election.Campaign(ctx, me, kvstore.WithTTL(ttl))
	if err != nil {
		return err
	}
	for lease := leadership.Lease(); lease.Err() == nil; time.Sleep(time.Second) {
		fmt.Printf("%s leads from %d until %d\n", me, time.Now().UnixMilli(), lease.Deadline().UnixMilli())
	}
	return leadership.Resign()
}

func printLeader(ctx context.Context, election *kvstore.Election) error {
	leader, err := election.Leader(ctx)
	if leader != nil {
		fmt.Println("leader:", leader.Text)
	}
	return err
}

// runCandidate campaigns until the process ends or a call fails permanently.
func runCandidate(ctx context.Context, election *kvstore.Election, me string, ttl time.Duration) error {
	for {
		if err := serveTerm(ctx, election, me, ttl); isTransient(err) {
			// A waiting campaign outlasts an outage, but cannot start during one.
			fmt.Printf("%s will retry: %v\n", me, err)
			time.Sleep(ttl / 3)
		} else if err != nil {
			return err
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

func run(ctx context.Context, client *kvstore.Client) (err error) {
	ttl := 10 * time.Second
	if len(os.Args) > 2 {
		if ttl, err = time.ParseDuration(os.Args[2] + "s"); err != nil {
			return fmt.Errorf("the ttl is a number of seconds: %w", err)
		}
	}
	election := client.Election("example/leader")
	if len(os.Args) > 1 {
		return runCandidate(ctx, election, os.Args[1], ttl)
	}
	for _, me := range []string{"n1", "n2"} {
		leadership, err := election.Campaign(ctx, me)
		if err != nil {
			return err
		}
		if err := errors.Join(printLeader(ctx, election), leadership.Resign()); err != nil {
			return err
		}
	}
	return nil
}
