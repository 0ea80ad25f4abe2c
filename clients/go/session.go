package kvstore

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// In measurements, a larger window did not increase throughput.
const defaultWindow = 512

// Session sends operations on a stream of its own, without waiting for earlier responses, which may arrive in any
// order. Operations on the same key take effect in the order they were started.
//
// A failed operation does not affect the others. Nothing is retried, because retries would break the
// ordering. If the stream breaks, all pending operations fail: reads as unavailable, and writes with
// [ErrOutcomeUnknown] unless the server reported that they were not started. Open a new session to continue.
//
// A Session is safe for concurrent use.
type Session struct {
	client   *Client
	lifetime context.Context

	starting chan struct{} // a lock that is held while an operation starts, which may replace current
	current  atomic.Pointer[sessionStream]
	closed   atomic.Bool
}

// Session opens a stream for pipelined operations. ctx bounds the session's lifetime, and opening is retried
// like any call. The caller must close the session. Options: [WithWindow].
func (c *Client) Session(ctx context.Context, given ...Option) (*Session, error) {
	o, err := collect(callSession, given)
	if err != nil {
		return nil, err
	}
	first, err := c.openSessionStream(ctx, context.Background(), o.window)
	if err != nil {
		return nil, err
	}

	session := &Session{client: c, lifetime: ctx, starting: make(chan struct{}, 1)}
	session.current.Store(first)
	return session, nil
}

// Close stops accepting operations, waits up to the call timeout for pending responses, and closes the
// stream. It returns an error if the stream did not end cleanly.
func (s *Session) Close() error {
	s.closed.Store(true)
	return s.current.Load().close()
}

// start queues an operation. It blocks while the window is full or the stream is being replaced.
func (s *Session) start(ctx context.Context, started *operation, request proto.Message, trace TraceContext) error {
	encoded, err := proto.Marshal(request)
	if err != nil {
		return invalid(reasonInvalidRequest, "the request cannot be encoded: %v", err)
	}
	headers, _ := metadata.FromOutgoingContext(ctx)
	started.encodedCall = encodedCall{methodOf(request), encoded, trace.orFrom(headers)}

	if s.client.security != nil {
		select {
		case s.starting <- struct{}{}:
			defer func() { <-s.starting }()
		case <-ctx.Done():
			return notSent(endOf(ctx))
		}
		if err := s.renew(ctx); err != nil {
			return err
		}
	}
	return s.current.Load().start(ctx, started)
}

// renew moves to a new stream if the client's certificate was renewed, because the node ends a stream when its
// certificate expires. It first waits for all responses, which preserves the operations' order without a retry.
func (s *Session) renew(ctx context.Context) error {
	previous := s.current.Load()
	if !previous.isOutdated() || s.closed.Load() {
		return nil
	}

	ctx, cancel := deadline(ctx, s.client.timeout)
	defer cancel()
	if err := previous.drain(ctx); err != nil {
		return err
	}
	next, err := s.client.openSessionStream(s.lifetime, ctx, cap(previous.window))
	if err != nil {
		return err
	}

	s.current.Store(next)
	go previous.close()
	if s.closed.Load() {
		// A concurrent Close may have seen only the previous stream.
		return next.close()
	}
	return nil
}

// Pending is the future result of a session operation.
type Pending[R any] struct {
	stream *sessionStream // nil if the operation was not sent
	kind   kind

	done   chan struct{} // closed when the following fields are set
	result R
	err    error
}

// Done returns a channel that is closed when the result is available.
func (p *Pending[R]) Done() <-chan struct{} { return p.done }

// Wait blocks until the result is available. If ctx has no deadline, it waits at most [Config.Timeout].
// Giving up leaves a write's outcome unknown, but does not affect the session. Wait may be called again.
func (p *Pending[R]) Wait(ctx context.Context) (R, error) {
	select {
	case <-p.done:
		return p.result, p.err
	default:
	}

	ctx, cancel := deadline(ctx, p.stream.client.timeout)
	defer cancel()
	select {
	case <-p.done:
		return p.result, p.err
	case <-ctx.Done():
		failure := fromStatus(status.New(codes.Canceled, "no response yet"), p.kind)
		failure.endedBy(endOf(ctx))
		if failure.Code == codes.DeadlineExceeded {
			p.stream.timedOut()
		}
		var none R
		return none, failure
	}
}
