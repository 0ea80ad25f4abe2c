package kvstore

import (
	"errors"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

type multiplexServer = grpc.BidiStreamingServer[pb.PipelineRequest, pb.PipelineResponse]

// fakeStream is a fake's side of a Multiplex stream, with one call or result at a time.
type fakeStream struct {
	multiplexServer
	received  []*pb.PipelinedCall
	nextIndex uint32
}

// fakeCall is a call that a fakeStream has received.
type fakeCall struct {
	*pb.PipelinedCall
	stream  *fakeStream
	index   uint32
	request proto.Message
}

func (f *fake) Multiplex(stream multiplexServer) error {
	if len(metadata.ValueFromIncomingContext(stream.Context(), orderedKey)) > 0 {
		f.calls.Add(1)
		return f.onSession(&fakeStream{multiplexServer: stream})
	}
	if f.onShared == nil {
		return f.UnimplementedPipelineServiceServer.Multiplex(stream)
	}
	return f.onShared(&fakeStream{multiplexServer: stream})
}

func (s *fakeStream) Recv() (*fakeCall, error) {
	if len(s.received) == 0 {
		message, err := s.multiplexServer.Recv()
		if err != nil {
			return nil, err
		}
		s.received = message.GetCalls()
	}

	call := &fakeCall{PipelinedCall: s.received[0], stream: s, index: s.nextIndex}
	s.received, s.nextIndex = s.received[1:], s.nextIndex+1
	requestType, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName("kvstore.v1." + call.Method + "Request"))
	if err != nil {
		return nil, err
	}
	call.request = requestType.New().Interface()
	return call, proto.Unmarshal(call.Request, call.request)
}

func (s *fakeStream) Send(result *pb.PipelinedResult) error {
	return s.multiplexServer.Send(&pb.PipelineResponse{Results: []*pb.PipelinedResult{result}})
}

func (c *fakeCall) key() string { return c.request.(interface{ GetKey() string }).GetKey() }

func (c *fakeCall) requestID() string {
	return c.request.(interface{ GetRequestId() string }).GetRequestId()
}

// serveCalls sends the response headers immediately, as a node does, and then each call's result, unless that is nil.
func serveCalls(respond func(*fakeCall) *pb.PipelinedResult) func(*fakeStream) error {
	return func(stream *fakeStream) error {
		_ = stream.SendHeader(metadata.Pairs(sequencesKey, "1"))
		for {
			call, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				return nil
			}
			if err != nil {
				return err
			}
			if result := respond(call); result != nil {
				if err := stream.Send(result); err != nil {
					return err
				}
			}
		}
	}
}

// echo returns a successful result. A put's version is its position in the stream, from 1.
func echo(call *fakeCall) *pb.PipelinedResult {
	var response proto.Message
	switch request := call.request.(type) {
	case *pb.GetRequest:
		response = &pb.GetResponse{Key: request.GetKey(), Content: &pb.GetResponse_Value{Value: "1"}}
	case *pb.PutRequest:
		response = &pb.PutResponse{Version: uint64(call.index) + 1}
	case *pb.DeleteRequest:
		response = &pb.DeleteResponse{Deleted: true}
	case *pb.BatchPutRequest:
		response = &pb.BatchPutResponse{Count: uint32(len(request.GetEntries()))}
	case *pb.BatchGetRequest:
		response = &pb.BatchGetResponse{Items: []*pb.Item{item("a")}}
	}

	encoded, _ := proto.Marshal(response)
	return &pb.PipelinedResult{Index: call.index, Outcome: &pb.PipelinedResult_Response{Response: encoded}}
}

func failedResult(call *fakeCall, err error) *pb.PipelinedResult {
	return &pb.PipelinedResult{Index: call.index, Outcome: &pb.PipelinedResult_Status{Status: status.Convert(err).Proto()}}
}

// callLog records the calls on a fake's streams. The key "missing" is not found, "mismatch" fails, and "silent" gets no result.
type callLog struct {
	mutex sync.Mutex
	calls []*fakeCall
}

// loggingFake returns a fake that serves only streams.
func loggingFake() (*fake, *callLog) {
	log := &callLog{}
	return &fake{onShared: serveCalls(log.respond), onSession: serveCalls(log.respond)}, log
}

func (l *callLog) respond(call *fakeCall) *pb.PipelinedResult {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.calls = append(l.calls, call)

	switch call.key() {
	case "missing":
		return failedResult(call, keyNotFound)
	case "mismatch":
		return failedResult(call, mismatch)
	case "silent":
		return nil
	}
	return echo(call)
}

func (l *callLog) all() []*fakeCall {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.calls[:len(l.calls):len(l.calls)]
}

func (l *callLog) last() *fakeCall {
	calls := l.all()
	return calls[len(calls)-1]
}
