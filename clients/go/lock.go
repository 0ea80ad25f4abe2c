package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	// A holder watches its key only after this time, so that short critical sections open no stream.
	holderWatchDelay = 100 * time.Millisecond
	// How long a failed acquisition tries to revoke its lease.
	abandonTimeout = time.Second
	// How many leases a waiter remembers after failing to revoke them.
	abandonedMax = 64
)

// Lock is a held distributed lock: a key that is attached to a lease of its own. It is safe for concurrent use.
//
// A paused process can lose a lock without noticing, so protect writes with [Lock.Transact] or [Lock.Token].
type Lock struct {
	name  string
	token uint64
	lease *LeaseHandle
	// A leader usually works until it loses the lock, so that is no error for Hold.
	isLeadership bool

	releasing  sync.Once
	isReleased atomic.Bool // a release has begun
	releaseErr error
	wasLost    bool // the lock had ended before its release
}

// WithHolder sets the value of the lock's key, which describes the holder. The default is null. For Lock and TryLock.
func WithHolder(value any) Option {
	return option("WithHolder", callLock, func(o *options) { o.holder = value })
}

// Lock acquires the lock whose key is name. It watches the key until the lock is free or ctx ends, even through an
// outage; [Config.Timeout] does not limit the wait. The lock outlives ctx, and the caller must release it, with
// [Lock.Hold] or [Lock.Release]. Locks are not reentrant, and waiters are not served in order.
// Options: [WithHolder], [WithTTL] (by default, ten of the cluster's election timeouts, and at least 10 s).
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

// Transact is like [Client.Transact], but commits only while the lock is held, and checks the lock even if function
// only reads. If the lock is gone, nothing is written, and the error is [ErrLockLost].
func (l *Lock) Transact(ctx context.Context, function func(*Transaction) error) error {
	return l.lease.client.transact(ctx, l, function)
}

// Hold runs function, and then releases the lock. It returns [ErrLockLost] if the lock did not last until then, because
// another holder may have run. The function's context is cancelled when the lock is lost, with that error as its cause.
//
// The function's own error takes precedence, but also matches ErrLockLost if it results from that cancellation. A
// function that has called [Lock.Release] ends normally, and so does that of a [Leadership].
func (l *Lock) Hold(ctx context.Context, function func(ctx context.Context) error) error {
	defer l.Release()
	if l.lease.Err() != nil {
		return l.lostError("the function was not run")
	}

	const consequence = "another holder may have run"
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.lease.ctx, func() {
		if !l.isReleased.Load() {
			cancel(l.lostError(consequence))
		}
	})()

	err := function(ctx)
	if cause := context.Cause(ctx); errors.Is(err, context.Canceled) && errors.Is(cause, ErrLockLost) {
		return fmt.Errorf("%w: %w", cause, err)
	}
	if err != nil || l.isReleased.Load() {
		return err
	}

	if err = l.Release(); l.wasLost && !l.isLeadership {
		return l.lostError(consequence)
	}
	return err
}

func (l *Lock) lostError(consequence string) error {
	return &Error{
		Code: codes.Aborted, Reason: reasonLockLost, Metadata: map[string]string{"key": l.name},
		Message: fmt.Sprintf("the lock %q is no longer held; %s", l.name, consequence),
	}
}

// Release frees the lock and revokes its lease. A lock that was already lost is not an error. After an error, the lock
// expires on its own. Further calls return the first result.
func (l *Lock) Release() error {
	l.releasing.Do(func() {
		isLossSignalled := l.lease.Err() != nil
		l.isReleased.Store(true)
		l.lease.lose(closed("the lock's lease"))

		// The revocation also removes the key, but a delete wakes the waiters sooner, and shows whether the lock has lasted.
		_, err := l.lease.client.Delete(context.WithoutCancel(l.lease.ctx), l.name, WithIfVersion(l.token))
		isGone := errors.Is(err, ErrVersionMismatch)
		l.wasLost = isGone || err != nil && isLossSignalled
		if l.lease.Close() != nil && !isGone {
			l.releaseErr = err
		}
	})
	return l.releaseErr
}

// watchRevocation renews the lease early whenever the key is not this holder's, so that a revocation is signalled
// promptly. If watches are disabled or denied, the next regular renewal detects the revocation.
func (l *Lock) watchRevocation() {
	ctx := l.lease.ctx
	for sleep(ctx, holderWatchDelay); ctx.Err() == nil; sleep(ctx, waitMax) {
		for change, err := range l.lease.client.watchKey(ctx, l.name) {
			if err != nil && !isTransient(err) {
				return
			}
			if err == nil && versionOf(change.Entry) != l.token {
				l.lease.renewEarly()
			}
		}
	}
}

// acquisition is the state of one call that acquires a lock.
type acquisition struct {
	client    *Client
	name      string
	value     string        // JSON text
	ttl       time.Duration // 0 for the cluster's default
	begun     time.Time
	wait      bool
	granted   bool      // a grant has succeeded, so a later failure is an outage and not a wrong endpoint
	timeouts  int       // attempts that timed out before the first grant
	abandoned []LeaseID // earlier leases of this call that could not be revoked
	warned    bool
	lostTo    uint64 // the holder's version when the last put failed, or 0
}

func (c *Client) acquire(ctx context.Context, name string, o options, wait bool) (*Lock, error) {
	value, err := encode(o.holder)
	if err != nil {
		return nil, err
	}
	a := acquisition{client: c, name: name, value: value, begun: time.Now(), wait: wait}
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
		if !a.restartsAfter(err) {
			return nil, err
		}
		c.pause(ctx, c.random(window))
	}
}

// restartsAfter records a failed attempt, and reports whether to make another. Before the first grant, the attempts
// are limited, so that wrong endpoints cause an error.
func (a *acquisition) restartsAfter(err error) bool {
	if a.granted || !isTransient(err) {
		return isTransient(err)
	}

	timedOut := errors.Is(err, context.DeadlineExceeded)
	if timedOut {
		if a.timeouts++; a.timeouts < len(a.client.endpoints) {
			return true
		}
	}

	// A cluster that has responded to GetRing may be in an election, which the default TTL outlasts.
	var failure *Error
	reachable := timedOut || errors.As(err, &failure) && failure.Reason != ""
	return reachable && a.client.knowsLockTTL() && time.Since(a.begun) < a.client.defaultLockTTL()
}

func isTransient(err error) bool {
	var failure *Error
	return errors.Is(err, ErrLeaseNotFound) || errors.Is(err, context.DeadlineExceeded) ||
		errors.As(err, &failure) && failure.retryable()
}

// attempt tries to acquire the lock with one lease. On failure it revokes that lease, which removes the key even if
// a put with an unknown outcome was applied.
func (a *acquisition) attempt(ctx context.Context) (*Lock, error) {
	lease, err := a.client.newHolderLease(ctx, a.ttl)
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
		if lease.closeWithin(abandonTimeout) != nil {
			a.abandoned = append(a.abandoned, lease.id)
			a.abandoned = a.abandoned[max(0, len(a.abandoned)-abandonedMax):]
		}
		return nil, err
	}

	lock := &Lock{name: a.name, token: token, lease: lease}
	go lock.watchRevocation()
	return lock, nil
}

func (a *acquisition) put(ctx context.Context, lease LeaseID) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, a.client.timeout)
	defer cancel()

	token, err := a.client.PutText(ctx, a.name, a.value, WithIfVersion(0), WithLease(lease))
	if failure, ok := errors.AsType[*Error](err); ok {
		a.lostTo, _ = strconv.ParseUint(failure.Metadata["actual"], 10, 64)
	}
	return token, err
}

func (a *acquisition) revoke(ctx context.Context, lease LeaseID) error {
	ctx, cancel := context.WithTimeout(ctx, a.client.timeout)
	defer cancel()
	_, err := a.client.RevokeLease(ctx, lease)
	return err
}

// putWhenFree repeats the put whenever a watch shows that the key is missing. The watch stays open after a lost race,
// because it holds the waiter's position in the node's queue.
func (a *acquisition) putWhenFree(ctx context.Context, lease LeaseID) (uint64, error) {
	queued := option("queued", callWatch, func(o *options) { o.queued = true })
	for change, err := range a.client.watchKey(ctx, a.name, queued) {
		if err != nil {
			return 0, err
		}

		switch holder := change.Entry; {
		case change.Kind != ChangeProgress && change.Version < a.lostTo:
			// The last put has already seen a later holder.
		case holder == nil:
			if token, err := a.put(ctx, lease); !errors.Is(err, ErrVersionMismatch) {
				return token, err
			}
		case holder.Lease == lease:
			return holder.Version, nil // A delayed attempt was applied.
		case slices.Contains(a.abandoned, holder.Lease):
			// An abandoned put was applied, and would block all waiters until its lease expires.
			if err := a.revoke(ctx, holder.Lease); err != nil {
				return 0, err
			}
		case holder.Lease == 0 && holder.TTL == 0 && !a.warned:
			a.warned = true
			slog.WarnContext(ctx, "kvstore: the lock's key has no lease, so it will not expire; delete it or use another name", "key", a.name)
		}
	}
	return 0, &Error{Code: codes.Unavailable, Message: "the watch of the lock ended"}
}
