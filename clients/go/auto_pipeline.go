package kvstore

import (
	"context"
	"io"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// The response header with which a node offers pipelining.
	pipelineOfferKey = "kvstore-pipeline"
	// A larger request has its own RPC.
	pipelinedBytesMax = 4 << 10
	// The limits of one message.
	messageCallsMax = 128
	messageBytesMax = 64 << 10
	// How long calls stay unary after a node or a proxy has rejected the Pipeline RPC.
	pipelinePause = 10 * time.Second
)

var errNoResult = status.Error(codes.Unavailable, "the pipeline ended without the call's result")

// autoPipeline combines the concurrent small calls to one node into Pipeline RPCs. See "Pipelining" in
// clients/SPECIFICATION.md. A nil autoPipeline sends every call as its own RPC.
type autoPipeline struct {
	client  *Client
	service pb.PipelineServiceClient

	offered   atomic.Bool // the node has offered pipelining, and no RPC was rejected since
	gathering atomic.Bool // the queue has calls

	mutex       sync.Mutex    // guards what follows
	queue       []*queuedCall // while there are any, a goroutine is about to send them
	pausedUntil time.Time
}

// queuedCall is a call that shares a message.
type queuedCall struct {
	call     pb.PipelinedCall
	deadline time.Time
	// Set by the sender when it takes the call, or by the caller when it gives up, whichever comes first.
	claimed atomic.Bool
	reply   chan reply
}

// reply is the outcome of a queued call. The zero value means that the call must be sent as a unary RPC.
type reply struct {
	result *pb.PipelinedResult
	err    error
	unsent bool // err occurred before anything was sent
}

func newAutoPipeline(c *Client, connection *renewingConnection) *autoPipeline {
	if !c.pipelines {
		return nil
	}
	return &autoPipeline{client: c, service: pb.NewPipelineServiceClient(connection)}
}

// isGathering reports whether a call would join a message that is about to be sent.
func (p *autoPipeline) isGathering() bool {
	return p != nil && p.gathering.Load()
}

// pipelinedMethod returns the method of a request that may share a message, or else "".
func pipelinedMethod(request any) string {
	switch request.(type) {
	case *pb.GetRequest:
		return "Get"
	case *pb.PutRequest:
		return "Put"
	case *pb.DeleteRequest:
		return "Delete"
	case *pb.PatchRequest:
		return "Patch"
	case *pb.TouchRequest:
		return "Touch"
	}
	return ""
}

// attemptCall makes one attempt: in a shared message if other calls are in flight, and otherwise with unary, which
// returns the response headers.
func attemptCall[A any](
	ctx context.Context, p *autoPipeline, request any, sent *sent, unary func() (A, metadata.MD, error),
) (A, error) {
	method := pipelinedMethod(request)
	if p == nil || method == "" {
		answer, _, err := unary()
		return answer, err
	}

	isAlone := p.client.smallCalls.Add(1) == 1
	defer p.client.smallCalls.Add(-1)
	if !isAlone && p.offered.Load() {
		reply := p.share(ctx, method, request.(proto.Message))
		if reply.err != nil || reply.result != nil && !reply.result.GetDeclined() {
			sent.asked = reply.unsent // and no peer was recorded
			return decodeReply[A](reply)
		}
	}

	answer, head, err := unary()
	if !p.offered.Load() && len(head[pipelineOfferKey]) > 0 {
		p.mutex.Lock()
		p.offered.Store(!time.Now().Before(p.pausedUntil))
		p.mutex.Unlock()
	}
	return answer, err
}

func decodeReply[A any](reply reply) (answer A, err error) {
	switch outcome := reply.result.GetOutcome().(type) {
	case *pb.PipelinedResult_Response:
		message := any(answer).(proto.Message).ProtoReflect().New().Interface()
		if err := proto.Unmarshal(outcome.Response, message); err != nil {
			return answer, status.Errorf(codes.Internal, "malformed response: %v", err)
		}
		return message.(A), nil
	case *pb.PipelinedResult_Status:
		err = status.ErrorProto(outcome.Status)
	default:
		err = reply.err
	}

	if err == nil {
		err = errNoResult
	}
	return answer, err
}

// share queues a call and waits for its reply. A large call, or one with its own metadata, is not queued.
func (p *autoPipeline) share(ctx context.Context, method string, request proto.Message) reply {
	if _, hasMetadata := metadata.FromOutgoingContext(ctx); hasMetadata || proto.Size(request) > pipelinedBytesMax {
		return reply{}
	}
	encoded, err := proto.MarshalOptions{UseCachedSize: true}.Marshal(request)
	if err != nil {
		return reply{}
	}

	queued := &queuedCall{reply: make(chan reply, 1)}
	queued.call.Method, queued.call.Request = method, encoded
	queued.deadline, _ = ctx.Deadline()

	p.mutex.Lock()
	p.queue = append(p.queue, queued)
	isFirst := !p.gathering.Swap(true)
	p.mutex.Unlock()
	if isFirst {
		go p.flush()
	}

	select {
	case reply := <-queued.reply:
		return reply
	case <-ctx.Done():
		return reply{err: status.FromContextError(ctx.Err()).Err(), unsent: !queued.claimed.Swap(true)}
	}
}

// flush sends the queued calls, after the goroutines that are already runnable have added theirs.
func (p *autoPipeline) flush() {
	calls := p.gather()

	var message []*queuedCall
	bytes := 0
	for _, queued := range calls {
		if queued.claimed.Swap(true) {
			continue
		}
		if len(message) == messageCallsMax || bytes+len(queued.call.Request) > messageBytesMax {
			go p.send(message)
			message, bytes = nil, 0
		}
		message = append(message, queued)
		bytes += len(queued.call.Request)
	}
	p.send(message)
}

// gather yields the processor for as long as that adds calls to the queue, and then takes the queue.
func (p *autoPipeline) gather() []*queuedCall {
	for seen := 1; ; {
		runtime.Gosched()

		p.mutex.Lock()
		calls := p.queue
		isComplete := len(calls) == seen || len(calls) >= messageCallsMax
		if isComplete {
			p.queue = make([]*queuedCall, 0, len(calls))
			p.gathering.Store(false)
		}
		p.mutex.Unlock()

		if isComplete {
			return calls
		}
		seen = len(calls)
	}
}

// send sends one message, and replies to each of its calls.
func (p *autoPipeline) send(calls []*queuedCall) {
	var rest reply
	if len(calls) > 1 {
		rest = p.exchange(calls)
	}

	for _, queued := range calls {
		if queued != nil {
			queued.reply <- rest
		}
	}
}

// exchange runs the RPC, and replaces each call that has received its result with nil. It returns the reply for the
// other calls.
func (p *autoPipeline) exchange(calls []*queuedCall) reply {
	now := time.Now()
	deadline := now
	request := &pb.PipelineRequest{Calls: make([]*pb.PipelinedCall, len(calls))}
	for i, queued := range calls {
		queued.call.TimeoutMs = uint32(min(max(queued.deadline.Sub(now).Milliseconds(), 1), math.MaxUint32))
		request.Calls[i] = &queued.call
		if queued.deadline.After(deadline) {
			deadline = queued.deadline
		}
	}

	// Closing the client closes the connection, which ends the stream.
	ctx, cancel := context.WithDeadline(p.client.router.outgoing(context.Background()), deadline)
	defer cancel()

	var sent sent
	stream, err := p.service.Pipeline(ctx, request, sent.option())
	if err != nil {
		return reply{err: err, unsent: sent.nothing()}
	}
	return p.receive(stream, calls)
}

func (p *autoPipeline) receive(stream grpc.ServerStreamingClient[pb.PipelineResponse], calls []*queuedCall) reply {
	for isFirst := true; ; isFirst = false {
		response, err := stream.Recv()
		switch {
		case err == io.EOF:
			return reply{err: errNoResult}
		case err != nil && isFirst:
			return p.failed(err)
		case err != nil:
			return reply{err: status.Error(codes.Unavailable, status.Convert(err).Message())}
		}

		for _, result := range response.GetResults() {
			if index := int(result.GetIndex()); index >= 0 && index < len(calls) && calls[index] != nil {
				calls[index].reply <- reply{result: result}
				calls[index] = nil
			}
		}
		if isFirst {
			head, _ := stream.Header()
			p.client.router.heard(head)
		}
	}
}

// failed returns the reply for the calls of an RPC that has failed before its first result.
func (p *autoPipeline) failed(err error) reply {
	if mayBeTransport(status.Code(err)) {
		return reply{err: err}
	}

	// The RPC was rejected, so no call has started.
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.offered.Store(false)
	p.pausedUntil = time.Now().Add(pipelinePause)
	return reply{}
}
