package kvstore

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"
)

// Consume passes the batches of a feed to handler one at a time, and acknowledges each when the handler returns nil. It
// holds the feed with a lease, and waits while another consumer holds it. A batch may be delivered more than once.
//
// The handler's context has the values of ctx, and is cancelled if the lease is lost. Consume then ignores the handler's
// result, and starts again with a new lease. It also outlasts outages and overload. Any other error, including that of the
// handler, is returned without an acknowledgment.
//
// When ctx ends, Consume completes and acknowledges the current batch, and returns nil unless that fails. It always revokes
// its lease, so that another consumer takes over at once. Options: [WithTTL] (of the lease, by default that of
// [Client.Lock]).
func (c *Client) Consume(ctx context.Context, feed string, handler func(context.Context, *FeedBatch) error, options ...Option) error {
	o, err := collect(callConsume, options)
	if err = cmp.Or(err, checkFeedName(feed)); err != nil {
		return err
	}
	if handler == nil {
		return invalid(reasonInvalidRequest, "the handler is nil")
	}
	r := &consumer{client: c, feed: feed, handler: handler}
	if o.ttl != nil {
		r.ttl = durationOf(*o.ttl)
	}

	for {
		var lease *LeaseHandle
		err := c.outlastOutage(ctx, func() (err error) {
			lease, err = c.newHolderLease(ctx, r.ttl)
			return err
		}, "feed", feed)
		if err != nil && endOf(ctx) != nil {
			return nil
		} else if err != nil {
			return err
		}

		isLost, err := r.consumeUnder(ctx, lease)
		if !isLost {
			return err
		}
		slog.WarnContext(ctx, "kvstore: the consumer has lost its feed, so an unacknowledged batch will be repeated", "feed", feed, "error", err)
		c.pause(ctx, c.random(waitFirst))
	}
}

// consumer is the state of one call of Consume.
type consumer struct {
	client  *Client
	feed    string
	handler func(context.Context, *FeedBatch) error
	ttl     time.Duration // 0 for the cluster's default
}

// consumeUnder handles batches until ctx ends or a step fails, and then revokes the lease. isLost is true if the error
// calls for a new lease.
func (r *consumer) consumeUnder(ctx context.Context, lease *LeaseHandle) (isLost bool, err error) {
	defer lease.Close()
	for endOf(ctx) == nil {
		batch, err := r.read(ctx, lease)
		if endOf(ctx) != nil {
			break
		}
		if err = cmp.Or(lease.Err(), err); err != nil {
			return isFeedLost(err), err
		}
		if batch.Token == "" {
			continue
		}

		// The handler's own error never restarts the loop, even if it concerns another lease or claim.
		err = r.handler(lease.Context(), batch)
		if loss := lease.Err(); loss != nil {
			return isFeedLost(loss), loss
		} else if err != nil {
			return false, err
		}

		if err := r.acknowledge(ctx, lease, batch); err != nil {
			err = cmp.Or(lease.Err(), err)
			return isFeedLost(err), err
		}
	}
	return false, nil
}

// read waits for a batch until ctx ends or the lease is lost.
func (r *consumer) read(ctx context.Context, lease *LeaseHandle) (batch *FeedBatch, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(lease.ctx, cancel)()

	err = r.client.outlastOutage(ctx, func() (err error) {
		batch, err = r.client.ReadFeed(ctx, r.feed, lease.id, WithWait(loopPollWait))
		return err
	}, "feed", r.feed)
	return batch, err
}

// acknowledge makes its call even after ctx has ended, but then no longer outlasts an outage.
func (r *consumer) acknowledge(ctx context.Context, lease *LeaseHandle, batch *FeedBatch) error {
	return r.client.outlastOutage(ctx, func() error {
		return r.client.AcknowledgeFeed(lease.ctx, r.feed, lease.id, batch.Token)
	}, "feed", r.feed)
}

func isFeedLost(err error) bool {
	return errors.Is(err, ErrLeaseNotFound) || errors.Is(err, ErrClaimLost)
}
