package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	defaultLockTTL = 10 * time.Second
	// How long a failed acquisition tries to revoke its lease.
	abandonTimeout = time.Second
)

// Lock is a held distributed lock: a key that is attached to a lease of its own. It is safe for concurrent use.
//
// A paused process can lose a lock without noticing, so protect writes with [Lock.Guard] or [Lock.Token].
type Lock struct {
	name  string
	token uint64
	lease *LeaseHandle

	releasing  sync.Once
	releaseErr error
}

// WithHolder sets the value of the lock's key, which describes the holder. The default is null. For Lock and TryLock.
func WithHolder(value any) Option {
	return option("WithHolder", callLock, func(o *options) { o.holder = value })
}

// Lock acquires the lock whose key is name. It watches the key until the lock is free or ctx ends, even through an
// outage; [Config.Timeout] does not limit the wait. The lock outlives ctx, and the caller must release it. Locks are
// not reentrant, and waiters are not served in order. Options: [WithTTL] (10 s by default), [WithHolder].
func (c *Client) Lock(ctx context.Context, name string, options ...Option) (*Lock, error) {
	o, err := single(callLock, name, options)
	if err != nil {
		return nil, err
	}
	return c.acquire(ctx, name, o, true)
}

// TryLock is like Lock, but returns nil and no error if the lock is held.
func (c *Client) TryLock(ctx context.Context, name string, options ...Option) (*Lock, error) {
	o, err := single(callLock, name, options)
	if err != nil {
		return nil, err
	}
	lock, err := c.acquire(ctx, name, o, false)
	if errors.Is(err, ErrVersionMismatch) {
		return nil, nil
	}
	return lock, err
}

// Token returns the fencing token, which is greater than that of every earlier holder.
func (l *Lock) Token() uint64 { return l.token }

// Guard returns a transaction condition that holds only while this lock is held.
func (l *Lock) Guard() Condition { return HasVersion(l.name, l.token) }

// Lease returns the lock's lease, whose context is cancelled when the lock is released or the lease is lost. Deleting
// or overwriting the key fails the guard but signals no loss, so revoke the lease to evict a holder.
func (l *Lock) Lease() *LeaseHandle { return l.lease }

// Release frees the lock and revokes its lease. A lock that was already lost is not an error. After an error, the lock
// expires on its own. Further calls return the first result.
func (l *Lock) Release() error {
	l.releasing.Do(func() {
		l.lease.lose(closed("the lock's lease"))
		// The revocation also removes the key, but a delete wakes the waiters sooner.
		_, err := l.lease.client.Delete(context.WithoutCancel(l.lease.ctx), l.name, WithIfVersion(l.token))
		if l.lease.Close() != nil && !errors.Is(err, ErrVersionMismatch) {
			l.releaseErr = err
		}
	})
	return l.releaseErr
}

// acquisition is the state of one call that acquires a lock.
type acquisition struct {
	client  *Client
	name    string
	value   string // JSON text
	ttl     time.Duration
	wait    bool
	granted bool // a grant has succeeded, so a later failure is an outage and not a wrong endpoint
}

func (c *Client) acquire(ctx context.Context, name string, o options, wait bool) (*Lock, error) {
	value, err := encode(o.holder)
	if err != nil {
		return nil, err
	}
	a := acquisition{client: c, name: name, value: value, ttl: defaultLockTTL, wait: wait}
	if o.ttl != nil {
		a.ttl = durationOf(*o.ttl)
	}
	for window := waitFirst; ; window = min(2*window, waitMax) {
		lock, err := a.attempt(ctx)
		if err == nil || !wait {
			return lock, err
		}
		if ended := endOf(ctx); ended != nil {
			failure := &Error{Message: fmt.Sprintf("the lock %q was not acquired: %v", name, ended)}
			failure.endedBy(ended)
			return nil, failure
		}
		if !a.granted || !restartsAcquisition(err) {
			return nil, err
		}
		c.pause(ctx, c.random(window))
	}
}

func restartsAcquisition(err error) bool {
	var failure *Error
	return errors.Is(err, ErrLeaseNotFound) || errors.Is(err, context.DeadlineExceeded) ||
		errors.As(err, &failure) && failure.retryable()
}

// attempt tries to acquire the lock with one lease. On failure it revokes that lease, which removes the key even if
// a put with an unknown outcome was applied.
func (a *acquisition) attempt(ctx context.Context) (*Lock, error) {
	// Single calls get the client's timeout, so that a frozen node cannot use up a long wait.
	granting, cancel := context.WithTimeout(ctx, a.client.timeout)
	defer cancel()
	lease, err := a.client.NewLease(granting, a.ttl)
	if err != nil {
		return nil, err
	}
	a.granted = true
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(lease.ctx, stop)()
	token, err := a.put(ctx, lease.id)
	if a.wait && errors.Is(err, ErrVersionMismatch) {
		token, err = a.putWhenFree(ctx, lease.id)
	}
	if err = cmp.Or(lease.Err(), err); err != nil {
		_ = lease.closeWithin(abandonTimeout) // Otherwise the lease expires.
		return nil, err
	}
	return &Lock{name: a.name, token: token, lease: lease}, nil
}

func (a *acquisition) put(ctx context.Context, lease LeaseID) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, a.client.timeout)
	defer cancel()
	return a.client.PutText(ctx, a.name, a.value, WithIfVersion(0), WithLease(lease))
}

// putWhenFree repeats the put whenever a watch shows that the key is missing.
func (a *acquisition) putWhenFree(ctx context.Context, lease LeaseID) (uint64, error) {
	for holder, err := range a.client.watchKey(ctx, a.name) {
		switch {
		case err != nil:
			return 0, err
		case holder == nil:
			if token, err := a.put(ctx, lease); !errors.Is(err, ErrVersionMismatch) {
				return token, err
			}
		case holder.Lease == lease:
			return holder.Version, nil // A delayed attempt was applied.
		}
	}
	return 0, &Error{Code: codes.Unavailable, Message: "the watch of the lock ended"}
}
