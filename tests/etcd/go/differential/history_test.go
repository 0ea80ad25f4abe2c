package differential

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

// These tests cover large revisions and long histories. All their keys are in this range.
var historyStart, historyEnd = []byte("h/"), []byte("h0")

func historySize(short, full int) int {
	if testing.Short() {
		return short
	}
	return full
}

// historyKey scatters consecutive numbers over the range.
func historyKey(number int) []byte {
	return fmt.Appendf(nil, "h/%08x", uint32(number)*2654435761)
}

// putNumbered sends count puts in transactions.
func (s *session) putNumbered(count int, put func(number int) *pb.PutRequest) {
	var operations []*pb.RequestOp
	for number := range count {
		operations = append(operations, putOp(put(number)))
	}
	for chunk := range slices.Chunk(operations, 125) {
		s.txn(&pb.TxnRequest{Success: chunk})
	}
}

// logDurations logs each server's fastest of five calls. It asserts nothing, because speed depends on the machine.
func logDurations[T any](s *session, what, method string, request any) {
	if testing.Short() {
		return
	}

	for i, connection := range s.connections {
		fastest := requestTimeout
		for range 5 {
			start := time.Now()
			if err := connection.Invoke(s.t.Context(), method, request, new(T)); err != nil {
				s.t.Fatalf("%s: %v", serverNames[i], err)
			}
			fastest = min(fastest, time.Since(start))
		}
		s.t.Logf("%s takes %v in %s", what, fastest, serverNames[i])
	}
}

func TestHistoryOfLargeDeletes(t *testing.T) {
	cases := []struct {
		name                                string
		keys, keyPadding, valueSize, writes int
	}{
		{"large values", 7_000, 0, 4_096, 1},
		{"many writes", historySize(200, 20_000), 0, 8, 30},
		// The sizes of `etcdctl check perf --load m`.
		{"long keys", historySize(200, 61_000), 276, 1_024, 1},
		{"many keys", historySize(200, 100_000), 0, 8, 1},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			s := newSession(t, cluster.Options{}, false)
			s.putNumbered(c.keys*c.writes, func(number int) *pb.PutRequest {
				key := append(historyKey(number%c.keys), bytes.Repeat([]byte("k"), c.keyPadding)...)
				return &pb.PutRequest{Key: key, Value: fmt.Appendf(nil, "v%*d", c.valueSize-1, number)}
			})

			live := s.openWatchStream()
			defer live.close()
			live.create(&pb.WatchCreateRequest{Key: historyStart, RangeEnd: historyEnd, PrevKv: true})
			live.create(&pb.WatchCreateRequest{Key: historyStart, RangeEnd: historyEnd})

			request := &pb.DeleteRangeRequest{Key: historyStart, RangeEnd: historyEnd}
			outcomes := send[pb.DeleteRangeResponse](s, pb.KV_DeleteRange_FullMethodName, request)
			if !s.compare("large delete", request, outcomes) || outcomes[0].err != nil {
				t.Fatalf("the delete failed\netcd:    %s\nkvstore: %s", outcomes[0], outcomes[1])
			}
			s.requireSameState()

			revision := s.revision()
			for _, watch := range live.watches {
				watch.last = revision
			}
			live.finish()

			late := s.openWatchStream()
			defer late.close()
			late.create(&pb.WatchCreateRequest{
				Key: historyStart, RangeEnd: []byte("h/2"), StartRevision: revision, PrevKv: true, Fragment: true,
			}).last = revision
			late.finish()

			s.get(&pb.RangeRequest{Key: historyStart, RangeEnd: historyEnd, Revision: revision - 1, Limit: 2_000})
		})
	}
}

func TestHistoryOfALock(t *testing.T) {
	const holdersPerRound = 1_000

	s := newSession(t, cluster.Options{}, false)
	for round := range historySize(3, 300) {
		s.putNumbered(holdersPerRound, func(number int) *pb.PutRequest {
			return &pb.PutRequest{Key: historyKey(round*holdersPerRound + number)}
		})
		s.delete(&pb.DeleteRangeRequest{Key: historyStart, RangeEnd: historyEnd})
	}
	s.compact(&pb.CompactionRequest{Revision: s.revision(), Physical: true})

	owner := &pb.RangeRequest{
		Key: historyStart, RangeEnd: historyEnd, Limit: 1, SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND,
	}
	acquire := func(number int) *pb.TxnRequest {
		return &pb.TxnRequest{Success: []*pb.RequestOp{
			putOp(&pb.PutRequest{Key: historyKey(number), Value: make([]byte, 3_000)}),
			{Request: &pb.RequestOp_RequestRange{RequestRange: owner}},
		}}
	}
	for number := range 6 {
		s.txn(acquire(number))
	}

	before := s.revision()
	s.delete(&pb.DeleteRangeRequest{Key: historyKey(3)})
	for _, revision := range []int64{0, before, before - 2} {
		s.get(&pb.RangeRequest{Key: historyStart, RangeEnd: historyEnd, Revision: revision, KeysOnly: true})
		s.get(&pb.RangeRequest{Key: historyStart, RangeEnd: historyEnd, Revision: revision, Limit: 1})
	}
	logDurations[pb.TxnResponse](s, "acquiring the lock", pb.KV_Txn_FullMethodName, acquire(0))
}

func TestHistoryOfInterleavedLeases(t *testing.T) {
	const leases = 2

	s := newSession(t, cluster.Options{}, false)
	for id := range int64(leases) {
		s.grant(id+1, 600)
	}
	s.putNumbered(historySize(400, 4_000), func(number int) *pb.PutRequest {
		return &pb.PutRequest{
			Key: fmt.Appendf(nil, "h/%04d", number), Value: fmt.Appendf(nil, "v%2047d", number), Lease: int64(1 + number%leases),
		}
	})

	list := &pb.RangeRequest{Key: historyStart, RangeEnd: historyEnd, Revision: s.revision()}
	for id := range int64(leases) {
		s.revoke(id + 1)
	}

	s.get(list)
	s.txn(&pb.TxnRequest{Success: append(puts("a", 1, nil), &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: list}})})
	logDurations[pb.RangeResponse](s, "the list", pb.KV_Range_FullMethodName, list)
}
