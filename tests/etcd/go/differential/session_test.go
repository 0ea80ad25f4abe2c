// Package differential sends the same requests to etcd and to kvstore, and compares responses, errors and events.
package differential

import (
	"context"
	"io"
	"math"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

const (
	requestTimeout = 20 * time.Second
	// A run continues after a difference, and prints this many distinct ones.
	maxDifferences = 20
)

// reported holds the kinds of differences that were printed. The tests run one at a time.
var reported = map[string]bool{}

type connection = grpc.ClientConnInterface

// A session holds one connection to a new etcd and one to a new kvstore.
type session struct {
	t *testing.T
	// Index 0 is etcd, and index 1 is kvstore.
	connections [2]connection
	overGateway bool
	// compacted is the revision of etcd's last compaction.
	compacted   int64
	differences int
	comparisons int
}

// overBothTransports runs a test once over gRPC and once over the gateway.
func overBothTransports(t *testing.T, options cluster.Options, test func(*session)) {
	t.Run("grpc", func(t *testing.T) { test(newSession(t, options, false)) })
	t.Run("gateway", func(t *testing.T) { test(newSession(t, options, true)) })
}

func newSession(t *testing.T, options cluster.Options, overGateway bool) *session {
	if len(reported) >= maxDifferences {
		t.Fatalf("not run, because %d differences were already reported", len(reported))
	}

	s := &session{t: t, overGateway: overGateway}
	for i, system := range []cluster.System{cluster.Etcd, cluster.Subject()} {
		address := cluster.Start(t, system, options)[0].Address
		if overGateway {
			s.connections[i] = gateway{address}
			continue
		}

		channel, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { channel.Close() })
		s.connections[i] = channel
	}
	return s
}

// compare reports a difference between etcd's outcome and kvstore's, and returns whether they are equal.
func (s *session) compare(what string, request proto.Message, outcomes [2]outcome) bool {
	s.comparisons++
	kind := difference(outcomes[0], outcomes[1])
	if kind == "" {
		return true
	}

	s.differences++
	s.t.Fail()
	if key := what + kind; !reported[key] && len(reported) < maxDifferences {
		reported[key] = true
		s.t.Errorf("%s differs in comparison %d (compacted revision %d): %s\nrequest: %s\netcd:    %s\nkvstore: %s",
			what, s.comparisons, s.compacted, kind, describe(request), outcomes[0], outcomes[1])
	}
	return false
}

// onBoth runs an exchange with each server.
func (s *session) onBoth(exchange func(context.Context, connection) (proto.Message, error)) (outcomes [2]outcome) {
	for i, connection := range s.connections {
		ctx, cancel := context.WithTimeout(s.t.Context(), requestTimeout)
		response, err := exchange(ctx, connection)
		timedOut := ctx.Err() != nil
		cancel()

		if timedOut {
			s.t.Fatalf("%s did not respond with a %T within %v", serverNames[i], response, requestTimeout)
		}
		outcomes[i] = outcome{response, err}
	}
	return outcomes
}

var serverNames = [2]string{"etcd", "kvstore"}

type responsePointer[T any] interface {
	*T
	proto.Message
}

// send returns both outcomes of a unary call, without comparing them.
func send[T any, P responsePointer[T]](s *session, method string, request proto.Message) [2]outcome {
	return s.onBoth(func(ctx context.Context, connection connection) (proto.Message, error) {
		response := P(new(T))
		return response, connection.Invoke(ctx, method, request, response)
	})
}

// call compares the outcomes of a unary call. It returns etcd's response, or nil after an error.
func call[T any, P responsePointer[T]](s *session, method string, request proto.Message) P {
	outcomes := send[T, P](s, method, request)
	s.compare(method, request, outcomes)
	if outcomes[0].err != nil {
		return nil
	}
	return outcomes[0].response.(P)
}

func (s *session) get(request *pb.RangeRequest) *pb.RangeResponse {
	return call[pb.RangeResponse](s, pb.KV_Range_FullMethodName, request)
}

func (s *session) put(request *pb.PutRequest) *pb.PutResponse {
	return call[pb.PutResponse](s, pb.KV_Put_FullMethodName, request)
}

func (s *session) delete(request *pb.DeleteRangeRequest) *pb.DeleteRangeResponse {
	return call[pb.DeleteRangeResponse](s, pb.KV_DeleteRange_FullMethodName, request)
}

func (s *session) txn(request *pb.TxnRequest) {
	call[pb.TxnResponse](s, pb.KV_Txn_FullMethodName, request)
}

func (s *session) compact(request *pb.CompactionRequest) {
	if call[pb.CompactionResponse](s, pb.KV_Compact_FullMethodName, request) != nil {
		s.compacted = request.Revision
	}
}

func (s *session) grant(id, ttl int64) *pb.LeaseGrantResponse {
	return call[pb.LeaseGrantResponse](s, pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
}

func (s *session) revoke(id int64) {
	call[pb.LeaseRevokeResponse](s, pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeRequest{ID: id})
}

func (s *session) timeToLive(id int64, keys bool) {
	call[pb.LeaseTimeToLiveResponse](s, pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: id, Keys: keys})
}

func (s *session) keepAlive(id int64) {
	request := &pb.LeaseKeepAliveRequest{ID: id}
	s.compare("LeaseKeepAlive", request, s.onBoth(func(ctx context.Context, connection connection) (proto.Message, error) {
		stream, err := pb.NewLeaseClient(connection).LeaseKeepAlive(ctx)
		if err == nil {
			err = stream.Send(request)
		}
		if err != nil {
			return nil, err
		}
		return stream.Recv()
	}))
}

// getStream compares the merged chunks of a RangeStream, whose boundaries are the server's choice.
func (s *session) getStream(request *pb.RangeRequest) {
	if s.overGateway {
		return // The method has no path.
	}

	s.compare("RangeStream", request, s.onBoth(func(ctx context.Context, connection connection) (proto.Message, error) {
		merged := &pb.RangeResponse{}
		stream, err := pb.NewKVClient(connection).RangeStream(ctx, request)
		for err == nil {
			var chunk *pb.RangeStreamResponse
			if chunk, err = stream.Recv(); err == nil {
				proto.Merge(merged, chunk.RangeResponse)
			}
		}
		if err == io.EOF {
			err = nil
		}
		return merged, err
	}))
}

// revision returns etcd's current revision.
func (s *session) revision() int64 {
	response, err := pb.NewKVClient(s.connections[0]).Range(s.t.Context(), &pb.RangeRequest{Key: everything, CountOnly: true})
	if err != nil {
		s.t.Fatal(err)
	}
	return response.Header.Revision
}

// everything selects all keys when it is both the key and the range end.
var everything = []byte{0}

// requireSameState ends the test if the keys or leases differ, because all later differences would be consequences.
func (s *session) requireSameState() {
	before := s.differences
	s.get(&pb.RangeRequest{Key: everything, RangeEnd: everything})
	call[pb.LeaseLeasesResponse](s, pb.Lease_LeaseLeases_FullMethodName, &pb.LeaseLeasesRequest{})
	if s.differences > before {
		s.t.Fatalf("the states diverged before comparison %d", s.comparisons)
	}
}
