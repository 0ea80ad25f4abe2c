package kvstore

import (
	"context"
	"errors"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// method describes an operation that both a client and a session offer. Q is the request type, *A the response type and R
// the result type.
type method[Q proto.Message, A, R any] struct {
	kind   kind
	unary  unaryStub[Q, A]
	result func(*A, error) (R, error)
}

// call is like invoke, but the hook sees the error of the result, so that a missing key is none. A non-nil err, from
// building the request, is returned instead.
func (m *method[Q, A, R]) call(ctx context.Context, c *Client, request Q, err error) (R, error) {
	if err != nil {
		return m.result(nil, err)
	}

	trace, end := c.beginCall(ctx, request)
	result, err := m.result(invocation[Q, A]{client: c, kind: m.kind, request: request, stub: m.unary, trace: trace}.run(ctx))
	end(err)
	return result, err
}

// start sends an operation in a session. A non-nil err, from building the request, fails the operation instead.
func (m *method[Q, A, R]) start(ctx context.Context, s *Session, request Q, err error) *Pending[R] {
	pending := &Pending[R]{kind: m.kind, done: make(chan struct{})}
	if err != nil {
		pending.result, pending.err = m.result(nil, err)
		close(pending.done)
		return pending
	}

	trace, end := s.client.beginCall(ctx, request)
	slot := s.client.slots.assignID(request)
	started := &operation{kind: m.kind, finish: func(result *pb.PipelinedResult, err error) {
		var response *A
		if err == nil {
			if response, err = decodeResult[A](result); err != nil {
				err = fromStatus(status.Convert(err), m.kind)
			}
		}
		s.client.slots.release(slot, err)

		pending.result, pending.err = m.result(response, err)
		end(pending.err)
		close(pending.done)
	}}

	if err := s.start(ctx, started, request, trace); err != nil {
		started.finish(nil, err)
	}
	pending.stream = started.stream
	return pending
}

var (
	getMethod = method[*pb.GetRequest, pb.GetResponse, *Entry]{
		kind:  read,
		unary: stubs.Get,
		result: func(answer *pb.GetResponse, err error) (*Entry, error) {
			if failure, ok := errors.AsType[*Error](err); ok && failure.Reason == reasonKeyNotFound {
				return nil, nil
			}
			if err != nil {
				return nil, err
			}
			return entryOf(answer), nil
		},
	}
	putMethod = method[*pb.PutRequest, pb.PutResponse, uint64]{
		kind:   write,
		unary:  stubs.Put,
		result: func(answer *pb.PutResponse, err error) (uint64, error) { return answer.GetVersion(), err },
	}
	deleteMethod = method[*pb.DeleteRequest, pb.DeleteResponse, bool]{
		kind:   write,
		unary:  stubs.Delete,
		result: func(answer *pb.DeleteResponse, err error) (bool, error) { return answer.GetDeleted(), err },
	}
	batchPutMethod = method[*pb.BatchPutRequest, pb.BatchPutResponse, int]{
		kind:   write,
		unary:  stubs.BatchPut,
		result: func(answer *pb.BatchPutResponse, err error) (int, error) { return int(answer.GetCount()), err },
	}
	batchGetMethod = method[*pb.BatchGetRequest, pb.BatchGetResponse, []*Entry]{
		kind:  read,
		unary: stubs.BatchGet,
		result: func(answer *pb.BatchGetResponse, err error) ([]*Entry, error) {
			if err != nil {
				return nil, err
			}
			return entriesOf(answer.GetItems()), nil
		},
	}
)
