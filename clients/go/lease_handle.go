package kvstore

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	renewalTimeoutMax = 5 * time.Second
	renewalRetryDelay = 50 * time.Millisecond
)

// LeaseHandle keeps a lease alive in the background. It is safe for concurrent use.
//
// The lease is lost when its deadline passes, when the server reports that it has ended, or when the handle or the
// client is closed. Loss is final, even if a late renewal succeeds.
type LeaseHandle struct {
	client *Client
	id     LeaseID
	ttl    time.Duration
	ctx    context.Context // ends when the lease is lost
	lose   context.CancelCauseFunc
	wake   chan struct{} // holds at most one request for an early renewal

	mutex    sync.Mutex
	deadline time.Time
	failure  error // the error of the last renewal

	closing  sync.Once
	closeErr error
}

// NewLease grants a lease and renews it until the handle is closed or the lease is lost. The ttl is rounded up to
// whole seconds. ctx limits only the grant, but its values, such as credentials, also apply to the handle's calls.
func (c *Client) NewLease(ctx context.Context, ttl time.Duration) (*LeaseHandle, error) {
	request, err := grantLease(ttl, nil)
	sent := time.Now()
	id, err := grantLeaseMethod.call(ctx, c, request, err)
	if err != nil {
		return nil, err
	}
	ttl = durationOf(request.Ttl)
	lease := &LeaseHandle{client: c, id: id, ttl: ttl, wake: make(chan struct{}, 1), deadline: sent.Add(ttl)}
	lease.ctx, lease.lose = context.WithCancelCause(context.WithoutCancel(ctx))
	go lease.keepAlive(sent.Add(ttl / 3))
	return lease, nil
}

// ID returns the lease's id, for [WithLease].
func (l *LeaseHandle) ID() LeaseID { return l.id }

// Context returns a context that is cancelled when the lease is lost. Its cause is the result of Err.
func (l *LeaseHandle) Context() context.Context {
	_ = l.Err() // Cancels the context if the deadline has passed.
	return l.ctx
}

// Deadline returns the time until which the lease cannot expire: the TTL after the grant or the last successful
// renewal was sent. A revocation ends the lease earlier.
func (l *LeaseHandle) Deadline() time.Time {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.deadline
}

// Err returns nil until the lease is lost, and then an error that matches [ErrLeaseNotFound] or [ErrClosed]. It reads
// the clock, so a process that was paused beyond the deadline detects the loss immediately.
func (l *LeaseHandle) Err() error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.errLocked()
}

func (l *LeaseHandle) errLocked() error {
	if l.client.closed.Load() {
		l.lose(closed("the client"))
	} else if !time.Now().Before(l.deadline) {
		why := fmt.Sprintf("was not renewed within its TTL of %v", l.ttl)
		if l.failure != nil {
			why += ": " + l.failure.Error()
		}
		l.lose(l.lossError(why))
	}
	return context.Cause(l.ctx)
}

func (l *LeaseHandle) lossError(why string) error {
	return &Error{Code: codes.NotFound, Reason: reasonLeaseNotFound, Message: fmt.Sprintf("lease %d %s", l.id, why)}
}

// Close stops the renewals and revokes the lease, which deletes its keys. It waits at most [Config.Timeout]. After an
// error, the lease expires on its own. Further calls return the first result.
func (l *LeaseHandle) Close() error { return l.closeWithin(l.client.timeout) }

func (l *LeaseHandle) closeWithin(timeout time.Duration) error {
	l.closing.Do(func() {
		l.lose(closed("the lease"))
		ctx, cancel := context.WithTimeout(context.WithoutCancel(l.ctx), timeout)
		defer cancel()
		_, l.closeErr = l.client.RevokeLease(ctx, l.id)
	})
	return l.closeErr
}

// keepAlive renews the lease until it is lost. No step waits beyond the deadline, so the loss is signalled on time.
func (l *LeaseHandle) keepAlive(due time.Time) {
	defer context.AfterFunc(l.client.life, func() { l.lose(closed("the client")) })()
	for {
		// The minimum delay bounds the rate of early renewals.
		sleep(l.ctx, min(renewalRetryDelay, time.Until(l.Deadline())))
		select {
		case <-time.After(min(time.Until(due), time.Until(l.Deadline()))):
		case <-l.wake:
		case <-l.ctx.Done():
		}

		if l.Err() != nil {
			return
		}
		due = l.renew()
	}
}

// renewEarly requests a renewal now, which detects whether the lease has ended.
func (l *LeaseHandle) renewEarly() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// renew sends one renewal, and returns when the next is due. The short timeout leaves time to try other endpoints.
func (l *LeaseHandle) renew() time.Time {
	sent := time.Now()
	ctx, cancel := context.WithTimeout(l.ctx, min(l.ttl/6, renewalTimeoutMax, time.Until(l.Deadline())))
	defer cancel()
	ended, err := l.client.RenewLeases(ctx, l.id)
	if len(ended) > 0 {
		l.lose(l.lossError("has expired or was revoked"))
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.failure = err
	if l.errLocked() != nil || err != nil {
		return time.Now().Add(renewalRetryDelay)
	}
	l.deadline = sent.Add(l.ttl)
	return sent.Add(l.ttl / 3)
}
