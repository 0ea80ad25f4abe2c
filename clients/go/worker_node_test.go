package kvstore_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// handlerCall is a call of a loop's handler, which returns when the test sends its result.
type handlerCall[T any] struct {
	ctx      context.Context
	argument T
	result   chan error
}

// loopRun is a worker or consumer loop in the background.
type loopRun[T any] struct {
	t     *testing.T
	ctx   context.Context // ends a hanging test
	stop  context.CancelFunc
	calls chan handlerCall[T]
	ended chan error
}

func startLoop[T any](
	t *testing.T, ctx context.Context, loop func(context.Context, string, func(context.Context, T) error, ...kvstore.Option) error,
	name string, options ...kvstore.Option,
) *loopRun[T] {
	running, stop := context.WithCancel(ctx)
	run := &loopRun[T]{t, ctx, stop, make(chan handlerCall[T], 16), make(chan error, 1)}
	go func() {
		run.ended <- loop(running, name, func(handling context.Context, argument T) error {
			call := handlerCall[T]{handling, argument, make(chan error, 1)}
			run.calls <- call
			select {
			case err := <-call.result:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}, options...)
	}()
	return run
}

func receive[T any](t *testing.T, ctx context.Context, what string, channel <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-channel:
	case <-ctx.Done():
		t.Fatal("timed out waiting for ", what)
	}
	return value
}

func (r *loopRun[T]) nextCall() handlerCall[T] {
	r.t.Helper()
	return receive(r.t, r.ctx, "a call of the handler", r.calls)
}

// mustEnd waits for the loop's result, and checks that there was no unexpected call.
func (r *loopRun[T]) mustEnd(want error) {
	r.t.Helper()
	if err := receive(r.t, r.ctx, "the end of the loop", r.ended); !errors.Is(err, want) || len(r.calls) > 0 {
		r.t.Fatalf("the loop returned %v after %d more calls, want %v", err, len(r.calls), want)
	}
}

func mustHaveJobs(t *testing.T, ctx context.Context, client *kvstore.Client, want kvstore.QueueInfo) {
	t.Helper()
	got := succeeds(client.GetQueue(ctx, want.Name))(t)
	if got.OldestDue = 0; *got != want {
		t.Fatalf("got %+v, want %+v", *got, want)
	}
}

// mustKeepClaim competes for the queue's jobs for longer than a claim with shortClaimTTL lasts.
func mustKeepClaim(t *testing.T, ctx context.Context, client *kvstore.Client, queue string) {
	t.Helper()
	if jobs := succeeds(client.ClaimJobs(ctx, queue, kvstore.WithWait(2*shortClaimTTL)))(t); len(jobs) > 0 {
		t.Fatalf("another worker has claimed %+v", jobs[0])
	}
}

const shortClaimTTL = 2 * time.Second

func TestWorkKeepsTheClaimOfASlowHandler(t *testing.T) {
	t.Parallel()
	ctx, client, queue := serveKey(t)
	succeeds(client.Enqueue(ctx, queue, person{"Ada", 36}, kvstore.WithBackoff(0)))(t)
	run := startLoop(t, ctx, client.Work, queue, kvstore.WithTTL(shortClaimTTL))

	call := run.nextCall()
	if got := succeeds(kvstore.AsJob[person](call.argument))(t); got != (person{"Ada", 36}) {
		t.Fatal(got)
	}
	mustKeepClaim(t, ctx, client, queue)
	call.result <- countAndFinish(call.ctx, client, queue, call.argument)
	run.stop()
	run.mustEnd(nil)
	mustHaveJobs(t, ctx, client, kvstore.QueueInfo{Name: queue})
}

func TestWorkCancelsTheHandlerOfALostClaim(t *testing.T) {
	t.Parallel()
	ctx, client, queue := serveKey(t)
	succeeds(client.Enqueue(ctx, queue, 1, kvstore.WithBackoff(0)))(t)
	run := startLoop(t, ctx, client.Work, queue, kvstore.WithTTL(shortClaimTTL))

	lost := run.nextCall()
	succeeds(client.FailJob(ctx, lost.argument, nil))(t)
	receive(t, ctx, "the cancellation", lost.ctx.Done())
	cause, err := context.Cause(lost.ctx), countAndFinish(ctx, client, queue, lost.argument)
	if !errors.Is(cause, kvstore.ErrClaimLost) || !errors.Is(err, kvstore.ErrClaimLost) || succeeds(client.Get(ctx, queue))(t) != nil {
		t.Fatalf("cancelled by %v, and the finish returned %v; want two lost claims and no write", cause, err)
	}
	lost.result <- nil

	again := run.nextCall()
	if again.argument.ID != lost.argument.ID || again.argument.Deliveries != 2 {
		t.Fatalf("got %+v after %+v", again.argument, lost.argument)
	}
	run.stop()
	again.result <- nil
	run.mustEnd(nil)
}

func TestStoppedWorkWaitsForItsHandlers(t *testing.T) {
	t.Parallel()
	ctx, client, queue := serveKey(t)
	if err := client.Transact(ctx, func(tx *kvstore.Transaction) error {
		for job := range 3 {
			tx.Enqueue(queue, job, kvstore.WithBackoff(0))
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	run := startLoop(t, ctx, client.Work, queue, kvstore.WithTTL(shortClaimTTL), kvstore.WithConcurrency(2))

	finished, running := run.nextCall(), run.nextCall()
	run.stop()
	if err := countAndFinish(finished.ctx, client, queue, finished.argument); err != nil {
		t.Fatal(err)
	}
	if third := succeeds(client.ClaimJobs(ctx, queue, kvstore.WithLimit(3), kvstore.WithTTL(time.Hour)))(t); len(third) != 1 {
		t.Fatalf("two handlers have left %d of 3 jobs", len(third))
	}

	mustKeepClaim(t, ctx, client, queue)
	if len(run.ended) > 0 || finished.ctx.Err() != nil || running.ctx.Err() != nil {
		t.Fatalf("ended: %v; the handlers' contexts: %v, %v", len(run.ended) > 0, context.Cause(finished.ctx), context.Cause(running.ctx))
	}
	finished.result <- nil
	running.result <- nil
	run.mustEnd(nil)
	mustHaveJobs(t, ctx, client, kvstore.QueueInfo{Name: queue, Claimed: 1})
}

func TestWorkFailsTheJobOfAPanickingHandler(t *testing.T) {
	ctx, client, queue := serveKey(t)
	succeeds(client.Enqueue(ctx, queue, 1, kvstore.WithBackoff(0)))(t)

	running, stop := context.WithCancel(ctx)
	defer stop()
	if err := client.Work(running, queue, func(context.Context, *kvstore.Job) error { stop(); panic("not UTF-8: \xff") }); err != nil {
		t.Fatal(err)
	}
	if jobs := succeeds(client.ClaimJobs(ctx, queue))(t); len(jobs) != 1 || !strings.HasPrefix(jobs[0].LastError, "panic: not UTF-8: ?") {
		t.Fatalf("got %+v", shapeOfJobs(jobs))
	}
}

func TestClosingTheClientEndsWork(t *testing.T) {
	ctx, client, queue := serveKey(t)
	succeeds(client.Enqueue(ctx, queue, 1))(t)

	var cause error
	err := client.Work(ctx, queue, func(handling context.Context, _ *kvstore.Job) error {
		_ = client.Close()
		<-handling.Done()
		cause = context.Cause(handling)
		return cause
	})
	if !errors.Is(err, kvstore.ErrClosed) || !errors.Is(cause, kvstore.ErrClosed) {
		t.Fatalf("Work returned %v, and the handler was cancelled by %v", err, cause)
	}
}
