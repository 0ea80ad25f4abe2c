package kvstore

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const stallLimitMax = 10 * time.Second

var errStalled = status.Error(codes.Unavailable, "the node did not respond in time")

// stallDetector abandons an attempt at a frozen node while the call still has time for another endpoint.
//
// The limit is half of the call's timeout, at most stallLimitMax. It doubles once every endpoint has stalled, because
// the link may only be slow. With a single endpoint, there is no limit.
type stallDetector struct {
	endpoints int
	limit     time.Duration
	stalls    int // since the last response
}

func (c *Client) stallDetector(timeout time.Duration) stallDetector {
	return stallDetector{endpoints: len(c.endpoints), limit: min(timeout/2, stallLimitMax)}
}

// await runs wait. At the limit, it interrupts wait with cancel, and returns the retryable errStalled.
func (d *stallDetector) await(cancel context.CancelFunc, wait func() error) error {
	if d.endpoints == 1 {
		return wait()
	}

	timer := time.AfterFunc(d.limit<<min(d.stalls/d.endpoints, doublingsMax), cancel)
	err := wait()
	if !timer.Stop() {
		d.stalls++
		return errStalled
	}

	if err == nil {
		d.stalls = 0
	}
	return err
}

// timeoutOf returns the time until the deadline of ctx, or else the client's timeout.
func (c *Client) timeoutOf(ctx context.Context) time.Duration {
	if until, given := ctx.Deadline(); given {
		return time.Until(until)
	}
	return c.timeout
}
