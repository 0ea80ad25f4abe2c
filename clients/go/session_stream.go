package kvstore

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// The request header that makes a node keep the order of a stream's calls.
const orderedKey = "kvstore-ordered"

// sessionStream is an ordered callStream of a [Session], with a window of operations.
type sessionStream struct {
	calls        *callStream
	client       *Client
	at           place         // the stream's endpoint
	window       chan struct{} // one token for each operation in flight
	renewals     uint64        // the security directory's count just before the stream was opened
	isHalfClosed atomic.Bool

	ended          chan struct{} // closed when the following fields are set
	failure        error         // why the stream ended
	lostOperations bool          // the stream ended with operations in flight
}

// operation is a call on a sessionStream.
type operation struct {
	streamCall
	stream *sessionStream
	kind   kind
	finish func(*pb.PipelinedResult, error) // called once, with a result or an *Error
}

func (o *operation) onResult(result *pb.PipelinedResult) {
	o.finish(result, nil)
	<-o.stream.window
}

// openSessionStream opens a stream that lives until ctx ends. The opening also gives up when the context opening ends.
func (c *Client) openSessionStream(ctx, opening context.Context, window int) (*sessionStream, error) {
	renewals := c.security.renewalCount()
	ctx, watchdog := c.watch(ctx)
	detach := context.AfterFunc(opening, watchdog.cancel)
	defer watchdog.stop()

	var rpc multiplexRPC
	var at place
	stalls := c.stallDetector(time.Until(watchdog.deadline))
	err := c.retry(ctx, watchdog.deadline, read, route{}, func(_ time.Time, service stubs) (sent sent, err error) {
		index := slices.IndexFunc(c.endpoints, func(e endpoint) bool { return e.service == service })
		at = place{endpoint: uint32(index), service: service}

		ctx, cancel := context.WithCancel(ctx) // Released with the session's context.
		err = stalls.await(cancel, func() (err error) {
			rpc, err = c.openOrdered(ctx, service, &sent)
			return err
		})
		return sent, err
	})
	if !detach() {
		err = notSent(endOf(opening))
	}
	if err != nil {
		watchdog.cancel()
		return nil, err
	}

	stream := &sessionStream{
		calls: newCallStream(watchdog.cancel), client: c, at: at, window: make(chan struct{}, window), renewals: renewals,
		ended: make(chan struct{}),
	}
	go stream.calls.send(rpc)
	go func() {
		_, err := stream.calls.receive(rpc, c.router)
		stream.end(ctx, err)
	}()
	return stream, nil
}

// watchdog cancels a stream that does not open in time. A deadline would also cancel the stream after it has opened.
type watchdog struct {
	deadline time.Time   // of the opening
	timer    *time.Timer // nil if the caller set a deadline
	end      context.CancelCauseFunc
}

// watch attaches a watchdog to ctx, unless ctx has a deadline, which then ends the stream instead.
func (c *Client) watch(ctx context.Context) (context.Context, *watchdog) {
	deadline, given := ctx.Deadline()
	ctx, end := context.WithCancelCause(ctx)
	if given {
		return ctx, &watchdog{deadline: deadline, end: end}
	}
	deadline = time.Now().Add(c.timeout)
	return ctx, &watchdog{deadline: deadline, timer: time.AfterFunc(c.timeout, func() { end(context.DeadlineExceeded) }), end: end}
}

func (w *watchdog) stop() {
	if w.timer != nil {
		w.timer.Stop()
	}
}

func (w *watchdog) cancel() {
	w.stop()
	w.end(nil)
}

// openOrdered opens an ordered stream and waits for the response headers, which confirm that the node has accepted it.
func (c *Client) openOrdered(ctx context.Context, service stubs, sent *sent) (multiplexRPC, error) {
	rpc, err := service.Multiplex(metadata.AppendToOutgoingContext(ctx, orderedKey, "1"), sent.option())
	if err != nil {
		return nil, err
	}
	headers, err := rpc.Header()
	if err != nil {
		return nil, err
	}
	if headers != nil {
		c.slots.observeHeaders(headers)
		return rpc, nil
	}

	if _, err = rpc.Recv(); errors.Is(err, io.EOF) {
		return nil, status.Error(codes.Unavailable, "the server closed the session immediately")
	}
	return rpc, err
}

// start queues an operation, and blocks while the window is full. After an error, the operation was not sent.
func (s *sessionStream) start(ctx context.Context, started *operation) error {
	select {
	case s.window <- struct{}{}:
	case <-s.ended:
		return s.failure
	case <-ctx.Done():
		return notSent(endOf(ctx))
	}

	started.stream, started.listener = s, started
	if s.calls.add(&started.streamCall) {
		return nil
	}

	<-s.window
	if s.isHalfClosed.Load() {
		return closed("the session")
	}
	<-s.ended
	return s.failure
}

// timedOut moves the client to the next endpoint, so that the next session avoids a frozen node.
func (s *sessionStream) timedOut() { s.client.failedAt(s.at, &Error{Code: codes.DeadlineExceeded}) }

// drain waits until no operation is in flight. It fails if operations were lost, because later ones could overtake
// them. The caller must keep other operations from starting.
func (s *sessionStream) drain(ctx context.Context) error {
	held := 0
	defer func() {
		for range held {
			<-s.window
		}
	}()

	for ; held < cap(s.window); held++ {
		select {
		case s.window <- struct{}{}:
		case <-s.ended:
			if s.lostOperations {
				return s.failure
			}
			return nil
		case <-ctx.Done():
			return notSent(endOf(ctx))
		}
	}
	return nil
}

// isOutdated reports whether the client's certificate was renewed after the stream was opened.
func (s *sessionStream) isOutdated() bool { return s.client.security.renewalCount() > s.renewals }

// close half-closes the stream, and waits up to the call timeout for its end.
func (s *sessionStream) close() error {
	timer := time.AfterFunc(s.client.timeout, func() {
		s.timedOut()
		s.calls.cancel()
	})
	defer timer.Stop()

	s.isHalfClosed.Store(true)
	s.calls.halfClose()
	<-s.ended

	// The end of an idle stream with a replaced certificate is not an error.
	if errors.Is(s.failure, ErrClosed) || !s.lostOperations && s.isOutdated() {
		return nil
	}
	return s.failure
}

// end fails all pending operations.
func (s *sessionStream) end(ctx context.Context, err error) {
	isOrderly := errors.Is(err, io.EOF)
	if isOrderly {
		err = errNoResult
	}

	// Ending the stream cancels ctx, so the causes are determined first.
	failures := map[kind]*Error{read: s.client.failureOf(ctx, err, read), write: s.client.failureOf(ctx, err, write)}
	s.failure = closed("the session")
	if !isOrderly {
		s.failure = failures[read]
		s.client.failedAt(s.at, failures[read])
	}

	lost := slices.Concat(s.calls.end())
	s.lostOperations = len(lost) > 0
	for _, call := range lost {
		pending := call.listener.(*operation)
		pending.finish(nil, new(*failures[pending.kind]))
	}
	close(s.ended)
}
