package kvstore

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// A larger request has its own RPC.
	sharedRequestBytesMax = 16 << 10
	// How long calls wait for the response headers of the first stream to a node.
	headersWait = time.Second
	// How long calls stay unary after a node or a proxy has rejected the stream.
	rejectionPause = 10 * time.Second
	// A stream is half-closed after this time without calls, or at this age.
	sharedStreamIdleMax = time.Second
	sharedStreamAgeMax  = 10 * time.Second
	// How often a stream checks these limits, and wakes its callers; see sharedCall.awaitTick.
	tickInterval = 100 * time.Millisecond
)

// streamSupport is a client's knowledge of whether streams reach a node.
type streamSupport int

const (
	supportUnknown   streamSupport = iota // Calls wait for the response headers.
	supportDoubtful                       // The headers are overdue, so calls are unary. A proxy may buffer requests.
	supportConfirmed                      // Calls are sent immediately.
)

// multiplexer sends the small calls to one node on a shared stream, which it opens on demand and replaces regularly. See
// "Pipelining" in clients/SPECIFICATION.md. A nil multiplexer leaves every call to its own RPC.
type multiplexer struct {
	client     *Client
	connection *renewingConnection
	current    atomic.Pointer[sharedStream] // accepts calls; changes only under the mutex

	mutex       sync.Mutex // guards what follows
	support     streamSupport
	pausedUntil time.Time
}

// sharedStream is a multiplexer's callStream.
type sharedStream struct {
	*callStream
	opened time.Time
	// The stream is replaced when one of these changes.
	credentialVersion, connectionVersion uint64

	// Guarded by the multiplexer's mutex.
	lastCall      time.Time
	awaitsHeaders bool // nothing is sent yet
}

func newMultiplexer(c *Client, connection *renewingConnection) *multiplexer {
	if !c.pipelines {
		return nil
	}
	return &multiplexer{client: c, connection: connection}
}

// encodeShared encodes a call that may use the shared stream. For any other call, it returns the zero value.
func encodeShared(ctx context.Context, request proto.Message, trace TraceContext) encodedCall {
	method := methodOf(request)
	switch method {
	case "Get", "Put", "Delete", "Patch", "Touch":
	default:
		return encodedCall{}
	}

	headers, _ := metadata.FromOutgoingContext(ctx)
	if hasOtherThanTraceHeaders(headers) || proto.Size(request) > sharedRequestBytesMax {
		return encodedCall{}
	}
	encoded, err := proto.MarshalOptions{UseCachedSize: true}.Marshal(request)
	if err != nil {
		return encodedCall{}
	}
	return encodedCall{method, encoded, trace.orFrom(headers)}
}

// isGathering reports whether a call would join a message that is about to be sent.
func (m *multiplexer) isGathering() bool {
	if m == nil {
		return false
	}
	stream := m.current.Load()
	return stream != nil && stream.isGathering.Load()
}

// start queues an attempt. It returns nil if the attempt must be unary.
func (m *multiplexer) start(encoded encodedCall, now, deadline time.Time) *sharedCall {
	if m == nil || encoded.method == "" {
		return nil
	}
	call := &sharedCall{wake: make(chan struct{}, 1)}
	call.encodedCall, call.deadline, call.listener = encoded, deadline, call
	credentialVersion, connectionVersion := m.client.security.credentialVersion(), m.connection.replacements.Load()

	m.mutex.Lock()
	defer m.mutex.Unlock()
	if now.Before(m.pausedUntil) {
		return nil
	}

	stream := m.current.Load()
	if stream == nil || stream.credentialVersion < credentialVersion || stream.connectionVersion < connectionVersion {
		m.retire(stream)
		stream = m.open(credentialVersion, connectionVersion)
	}
	stream.lastCall, call.stream = now, stream.callStream
	if m.support == supportDoubtful || !stream.add(&call.streamCall) {
		return nil
	}
	return call
}

// open requires the mutex.
func (m *multiplexer) open(credentialVersion, connectionVersion uint64) *sharedStream {
	// Closing the client closes the connection, which ends the stream.
	ctx, cancel := context.WithCancel(context.Background())
	stream := &sharedStream{
		callStream: newCallStream(cancel), opened: time.Now(), credentialVersion: credentialVersion, connectionVersion: connectionVersion,
	}
	stream.awaitsHeaders = m.support != supportConfirmed
	m.current.Store(stream)

	go m.run(ctx, stream, !stream.awaitsHeaders)
	go m.supervise(ctx, stream)
	return stream
}

// retire half-closes a stream, unless it is retired already. It requires the mutex.
func (m *multiplexer) retire(stream *sharedStream) {
	if stream != nil && m.current.CompareAndSwap(stream, nil) {
		stream.halfClose()
	}
}

// run performs the stream's RPC.
func (m *multiplexer) run(ctx context.Context, stream *sharedStream, sendsBeforeHeaders bool) {
	rpc, err := pb.NewPipelineServiceClient(m.connection).Multiplex(ctx)
	if err != nil {
		m.end(stream, false, err)
		return
	}

	if sendsBeforeHeaders {
		go stream.send(rpc)
	}
	// The headers are nil if the RPC has ended without them.
	if headers, _ := rpc.Header(); headers != nil {
		m.client.slots.observeHeaders(headers)
		m.mutex.Lock()
		m.support, stream.awaitsHeaders = supportConfirmed, false
		m.mutex.Unlock()

		if !sendsBeforeHeaders {
			go stream.send(rpc)
		}
	}

	hadResults, err := stream.receive(rpc, m.client.router)
	m.end(stream, hadResults, err)
}

// end finishes the calls that a stream has left without a result. Those that were not started are repeated as unary RPCs.
func (m *multiplexer) end(stream *sharedStream, hadResults bool, err error) {
	if err == io.EOF {
		err = errNoResult
	}
	failure := fromStatus(status.Convert(err), read)
	// An intermediary can reject only the whole RPC, which it has not done if there were results.
	isRejected := failure.Reason != "" || !hadResults && !mayBeTransport(failure.Code)

	m.mutex.Lock()
	m.retire(stream)
	if isRejected && !hadResults {
		m.support, m.pausedUntil = supportUnknown, time.Now().Add(rejectionPause)
	}
	m.mutex.Unlock()

	sent, unsent := stream.end()
	finishAll(unsent, sharedReply{})
	if isRejected {
		finishAll(sent, sharedReply{})
	} else {
		finishAll(sent, sharedReply{err: status.Error(codes.Unavailable, failure.Message)})
	}
}

// supervise enforces the stream's time limits until the stream ends.
func (m *multiplexer) supervise(ctx context.Context, stream *sharedStream) {
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}

		// A stream that this tick retires has until the next tick for an orderly end.
		wasRetired := m.current.Load() != stream
		m.checkLimits(stream)

		waiting := stream.waiting()
		if wasRetired && len(waiting) == 0 {
			stream.cancel()
		}
		for _, call := range waiting {
			call.listener.(*sharedCall).signal()
		}
	}
}

func (m *multiplexer) checkLimits(stream *sharedStream) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	age := time.Since(stream.opened)
	if stream.awaitsHeaders && age >= headersWait {
		if stream == m.current.Load() {
			m.support = supportDoubtful
		}
		finishAll(stream.takeQueue(), sharedReply{})
	}
	if age >= sharedStreamAgeMax || time.Since(stream.lastCall) >= sharedStreamIdleMax {
		m.retire(stream)
	}
}

// sharedCall is an attempt on a sharedStream, for which the caller waits.
type sharedCall struct {
	streamCall
	stream *callStream
	wake   chan struct{} // signaled by the reply, and by each tick before it
	isDone atomic.Bool   // reply is set
	reply  sharedReply
}

// sharedReply is the outcome of a sharedCall. The zero value means that the call must be repeated as a unary RPC.
type sharedReply struct {
	result   *pb.PipelinedResult
	err      error
	isUnsent bool // err occurred before the call was sent
}

func (r sharedReply) needsUnary() bool {
	return r.err == nil && (r.result == nil || r.result.GetDeclined())
}

func finishAll(calls []*streamCall, reply sharedReply) {
	for _, call := range calls {
		call.listener.(*sharedCall).finish(reply)
	}
}

func (c *sharedCall) onResult(result *pb.PipelinedResult) { c.finish(sharedReply{result: result}) }

func (c *sharedCall) finish(reply sharedReply) {
	c.reply = reply
	c.isDone.Store(true)
	c.signal()
}

func (c *sharedCall) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// awaitTick waits for the reply, the stream's next tick or the end of ctx, and reports whether the reply has arrived.
// Almost all replies arrive before the next tick, so their calls need no timers for the deadline and for hedging.
func (c *sharedCall) awaitTick(ctx context.Context) bool {
	if done := ctx.Done(); done == nil {
		<-c.wake
	} else {
		select {
		case <-c.wake:
		case <-done:
		}
	}
	return c.isDone.Load()
}

// await returns the reply. If ctx ends first, it removes the call from the stream, which frees the request.
func (c *sharedCall) await(ctx context.Context) sharedReply {
	for !c.isDone.Load() {
		if err := ctx.Err(); err != nil {
			return sharedReply{err: status.FromContextError(err).Err(), isUnsent: !c.stream.remove(&c.streamCall)}
		}
		c.awaitTick(ctx)
	}
	return c.reply
}
