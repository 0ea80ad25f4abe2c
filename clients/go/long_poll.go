package kvstore

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"google.golang.org/protobuf/proto"
)

const (
	// The server's default.
	defaultPollWait = 30 * time.Second
	// The wait of the worker and consumer loops. It is short, so that they leave a frozen node quickly.
	loopPollWait = 5 * time.Second
	// The longest backoff of those loops.
	loopBackoffMax = time.Second
)

// WithWait sets how long the node waits for a job or a batch, rounded up to whole seconds. The default is 30 s. For
// ClaimJobs and ReadFeed.
func WithWait(wait time.Duration) Option {
	return secondsOption("WithWait", callClaimJobs|callReadFeed, wait, func(o *options, seconds uint32) { o.waitSeconds = &seconds })
}

// longPoll is like invoke, for a call that waits at the node. Each attempt gets the wait plus the client's timeout, and is
// not hedged. The call is retried like a read, because whatever a lost response held is delivered again.
func longPoll[Q proto.Message, A any](ctx context.Context, c *Client, waitSeconds *uint32, request Q, stub unaryStub[Q, A]) (*A, error) {
	timeout := defaultPollWait + c.timeout
	if waitSeconds != nil {
		timeout = durationOf(*waitSeconds) + c.timeout
	}
	retryUntil, given := ctx.Deadline()
	if !given {
		retryUntil = time.Now().Add(timeout)
	}

	trace, end := c.beginCall(ctx, request)
	call := invocation[Q, A]{client: c, kind: read, request: request, stub: stub, trace: trace}
	var response *A
	err := c.retry(ctx, retryUntil, read, route{}, func(_ time.Time, node stubs) (sent sent, err error) {
		attempt, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()

		response, err = call.complete(attempt, node, nil, &sent)
		if err != nil && endOf(attempt) != nil && endOf(ctx) == nil {
			c.replaceSilentConnections()
			err = errStalled
		}
		return sent, err
	})
	end(err)
	return response, err
}

// outlastOutage repeats call while the cluster is unavailable or overloaded, until ctx ends. It returns the last result,
// and logs the first failure with the given attributes.
func (c *Client) outlastOutage(ctx context.Context, call func() error, attributes ...any) error {
	for window := waitFirst; ; window = min(2*window, loopBackoffMax) {
		err := call()
		if endOf(ctx) != nil || !isTransient(err) || errors.Is(err, ErrLeaseNotFound) {
			return err
		}

		if window == waitFirst {
			slog.With(attributes...).WarnContext(ctx, "kvstore: retrying until the cluster is available", "error", err)
		}
		c.pause(ctx, c.random(window))
	}
}
