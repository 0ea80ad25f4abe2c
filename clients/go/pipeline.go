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

// pipeline is one stream of a [Session]. It matches responses to operations by their ids.
type pipeline struct {
	client   *Client
	stream   sessionStream
	at       place // the stream's endpoint
	cancel   context.CancelFunc
	timeout  time.Duration
	window   chan struct{} // one token for each operation in flight
	renewals uint64        // the security directory's count just before the stream was opened

	sending sync.Mutex // order of ids on the stream; guards halfClosed
	// Set once no more operations may be sent.
	halfClosed bool

	mutex          sync.Mutex // guards what follows; taken inside of sending, never the other way round
	inFlight       map[uint64]*operation
	lastID         uint64
	failure        error // why the stream ended; set before ended is closed
	lostOperations bool  // the stream ended with operations in flight

	ended chan struct{}
}

type sessionStream = grpc.BidiStreamingClient[pb.SessionRequest, pb.SessionResponse]

// operation is an operation that has been started.
type operation struct {
	pipeline *pipeline
	kind     kind
	done     chan struct{} // closed when answer and err are set
	answer   *pb.SessionResponse
	err      error
}

// openPipeline opens a stream that lives until ctx ends. The opening also gives up when the context opening ends.
func (c *Client) openPipeline(ctx, opening context.Context, window int) (*pipeline, error) {
	renewals := c.security.renewalCount()
	ctx, watchdog := c.watch(ctx)
	detach := context.AfterFunc(opening, watchdog.cancel)
	until := watchdog.deadline
	defer watchdog.stop()

	var stream sessionStream
	var at place
	stalls := c.stallDetector(time.Until(until))
	err := c.retry(ctx, until, read, route{}, func(ctx context.Context, service stubs, sent *sent) error {
		index := slices.IndexFunc(c.endpoints, func(e endpoint) bool { return e.service == service })
		at = place{endpoint: uint32(index), service: service}

		ctx, cancel := context.WithCancel(ctx) // Released with the session's context.
		return stalls.await(cancel, func() (err error) {
			stream, err = openStream(ctx, service, sent)
			return err
		})
	})
	if !detach() {
		err = notSent(endOf(opening))
	}
	if err != nil {
		watchdog.cancel()
		return nil, err
	}
	opened := &pipeline{
		client: c, stream: stream, at: at, cancel: watchdog.cancel, timeout: c.timeout, window: make(chan struct{}, window),
		inFlight: make(map[uint64]*operation), ended: make(chan struct{}), renewals: renewals,
	}
	go opened.receive(ctx, c)
	return opened, nil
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
func (p *pipeline) timedOut() { p.client.failedAt(p.at, &Error{Code: codes.DeadlineExceeded}) }

// drain waits until no operation is in flight. It fails if operations were lost, because later ones could overtake
// them. The caller must keep other operations from starting.
func (p *pipeline) drain(ctx context.Context) error {
	held := 0
	defer func() {
		for range held {
			<-p.window
		}
	}()

	for ; held < cap(p.window); held++ {
		select {
		case p.window <- struct{}{}:
		case <-p.ended:
			if p.lostOperations {
				return p.failure
			}
			return nil
		case <-ctx.Done():
			return notSent(endOf(ctx))
		}
	}
	return nil
}

// isOutdated reports whether the client's certificate was renewed after the stream was opened.
func (p *pipeline) isOutdated() bool { return p.client.security.renewalCount() > p.renewals }

// close half-closes the stream, and waits up to the call timeout for its end.
func (p *pipeline) close() error {
	// Start the timer first, because a send to a frozen node holds the mutex until the stream is cancelled.
	timer := time.AfterFunc(p.timeout, func() {
		p.timedOut()
		p.cancel()
	})
	defer timer.Stop()

	p.sending.Lock()
	if !p.halfClosed {
		p.halfClosed = true
		_ = p.stream.CloseSend() // always nil
	}
	p.sending.Unlock()

	<-p.ended
	// The end of an idle stream with a replaced certificate is not an error.
	if errors.Is(p.failure, ErrClosed) || !p.lostOperations && p.isOutdated() {
		return nil
	}
	return p.failure
}

// start sends an operation; blocks while the window is full.
func (p *pipeline) start(ctx context.Context, kind kind, request *pb.SessionRequest, err error) *operation {
	started := &operation{pipeline: p, kind: kind, done: make(chan struct{})}
	if err != nil {
		return started.finish(nil, err)
	}
	select {
	case p.window <- struct{}{}:
	case <-p.ended:
		return started.finish(nil, p.failure)
	case <-ctx.Done():
		return started.finish(nil, notSent(endOf(ctx)))
	}
	p.sending.Lock()
	defer p.sending.Unlock()
	if p.halfClosed {
		<-p.window
		return started.finish(nil, closed("the session"))
	}
	if err := p.register(request, started); err != nil {
		<-p.window
		return started.finish(nil, err)
	}
	// If Send fails, the stream has ended; receive gets the cause and fails all pending operations.
	_ = p.stream.Send(request)
	return started
}

// register assigns the id that matches an operation to its response.
func (p *pipeline) register(request *pb.SessionRequest, started *operation) error {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.failure != nil {
		return p.failure
	}
	p.lastID++
	request.Id = p.lastID
	p.inFlight[request.Id] = started
	return nil
}

// receive dispatches responses until the stream ends. It never blocks on a waiter, so the server is never
// held up by this client.
func (p *pipeline) receive(ctx context.Context, c *Client) {
	for {
		answer, err := p.stream.Recv()
		if err == nil {
			err = p.hand(answer)
		}
		if err != nil {
			p.end(ctx, c, err)
			return
		}
	}
}

// hand delivers a response to its operation.
func (p *pipeline) hand(answer *pb.SessionResponse) error {
	p.mutex.Lock()
	started := p.inFlight[answer.GetId()]
	delete(p.inFlight, answer.GetId())
	p.mutex.Unlock()
	if started == nil {
		return status.Errorf(codes.Internal, "the server responded to operation %d, which is not in flight", answer.GetId())
	}
	if refused := answer.GetStatus(); refused != nil {
		started.finish(nil, fromStatus(status.FromProto(refused), started.kind))
	} else {
		started.finish(answer, nil)
	}
	<-p.window
	return nil
}

// end fails all pending operations.
func (p *pipeline) end(ctx context.Context, c *Client, err error) {
	orderly := errors.Is(err, io.EOF)
	if orderly {
		err = status.Error(codes.Unavailable, "the stream ended before the response arrived")
	} else {
		c.failedAt(p.at, c.failureOf(ctx, err, read))
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.lostOperations = len(p.inFlight) > 0
	for id, started := range p.inFlight {
		started.finish(nil, c.failureOf(ctx, err, started.kind))
		delete(p.inFlight, id)
	}
	p.failure = c.failureOf(ctx, err, read)
	if orderly {
		p.failure = closed("the session")
	}
	p.cancel()
	close(p.ended)
}

func (o *operation) finish(answer *pb.SessionResponse, err error) *operation {
	o.answer, o.err = answer, err
	close(o.done)
	return o
}
