package kvstore

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	retriesMax = 10
	waitFirst  = 50 * time.Millisecond
	waitMax    = 2 * time.Second
	// How long a call keeps retrying when no endpoint accepts a connection. It fails within a second, but
	// survives a quick restart.
	unreachableMax = 900 * time.Millisecond
)

// kind distinguishes reads from writes, because a write without a response has an unknown outcome.
type kind bool

const (
	read  kind = false
	write kind = true
)

// deadline applies the timeout if ctx has no deadline.
func deadline(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if _, given := ctx.Deadline(); given {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, timeout)
}

// place is the target of an attempt: a shard's replica, or else an endpoint identified by its index.
type place struct {
	member   *member
	endpoint uint32
	service  stubs
}

// endpoint returns the currently preferred endpoint.
func (c *Client) endpoint() place {
	index := c.preferred.Load()
	return place{endpoint: index, service: c.endpoints[index].service}
}

// retry makes attempts until one succeeds, the error is not retryable, or time runs out. The first attempts
// follow the route, and later attempts go to the endpoints. Each attempt must end by the deadline that it receives. The
// error is an *Error.
func (c *Client) retry(ctx context.Context, until time.Time, kind kind, route route, attempt func(time.Time, stubs) (sent, error)) error {
	if err := c.mayBegin(ctx); err != nil {
		return err
	}
	for attempts := c.attempts(until); ; {
		at, limit := c.endpoint(), until
		follower := route.follower
		if follower != nil {
			at, route.follower = place{member: follower, service: follower.service}, nil
			// Keep half of the time for the leader, so that a frozen or lagging follower fails no call.
			limit = attempts.begun.Add(until.Sub(attempts.begun) / 2)
		} else if leader := route.leader; leader != nil {
			at, route.leader = place{member: leader, service: leader.service}, nil
		}
		sent, err := attempt(limit, at.service)
		if err == nil {
			return nil
		}

		if sent.isHedged && kind == write {
			attempts.unknown = c.failureOf(context.Background(), errStalled, write)
		}
		// Only failed attempts pay for a context with the deadline.
		bounded, cancel := context.WithDeadline(ctx, until)
		failure := c.failureAt(bounded, err, kind, &sent)
		if follower != nil && failure.Code == codes.DeadlineExceeded && !failure.unknown && failure.cause == nil {
			c.failedAt(at, failure)
			err = nil
		} else {
			err = attempts.failed(bounded, at, failure)
		}
		cancel()
		if err != nil {
			return err
		}
	}
}

// mayBegin returns an error if ctx has ended or the client is closed.
func (c *Client) mayBegin(ctx context.Context) error {
	if c.closed.Load() {
		return closed("the client")
	}
	if ended := endOf(ctx); ended != nil {
		return notSent(ended)
	}
	return nil
}

// attempts tracks the retries of one call.
type attempts struct {
	client  *Client
	begun   time.Time
	until   time.Time // the deadline for all attempts
	retries int
	unknown *Error // the last failure that left the outcome unknown

	sent        bool            // a request was sent, so its node may only be restarting
	unreachable map[uint32]bool // the endpoints that accepted no connection
}

func (c *Client) attempts(until time.Time) *attempts {
	return &attempts{client: c, begun: time.Now(), until: until}
}

// failedAt records that a call failed at a target. A timeout counts like a failure, so that the next call
// tries another target.
func (c *Client) failedAt(at place, failure *Error) {
	if !failure.retryable() && failure.Code != codes.DeadlineExceeded {
		return
	}
	if failure.Code == codes.DeadlineExceeded && failure.Reason == "" && at.service.connection.isSilent() {
		c.replaceSilentConnections()
	}
	if at.member == nil {
		c.preferred.CompareAndSwap(at.endpoint, (at.endpoint+1)%uint32(len(c.endpoints)))
	}
	c.router.failed(at.member, failure)
}

// failed records a failed attempt and waits until the next one is due. If there will be no further attempt,
// it returns the call's final error.
//
// Once an attempt may have applied a write, only a response that the shard has recorded resolves the outcome.
// Any other error concerns only its own attempt, so the outcome stays unknown.
func (a *attempts) failed(ctx context.Context, at place, failure *Error) error {
	a.client.failedAt(at, failure)
	if failure.unknown {
		a.unknown = failure
	}
	a.sent = a.sent || !failure.unsent
	if failure.unsent && at.member == nil {
		if a.unreachable == nil {
			a.unreachable = make(map[uint32]bool)
		}
		a.unreachable[at.endpoint] = true
	}
	if failure.retryable() && a.retries < retriesMax && a.wait(ctx, failure) {
		if !a.client.closed.Load() {
			return nil
		}
		failure = closed("the client")
	}
	if a.unknown == nil || a.unknown == failure || failure.settles() {
		return failure
	}
	a.unknown.cause = failure.cause
	a.unknown.Message += "; then " + failure.text()
	return a.unknown
}

// wait sleeps before the next attempt, using exponential backoff with full jitter, or longer if the server
// requests it. It returns false if the deadline would pass first or no endpoint is reachable.
func (a *attempts) wait(ctx context.Context, failure *Error) bool {
	wait := max(a.client.random(min(waitMax, waitFirst<<a.retries)), failure.retryAfter)
	if !a.sent && len(a.unreachable) == len(a.client.endpoints) {
		left := unreachableMax - time.Since(a.begun)
		if left <= 0 {
			return false
		}
		// Make the last attempt just as unreachableMax runs out.
		wait = min(wait, left)
	}
	if time.Until(a.until) <= wait {
		return false
	}
	a.retries++
	a.client.pause(ctx, wait)
	failure.cause = endOf(ctx)
	return failure.cause == nil
}

// pause sleeps for wait, or until ctx ends or the client is closed.
func (c *Client) pause(ctx context.Context, wait time.Duration) {
	sleeping, wake := context.WithCancel(ctx)
	defer wake()
	defer context.AfterFunc(c.life, wake)()
	c.sleep(sleeping, wait)
}
