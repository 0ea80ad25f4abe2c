package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// serveFeed creates a feed with one change, whose key is the feed's name.
func serveFeed(t *testing.T) (context.Context, *kvstore.Client, string) {
	ctx, client, feed := serveKey(t)
	succeeds(client.CreateFeed(ctx, feed, feed))(t)
	t.Cleanup(func() { _, _ = client.DeleteFeed(ctx, feed) })
	succeeds(client.Put(ctx, feed, 1))(t)
	return ctx, client, feed
}

// nextChange skips batches without changes, and checks that the next change is that of serveFeed.
func nextChange(run *loopRun[*kvstore.FeedBatch], feed string) handlerCall[*kvstore.FeedBatch] {
	run.t.Helper()
	call := run.nextCall()
	for ; len(call.argument.Changes) == 0; call = run.nextCall() {
		call.result <- nil
	}
	if changes := call.argument.Changes; len(changes) != 1 || changes[0].Key != feed {
		run.t.Fatalf("got %v", shapeOfChanges(changes))
	}
	return call
}

func TestConsumeStartsAgainAfterARevocation(t *testing.T) {
	for name, ttl := range map[string]time.Duration{"detected by a renewal": 3 * time.Second, "detected by the acknowledgment": time.Hour} {
		t.Run(name, func(t *testing.T) {
			ctx, client, feed := serveFeed(t)
			run := startLoop(t, ctx, client.Consume, feed, kvstore.WithTTL(ttl))

			call := nextChange(run, feed)
			revoked := succeeds(findFeed(ctx, client, feed))(t).Lease
			succeeds(client.RevokeLease(ctx, revoked))(t)
			if ttl < time.Hour {
				receive(t, ctx, "the cancellation", call.ctx.Done())
			}
			call.result <- call.ctx.Err()

			call = nextChange(run, feed)
			if lease := succeeds(findFeed(ctx, client, feed))(t).Lease; lease == 0 || lease == revoked {
				t.Fatalf("lease %d holds the feed after the revocation of %d", lease, revoked)
			}
			run.stop()
			call.result <- call.ctx.Err()
			run.mustEnd(nil)
			if info := succeeds(findFeed(ctx, client, feed))(t); info.LagBytes != 0 || info.Lease != 0 {
				t.Fatalf("got %+v, want an acknowledged batch and no consumer", info)
			}
		})
	}
}

func TestConsumeDoesNotAcknowledgeAfterAHandlerError(t *testing.T) {
	ctx, client, feed := serveFeed(t)

	// Even an error that would restart the loop, if a call of the loop had returned it, ends the loop.
	for _, failure := range []error{errors.New("own"), fmt.Errorf("another lease: %w", kvstore.ErrLeaseNotFound)} {
		run := startLoop(t, ctx, client.Consume, feed)
		nextChange(run, feed).result <- failure
		run.mustEnd(failure)
		if info := succeeds(findFeed(ctx, client, feed))(t); info.LagBytes == 0 || info.Lease != 0 {
			t.Fatalf("got %+v, want an unacknowledged batch and no consumer", info)
		}
	}
}

func TestConsumeEndsIfTheFeedIsMissing(t *testing.T) {
	ctx, client, feed := serveKey(t)
	startLoop(t, ctx, client.Consume, feed).mustEnd(kvstore.ErrFeedNotFound)
}
