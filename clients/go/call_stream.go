package kvstore

import (
	"context"
	"io"
	"maps"
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// The limits of one message. A larger call, which only a session sends, has a message of its own.
const (
	messageCallsMax = 128
	messageBytesMax = 64 << 10
)

var errNoResult = status.Error(codes.Unavailable, "the stream ended before the response arrived")

type multiplexRPC = grpc.BidiStreamingClient[pb.PipelineRequest, pb.PipelineResponse]

// callStream batches calls into the messages of one Multiplex RPC, and matches the results to them. Its owner, a
// multiplexer or a session, opens the RPC and runs send and receive in two goroutines.
//
// Callers never block in the transport: a call stays in the queue until flow control admits the previous message.
type callStream struct {
	cancel context.CancelFunc // cancels the RPC
	wake   chan struct{}      // wakes the idle sender
	// A message is about to be sent. It is false while flow control blocks the sender.
	isGathering atomic.Bool

	mutex        sync.Mutex // guards what follows
	queue        []*streamCall
	inFlight     map[uint32]*streamCall // by index
	nextIndex    uint32
	isSenderIdle bool
	isClosed     bool // no more calls may be added
}

// encodedCall is the content of a call. It is immutable, so all attempts share it.
type encodedCall struct {
	method  string
	request []byte
	trace   TraceContext
}

// streamCall is one attempt on a callStream.
type streamCall struct {
	encodedCall
	deadline time.Time // zero for the node's default
	listener resultListener

	// Guarded by the stream's mutex.
	index  uint32
	isSent bool
}

// resultListener receives a call's result on the stream's receiving goroutine, so it must not block.
type resultListener interface {
	onResult(*pb.PipelinedResult)
}

func newCallStream(cancel context.CancelFunc) *callStream {
	return &callStream{cancel: cancel, wake: make(chan struct{}, 1), inFlight: make(map[uint32]*streamCall)}
}

// add queues a call. It returns false if the stream is closed.
func (s *callStream) add(call *streamCall) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.isClosed {
		return false
	}

	s.queue = append(s.queue, call)
	if s.isSenderIdle {
		s.isGathering.Store(true)
		s.wakeSender()
	}
	return true
}

// remove forgets a call whose caller has given up, and reports whether the call was sent.
func (s *callStream) remove(call *streamCall) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if call.isSent {
		delete(s.inFlight, call.index)
	} else if position := slices.Index(s.queue, call); position >= 0 {
		s.queue = slices.Delete(s.queue, position, position+1)
	}
	return call.isSent
}

// waiting returns the calls without a result.
func (s *callStream) waiting() []*streamCall {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return append(slices.Collect(maps.Values(s.inFlight)), s.queue...)
}

// takeQueue removes and returns the calls that have not been sent.
func (s *callStream) takeQueue() []*streamCall {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	queue := s.queue
	s.queue = nil
	return queue
}

// halfClose rejects further calls, and ends the request stream after the queued calls.
func (s *callStream) halfClose() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.isClosed = true
	s.wakeSender()
}

// end releases the RPC after receive has returned. It removes and returns the calls without a result.
func (s *callStream) end() (sent, unsent []*streamCall) {
	s.cancel()

	s.mutex.Lock()
	defer s.mutex.Unlock()
	sent, unsent = slices.Collect(maps.Values(s.inFlight)), s.queue
	s.inFlight, s.queue, s.isClosed = nil, nil, true
	s.wakeSender()
	return sent, unsent
}

// wakeSender requires the mutex.
func (s *callStream) wakeSender() {
	if s.isSenderIdle {
		s.isSenderIdle = false
		s.wake <- struct{}{}
	}
}

// send sends the queued calls until the stream is closed.
func (s *callStream) send(rpc multiplexRPC) {
	for {
		queued := s.awaitCalls()
		if queued == 0 {
			_ = rpc.CloseSend() // always nil
			return
		}

		s.gather(queued)
		message := s.takeMessage()
		if len(message.Calls) == 0 {
			continue
		}
		if err := rpc.Send(message); err != nil {
			// After io.EOF, receive gets the stream's status.
			if err != io.EOF {
				s.cancel()
			}
			return
		}
	}
}

// awaitCalls returns the length of the queue, which is 0 only if the stream is closed.
func (s *callStream) awaitCalls() int {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for len(s.queue) == 0 && !s.isClosed {
		s.isSenderIdle = true
		s.isGathering.Store(false)
		s.mutex.Unlock()
		<-s.wake
		s.mutex.Lock()
	}
	return len(s.queue)
}

// gather yields the processor for as long as that lets runnable callers add their calls.
func (s *callStream) gather(queued int) {
	for seen := 0; seen < queued && queued < messageCallsMax; {
		seen = queued
		runtime.Gosched()

		s.mutex.Lock()
		queued = len(s.queue)
		s.mutex.Unlock()
	}
}

// takeMessage moves the calls of the next message from the queue to inFlight.
func (s *callStream) takeMessage() *pb.PipelineRequest {
	now := time.Now()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.isGathering.Store(false)

	entries := make([]pb.PipelinedCall, s.messageLength())
	message := &pb.PipelineRequest{Calls: make([]*pb.PipelinedCall, len(entries))}
	for i, call := range s.queue[:len(entries)] {
		entry := &entries[i]
		entry.Method, entry.Request, entry.TimeoutMs = call.method, call.request, timeoutMs(call.deadline, now)
		entry.Traceparent, entry.Tracestate = call.trace.Parent, call.trace.State
		message.Calls[i] = entry

		call.index, call.isSent = s.nextIndex, true
		s.inFlight[call.index] = call
		s.nextIndex++
	}
	s.queue = slices.Delete(s.queue, 0, len(entries))
	return message
}

// messageLength returns how many of the queued calls fit into a message. It requires the mutex.
func (s *callStream) messageLength() int {
	bytes := 0
	for i, call := range s.queue {
		bytes += len(call.request) + len(call.trace.Parent) + len(call.trace.State)
		if i == messageCallsMax || i > 0 && bytes > messageBytesMax {
			return i
		}
	}
	return len(s.queue)
}

// timeoutMs rounds up, so that the node does not give up before the caller.
func timeoutMs(deadline, now time.Time) uint32 {
	if deadline.IsZero() {
		return 0
	}
	return uint32(min(max((deadline.Sub(now)-1).Milliseconds()+1, 1), math.MaxUint32))
}

// receive delivers results until the RPC ends, and returns its error, which is io.EOF after an orderly end.
func (s *callStream) receive(rpc multiplexRPC, router *router) (hadResults bool, err error) {
	var calls []*streamCall
	for {
		response, err := rpc.Recv()
		if err != nil {
			return hadResults, err
		}
		router.observeEpoch(response.GetEpoch())

		if calls, err = s.takeCalls(response.GetResults(), calls[:0]); err != nil {
			return true, err
		}
		for i, call := range calls {
			hadResults = true
			if call != nil {
				call.listener.onResult(response.Results[i])
			}
		}
		clear(calls)
	}
}

// takeCalls removes the call of each result from inFlight, and appends it to calls. An abandoned call is nil.
func (s *callStream) takeCalls(results []*pb.PipelinedResult, calls []*streamCall) ([]*streamCall, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, result := range results {
		// Indexes wrap around, so only their difference has an order.
		if int32(result.GetIndex()-s.nextIndex) >= 0 {
			return nil, status.Errorf(codes.Internal, "the node responded to call %d, which was not sent", result.GetIndex())
		}
	}

	for _, result := range results {
		calls = append(calls, s.inFlight[result.GetIndex()])
		delete(s.inFlight, result.GetIndex())
	}
	return calls, nil
}

// decodeResult returns the response or the gRPC error of a result.
func decodeResult[A any](result *pb.PipelinedResult) (*A, error) {
	switch outcome := result.GetOutcome().(type) {
	case *pb.PipelinedResult_Response:
		response := new(A)
		if err := proto.Unmarshal(outcome.Response, any(response).(proto.Message)); err != nil {
			return nil, status.Errorf(codes.Internal, "malformed response: %v", err)
		}
		return response, nil
	case *pb.PipelinedResult_Status:
		if err := status.ErrorProto(outcome.Status); err != nil {
			return nil, err
		}
	}
	return nil, status.Error(codes.Internal, "the result has neither a response nor an error")
}
