package kvstore

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// In measurements, a larger window did not increase throughput.
const defaultWindow = 512

// Session pipelines operations over one stream, which costs much less per operation than unary calls. Each
// operation is sent immediately, and responses may arrive in any order. Operations on the same key take
// effect in the order they were started.
//
// A failed operation does not affect the others. Nothing is retried, because retries would break the
// ordering. If the stream breaks, all pending operations fail: reads as unavailable, and writes with
// [ErrOutcomeUnknown] unless the server reported that they were not started. Open a new session to continue.
//
// A Session is safe for concurrent use.
type Session struct {
	client  *Client
	stream  sessionStream
	at      place // the stream's endpoint
	cancel  context.CancelFunc
	timeout time.Duration
	window  chan struct{} // one token for each operation in flight

	sending sync.Mutex // order of ids on the stream; guards halfClosed
	// Set once no more operations may be sent.
	halfClosed bool

	mutex    sync.Mutex // guards what follows; taken inside of sending, never the other way round
	inFlight map[uint64]*operation
	lastID   uint64
	failure  error // why the stream ended; set before ended is closed

	ended chan struct{}
}

type sessionStream = grpc.BidiStreamingClient[pb.SessionRequest, pb.SessionResponse]

// operation is an operation that has been started.
type operation struct {
	session *Session
	kind    kind
	done    chan struct{} // closed when answer and err are set
	answer  *pb.SessionResponse
	err     error
}

// Session opens a stream for pipelined operations. ctx bounds the session's lifetime, and opening is retried
// like any call. The caller must close the session. Options: [WithWindow].
func (c *Client) Session(ctx context.Context, given ...Option) (*Session, error) {
	o, err := collect(callSession, given)
	if err != nil {
		return nil, err
	}
	ctx, watchdog := c.watch(ctx)
	until := watchdog.start()
	defer watchdog.stop()

	var stream sessionStream
	var at place
	stalls := c.stallDetector(time.Until(until))
	err = c.retry(ctx, until, read, route{}, func(ctx context.Context, service stubs, sent *sent) error {
		index := slices.IndexFunc(c.endpoints, func(e endpoint) bool { return e.service == service })
		at = place{endpoint: uint32(index), service: service}

		ctx, cancel := context.WithCancel(ctx) // Released with the session's context.
		return stalls.await(cancel, func() (err error) {
			stream, err = openStream(ctx, service, sent)
			return err
		})
	})
	if err != nil {
		watchdog.cancel()
		return nil, err
	}
	session := &Session{
		client: c, stream: stream, at: at, cancel: watchdog.cancel, timeout: c.timeout, window: make(chan struct{}, o.window),
		inFlight: make(map[uint64]*operation), ended: make(chan struct{}),
	}
	go session.receive(ctx, c)
	return session, nil
}

// openStream opens a stream and waits for the response headers, which confirm that the server has accepted it.
func openStream(ctx context.Context, service stubs, sent *sent) (sessionStream, error) {
	stream, err := service.Session(ctx, sent.option())
	if err != nil {
		return nil, err
	}
	if head, err := stream.Header(); err != nil || head != nil {
		return stream, err
	}

	if _, err = stream.Recv(); errors.Is(err, io.EOF) {
		return nil, status.Error(codes.Unavailable, "the server closed the session immediately")
	}
	return stream, err
}

// timedOut moves the client to the next endpoint, so that the next session avoids a frozen node.
func (s *Session) timedOut() { s.client.failedAt(s.at, &Error{Code: codes.DeadlineExceeded}) }

// Close stops accepting operations, waits up to the call timeout for pending responses, and closes the
// stream. It returns an error if the stream did not end cleanly.
func (s *Session) Close() error {
	// Start the timer first, because a send to a frozen node holds the mutex until the stream is cancelled.
	timer := time.AfterFunc(s.timeout, func() {
		s.timedOut()
		s.cancel()
	})
	defer timer.Stop()

	s.sending.Lock()
	if !s.halfClosed {
		s.halfClosed = true
		_ = s.stream.CloseSend() // always nil
	}
	s.sending.Unlock()

	<-s.ended
	if errors.Is(s.failure, ErrClosed) {
		return nil
	}
	return s.failure
}

// start sends an operation; blocks while the window is full.
func (s *Session) start(ctx context.Context, kind kind, request *pb.SessionRequest, err error) *operation {
	started := &operation{session: s, kind: kind, done: make(chan struct{})}
	if err != nil {
		return started.finish(nil, err)
	}
	select {
	case s.window <- struct{}{}:
	case <-s.ended:
		return started.finish(nil, s.failure)
	case <-ctx.Done():
		return started.finish(nil, notSent(endOf(ctx)))
	}
	s.sending.Lock()
	defer s.sending.Unlock()
	if s.halfClosed {
		<-s.window
		return started.finish(nil, closed("the session"))
	}
	if err := s.register(request, started); err != nil {
		<-s.window
		return started.finish(nil, err)
	}
	// If Send fails, the stream has ended; receive gets the cause and fails all pending operations.
	_ = s.stream.Send(request)
	return started
}

// register assigns the id that matches an operation to its response.
func (s *Session) register(request *pb.SessionRequest, started *operation) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.failure != nil {
		return s.failure
	}
	s.lastID++
	request.Id = s.lastID
	s.inFlight[request.Id] = started
	return nil
}

// receive dispatches responses until the stream ends. It never blocks on a waiter, so the server is never
// held up by this client.
func (s *Session) receive(ctx context.Context, c *Client) {
	for {
		answer, err := s.stream.Recv()
		if err == nil {
			err = s.hand(answer)
		}
		if err != nil {
			s.end(ctx, c, err)
			return
		}
	}
}

// hand delivers a response to its operation.
func (s *Session) hand(answer *pb.SessionResponse) error {
	s.mutex.Lock()
	started := s.inFlight[answer.GetId()]
	delete(s.inFlight, answer.GetId())
	s.mutex.Unlock()
	if started == nil {
		return status.Errorf(codes.Internal, "the server responded to operation %d, which is not in flight", answer.GetId())
	}
	if refused := answer.GetStatus(); refused != nil {
		started.finish(nil, fromStatus(status.FromProto(refused), started.kind))
	} else {
		started.finish(answer, nil)
	}
	<-s.window
	return nil
}

// end fails all pending operations.
func (s *Session) end(ctx context.Context, c *Client, err error) {
	orderly := errors.Is(err, io.EOF)
	if orderly {
		err = status.Error(codes.Unavailable, "the stream ended before the response arrived")
	} else {
		c.failedAt(s.at, c.failureOf(ctx, err, read))
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for id, started := range s.inFlight {
		started.finish(nil, c.failureOf(ctx, err, started.kind))
		delete(s.inFlight, id)
	}
	s.failure = c.failureOf(ctx, err, read)
	if orderly {
		s.failure = closed("the session")
	}
	s.cancel()
	close(s.ended)
}

func (o *operation) finish(answer *pb.SessionResponse, err error) *operation {
	o.answer, o.err = answer, err
	close(o.done)
	return o
}

// Pending is the future result of a session operation.
type Pending[R any] struct {
	operation *operation
	timeout   time.Duration
	result    func(*pb.SessionResponse, error) (R, error)
}

// Done returns a channel that is closed when the result is available.
func (p *Pending[R]) Done() <-chan struct{} { return p.operation.done }

// Wait blocks until the result is available. If ctx has no deadline, it waits at most [Config.Timeout].
// Giving up leaves a write's outcome unknown, but does not affect the session. Wait may be called again.
func (p *Pending[R]) Wait(ctx context.Context) (R, error) {
	select {
	case <-p.operation.done:
		return p.result(p.operation.answer, p.operation.err)
	default:
	}
	ctx, cancel := deadline(ctx, p.timeout)
	defer cancel()
	select {
	case <-p.operation.done:
		return p.result(p.operation.answer, p.operation.err)
	case <-ctx.Done():
		failure := fromStatus(status.New(codes.Canceled, "no response yet"), p.operation.kind)
		failure.endedBy(endOf(ctx))
		if failure.Code == codes.DeadlineExceeded {
			p.operation.session.timedOut()
		}
		return p.result(nil, failure)
	}
}
