package kvstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	defaultClaimTTL = 30 * time.Second
	// The server's limit for ClaimJobs and RenewClaims.
	claimsPerCallMax = 100
)

// WithConcurrency sets the number of handlers that may run at once. The default is 1. For Work.
func WithConcurrency(handlers int) Option {
	return sizeBound("WithConcurrency", callWork, handlers, func(o *options) { o.concurrency = handlers })
}

// Work claims the jobs of a queue, runs handler for each in a goroutine, and renews the claims of running handlers.
//
// If the handler returns nil, Work finishes the job, unless the handler has committed [OpFinish] or [Transaction.Finish].
// If the handler returns an error or panics, Work logs the error with slog and passes it to [Client.FailJob]; see
// [Permanent]. The handler's context has the values of ctx, and is cancelled with the cause [ErrClaimLost] if the claim is
// lost, or [ErrClosed] if the client is closed.
//
// When ctx ends, Work claims no more jobs, waits for the running handlers, and returns nil. It outlasts outages and
// overload. After any other error of [Client.ClaimJobs], it also waits for the handlers, and returns that error.
// Options: [WithConcurrency], [WithTTL] (of the claims, 30 s by default).
func (c *Client) Work(ctx context.Context, queue string, handler func(context.Context, *Job) error, options ...Option) error {
	o, err := collect(callWork, options)
	if err != nil {
		return err
	}
	if handler == nil {
		return invalid(reasonInvalidRequest, "the handler is nil")
	}
	w := &worker{client: c, queue: queue, handler: handler, ttl: defaultClaimTTL, running: map[*Job]context.CancelCauseFunc{}}
	if o.ttl != nil {
		w.ttl = durationOf(*o.ttl)
	}

	// Handlers and renewals outlive ctx, but not the client.
	lifetime, end := context.WithCancelCause(context.WithoutCancel(ctx))
	defer context.AfterFunc(c.life, func() { end(closed("the client")) })()
	var renewals sync.WaitGroup
	renewals.Go(func() { w.keepClaims(lifetime) })

	err = w.dispatch(ctx, lifetime, max(o.concurrency, 1))
	w.handlers.Wait()
	end(nil)
	renewals.Wait()
	return err
}

// worker is the state of one call of Work.
type worker struct {
	client   *Client
	queue    string
	handler  func(context.Context, *Job) error
	ttl      time.Duration
	handlers sync.WaitGroup

	mutex   sync.Mutex                       // guards running
	running map[*Job]context.CancelCauseFunc // cancels the job's handler
}

// dispatch claims a job for each idle handler, until ctx ends or a claim fails for good.
func (w *worker) dispatch(ctx, lifetime context.Context, concurrency int) error {
	busy := make(chan struct{}, concurrency) // a semaphore, which only this goroutine acquires
	for {
		select {
		case busy <- struct{}{}:
			<-busy // This only waits for an idle handler.
		case <-ctx.Done():
			return nil
		}

		var jobs []*Job
		err := w.client.outlastOutage(ctx, func() (err error) {
			limit := uint64(min(concurrency-len(busy), claimsPerCallMax))
			jobs, err = w.client.ClaimJobs(ctx, w.queue, WithLimit(limit), WithTTL(w.ttl), WithWait(loopPollWait))
			return err
		}, "queue", w.queue)

		// Jobs that arrive just as ctx ends still run, because they would otherwise lose a delivery.
		for _, job := range jobs {
			busy <- struct{}{}
			w.handlers.Go(func() {
				defer func() { <-busy }()
				w.process(lifetime, job)
			})
		}
		if endOf(ctx) != nil {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// process runs the handler for a job, and then finishes or fails the job.
func (w *worker) process(lifetime context.Context, job *Job) {
	ctx, cancel := context.WithCancelCause(lifetime)
	defer cancel(nil)
	job.finish = &finishState{}
	defer w.track(job, cancel)()

	// The handler gets a copy, so that it cannot change the claim during a renewal.
	failure := w.runHandler(ctx, new(*job))
	if failure != nil {
		w.warn(ctx, "the job's handler failed", failure, "job", job.ID, "delivery", job.Deliveries)
	}

	var err error
	switch {
	case job.finish.isCommitted.Load():
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case failure != nil:
		_, err = w.client.FailJob(lifetime, job, failure)
	default:
		_, err = w.client.Txn(lifetime, Do(OpFinish(job)))
	}

	if errors.Is(err, ErrClaimLost) {
		w.warn(ctx, "the job's claim was lost, so another worker may run the job", err, "job", job.ID)
	} else if err != nil {
		w.warn(ctx, "cannot finish or fail the job, so its claim will expire", err, "job", job.ID)
	}
}

// runHandler converts a panic to an error, because the job would otherwise crash each worker that receives it.
func (w *worker) runHandler(ctx context.Context, job *Job) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v\n%s", value, debug.Stack())
		}
	}()
	return w.handler(ctx, job)
}

// track has the job's claim renewed until untrack is called.
func (w *worker) track(job *Job, cancel context.CancelCauseFunc) (untrack func()) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.running[job] = cancel

	return func() {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		delete(w.running, job)
	}
}

// keepClaims renews the claims after each third of their TTL, and sooner after a failure, until ctx ends.
func (w *worker) keepClaims(ctx context.Context) {
	isFailing := false
	for wait := w.ttl / 3; ; {
		if sleep(ctx, wait); ctx.Err() != nil {
			return
		}

		sent := time.Now()
		err := w.renew(ctx)
		if err != nil && !isFailing && ctx.Err() == nil {
			w.warn(ctx, "cannot renew the claims of running jobs", err)
		}
		isFailing, wait = err != nil, w.ttl/3-time.Since(sent)
		if isTransient(err) {
			wait = renewalRetryDelay
		}
	}
}

// renew renews the claims of all running handlers, and cancels the handlers whose claims are lost.
func (w *worker) renew(ctx context.Context) (failures error) {
	w.mutex.Lock()
	running := maps.Clone(w.running)
	w.mutex.Unlock()
	maps.DeleteFunc(running, func(job *Job, _ context.CancelCauseFunc) bool { return job.finish.isCommitted.Load() })

	for jobs := range slices.Chunk(slices.Collect(maps.Keys(running)), claimsPerCallMax) {
		// The short timeout leaves time to try other endpoints.
		call, cancel := context.WithTimeout(ctx, min(w.ttl/6, renewalTimeoutMax))
		lost, err := w.client.RenewClaims(call, jobs, WithTTL(w.ttl))
		cancel()
		failures = errors.Join(failures, err)

		for _, job := range lost {
			// The handler's own finish also ends the claim. If that transaction fails, the next renewal detects the loss.
			if !job.finish.mayBeCommitted() {
				running[job](&Error{Code: codes.Aborted, Reason: reasonClaimLost, Message: fmt.Sprintf("the claim of job %s has ended", job.ID)})
			}
		}
	}
	return failures
}

func (w *worker) warn(ctx context.Context, message string, err error, attributes ...any) {
	slog.With("queue", w.queue).With(attributes...).WarnContext(ctx, "kvstore: "+message, "error", err)
}
