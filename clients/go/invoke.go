package kvstore

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

// unaryStub is a generated method with the request type Q and the response type *A.
type unaryStub[Q, A any] = func(stubs, context.Context, Q, ...grpc.CallOption) (*A, error)

// invocation is one call, from which each attempt is made.
type invocation[Q proto.Message, A any] struct {
	client  *Client
	kind    kind
	request Q
	stub    unaryStub[Q, A]
	trace   TraceContext
	encoded encodedCall // the zero value unless the call may use the shared stream
}

// invoke makes one call, with its hook, deadline and retries.
func invoke[Q proto.Message, A any](ctx context.Context, c *Client, kind kind, request Q, stub unaryStub[Q, A]) (*A, error) {
	trace, end := c.beginCall(ctx, request)
	response, err := invocation[Q, A]{client: c, kind: kind, request: request, stub: stub, trace: trace}.run(ctx)
	end(err)
	return response, err
}

// run routes the call, and makes its attempts.
func (i invocation[Q, A]) run(ctx context.Context) (response *A, err error) {
	c := i.client
	until, given := ctx.Deadline()
	if !given {
		until = time.Now().Add(c.timeout)
	}

	slot := c.slots.assignID(i.request)
	if c.pipelines {
		i.encoded = encodeShared(ctx, i.request, i.trace)
	}

	policy := policyOf(i.request)
	if c.router != nil && policy == toLeaderUnlessBusy {
		c.router.writes.Add(1)
		defer c.router.writes.Add(-1)
	}
	err = c.retry(ctx, until, i.kind, c.router.route(i.request, policy), func(until time.Time, node stubs) (sent sent, err error) {
		response, sent, err = i.attempt(ctx, until, node)
		return sent, err
	})

	c.slots.release(slot, err)
	if err != nil {
		return nil, err
	}
	return response, nil
}

// attempt makes one attempt that ends by the deadline until.
func (i *invocation[Q, A]) attempt(ctx context.Context, until time.Time, node stubs) (*A, sent, error) {
	begun := time.Now()
	call := node.multiplexer.start(i.encoded, begun, until)

	// Waiting for a tick must not overrun the deadline.
	own, _ := ctx.Deadline()
	mayAwaitTick := call != nil && (own.Equal(until) || until.Sub(begun) > 2*tickInterval)
	if mayAwaitTick && call.awaitTick(ctx) && call.reply.err == nil && !call.reply.needsUnary() {
		response, err := decodeResult[A](call.reply.result)
		return response, sent{}, err
	}
	return i.attemptWithTimers(ctx, begun, until, node, call)
}

// attemptWithTimers continues an attempt that is unary or slow. The receiver is a copy, so that only these attempts move
// the invocation to the heap.
func (i invocation[Q, A]) attemptWithTimers(ctx context.Context, begun, until time.Time, node stubs, call *sharedCall) (*A, sent, error) {
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()

	var first sent
	complete := func(ctx context.Context) (*A, error) { return i.complete(ctx, node, call, &first) }
	if !i.client.mayHedge(i.kind, i.request) {
		response, err := complete(ctx)
		return response, first, err
	}

	duplicate := func(ctx context.Context, substitute stubs) (*A, error) {
		return i.complete(ctx, substitute, substitute.multiplexer.start(i.encoded, time.Now(), until), &sent{})
	}
	response, err := hedged(ctx, i.client, i.kind, node, begun, &first, complete, duplicate)
	return response, first, err
}

// complete waits for a call on the shared stream. It makes a unary RPC if call is nil or was not started.
func (i *invocation[Q, A]) complete(ctx context.Context, node stubs, call *sharedCall, sent *sent) (*A, error) {
	if call != nil {
		reply := call.await(ctx)
		if reply.err != nil {
			sent.asked = reply.isUnsent // and no peer was recorded
			return nil, reply.err
		}
		if !reply.needsUnary() {
			return decodeResult[A](reply.result)
		}
	}

	var head, trailer metadata.MD
	ctx = sent.note(i.client.router.outgoing(i.trace.outgoing(ctx)))
	response, err := i.stub(node, ctx, i.request, grpc.Header(&head), grpc.Trailer(&trailer))
	i.client.router.heard(head, trailer)
	return response, err
}
