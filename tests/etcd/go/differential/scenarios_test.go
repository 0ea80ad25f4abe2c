package differential

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

// These tests cover what random requests do not reach: limits, large ranges, timers and unusual JSON.

func TestEmptyStore(t *testing.T) {
	overBothTransports(t, cluster.Options{}, func(s *session) {
		for revision := range int64(3) {
			s.get(&pb.RangeRequest{Key: everything, RangeEnd: everything, Revision: revision})
		}
		s.delete(&pb.DeleteRangeRequest{Key: everything, RangeEnd: everything})
		s.txn(&pb.TxnRequest{})

		stream := s.openWatchStream()
		defer stream.close()
		watch := stream.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 1})
		for _, revision := range []int64{-1, 2, 0, 0, 1, 1} {
			s.compact(&pb.CompactionRequest{Revision: revision})
		}
		watch.last = s.put(&pb.PutRequest{Key: []byte("a")}).Header.Revision
		stream.finish()
	})
}

func puts(prefix string, count int, value []byte) (operations []*pb.RequestOp) {
	for i := range count {
		operations = append(operations, putOp(&pb.PutRequest{Key: fmt.Appendf(nil, "%s%04d", prefix, i), Value: value}))
	}
	return operations
}

func TestLimits(t *testing.T) {
	// By default, kvstore accepts larger transactions than etcd.
	options := cluster.Options{Settings: []string{"kvstore.limits.batch-size=1536KiB"}}
	overBothTransports(t, options, func(s *session) {
		for _, count := range []int{128, 129} {
			s.txn(&pb.TxnRequest{Success: puts("a", count, nil)})
			s.txn(&pb.TxnRequest{Failure: puts("a", count, nil)})
			s.txn(&pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{{Key: []byte("a")}}, count)})
			s.txn(&pb.TxnRequest{Success: append(puts("b", 99, nil), txnOp(&pb.TxnRequest{Success: puts("c", count-100, nil)}))})
		}

		nested := &pb.TxnRequest{Success: puts("d", 1, nil)}
		for range 8 {
			nested = &pb.TxnRequest{Success: []*pb.RequestOp{txnOp(nested)}}
		}
		s.txn(nested)

		for _, size := range []int{1_500_000, 1_600_000} {
			s.put(&pb.PutRequest{Key: []byte("large"), Value: make([]byte, size)})
			s.txn(&pb.TxnRequest{Success: puts("e", 2, make([]byte, size/2))})
		}

		// A bound may be longer than any key.
		s.put(&pb.PutRequest{Key: bytes.Repeat([]byte("k"), 4096)})
		long := bytes.Repeat([]byte("k"), 10_000)
		s.get(&pb.RangeRequest{Key: long})
		s.get(&pb.RangeRequest{Key: long, RangeEnd: everything, KeysOnly: true})
		s.delete(&pb.DeleteRangeRequest{Key: long})
		s.delete(&pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: long})
		s.requireSameState()
	})
}

// TestLargeRanges reads more keys and bytes than fit in one of kvstore's internal pages.
func TestLargeRanges(t *testing.T) {
	s := newSession(t, cluster.Options{}, false)
	for batch := range 25 {
		s.txn(&pb.TxnRequest{Success: puts(fmt.Sprintf("%02d/", batch), 128, bytes.Repeat([]byte{byte(batch)}, 1500))})
	}
	full := s.revision()
	s.delete(&pb.DeleteRangeRequest{Key: []byte("03"), RangeEnd: []byte("15"), PrevKv: true})
	s.txn(&pb.TxnRequest{Success: puts("20/", 100, []byte("new"))})

	for _, revision := range []int64{0, full} {
		for _, request := range []*pb.RangeRequest{
			{}, {Limit: 1}, {Limit: 1500}, {KeysOnly: true}, {CountOnly: true}, {MinModRevision: full - 1, Limit: 200},
			{SortOrder: pb.RangeRequest_DESCEND, Limit: 1100},
		} {
			request.Key, request.RangeEnd, request.Revision = everything, everything, revision
			s.get(request)
			s.getStream(request)
		}
	}

	stream := s.openWatchStream()
	defer stream.close()
	stream.create(&pb.WatchCreateRequest{Key: everything, RangeEnd: everything, StartRevision: 1, PrevKv: true}).last = s.revision()
	stream.finish()
}

func TestFragments(t *testing.T) {
	overBothTransports(t, cluster.Options{}, func(s *session) {
		for _, fragment := range []bool{true, false} {
			for _, put := range puts("a", 4, make([]byte, 700_000)) {
				s.put(put.GetRequestPut())
			}

			stream := s.openWatchStream()
			defer stream.close()
			watch := stream.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("b"), PrevKv: true, Fragment: fragment})
			watch.last = s.delete(&pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("b")}).Header.Revision
			stream.finish()

			for _, side := range stream.sides {
				if (side.fragments > 0) != fragment {
					s.t.Errorf("%s sent %d fragments to a watch with fragment=%t", side.name, side.fragments, fragment)
				}
			}
		}
	})
}

func TestProgressNotifications(t *testing.T) {
	overBothTransports(t, cluster.Options{ProgressInterval: 200 * time.Millisecond}, func(s *session) {
		s.put(&pb.PutRequest{Key: []byte("other")})

		stream := s.openWatchStream()
		defer stream.close()
		request := &pb.WatchCreateRequest{Key: []byte("idle"), ProgressNotify: true, WatchId: 7}
		stream.create(request)
		for range 2 {
			stream.compareNext("progress notification", request)
		}
	})
}

func TestLeaseLifetimes(t *testing.T) {
	overBothTransports(t, cluster.Options{}, func(s *session) {
		// The first is kvstore's maximum, and the second exceeds etcd's. Only etcd grants the TTLs between them.
		for _, ttl := range []int64{math.MaxUint32, 9_000_000_001} {
			s.grant(ttl, ttl)
			s.timeToLive(ttl, false)
		}
		s.keepAlive(0)
		s.timeToLive(0, true)
		s.revoke(0)

		// Each server chooses its own id.
		for i, granted := range send[pb.LeaseGrantResponse](s, pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{TTL: 60}) {
			response := granted.response.(*pb.LeaseGrantResponse)
			_, err := pb.NewLeaseClient(s.connections[i]).LeaseRevoke(s.t.Context(), &pb.LeaseRevokeRequest{ID: response.ID})
			if err != nil || response.ID <= 0 || response.TTL != 60 {
				s.t.Errorf("%s granted %v, and its revocation returned %v", serverNames[i], granted, err)
			}
		}

		// Short TTLs are raised. Lease 4 expires after the others, and deletes its keys in one revision.
		for id, ttl := range map[int64]int64{1: 1, 2: 0, 3: -5} {
			s.grant(id, ttl)
		}
		s.grant(4, 4)
		s.txn(&pb.TxnRequest{Success: []*pb.RequestOp{
			putOp(&pb.PutRequest{Key: []byte("b"), Lease: 4}), putOp(&pb.PutRequest{Key: []byte("a"), Lease: 4}),
		}})

		stream := s.openWatchStream()
		defer stream.close()
		stream.create(&pb.WatchCreateRequest{Key: everything, RangeEnd: everything, PrevKv: true}).last = 3
		stream.finish()
		s.timeToLive(4, true)
		s.keepAlive(4)
		s.requireSameState()
	})
}

func TestHeadersIdentifyTheServer(t *testing.T) {
	overBothTransports(t, cluster.Options{}, func(s *session) {
		reads := send[pb.RangeResponse](s, pb.KV_Range_FullMethodName, &pb.RangeRequest{Key: everything})
		statuses := send[pb.StatusResponse](s, pb.Maintenance_Status_FullMethodName, &pb.StatusRequest{})
		lists := send[pb.MemberListResponse](s, pb.Cluster_MemberList_FullMethodName, &pb.MemberListRequest{})
		for i, name := range serverNames {
			header := reads[i].response.(*pb.RangeResponse).GetHeader()
			leader := statuses[i].response.(*pb.StatusResponse).Leader
			members := lists[i].response.(*pb.MemberListResponse).Members
			if header.GetClusterId() == 0 || header.GetRaftTerm() == 0 || leader == 0 || leader != header.GetMemberId() ||
				len(members) != 1 || members[0].ID != leader {
				s.t.Errorf("%s is inconsistent:\n%v\n%v\n%v", name, reads[i], statuses[i], lists[i])
			}
		}
		call[pb.AlarmResponse](s, pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{})
		call[pb.AuthenticateResponse](s, pb.Auth_Authenticate_FullMethodName, &pb.AuthenticateRequest{Name: "a", Password: "b"})
	})
}

// TestHandwrittenJSON sends the forms that clients without a protobuf library use.
func TestHandwrittenJSON(t *testing.T) {
	s := newSession(t, cluster.Options{}, true)
	post := func(path, body string, response proto.Message) [2]outcome {
		return s.onBoth(func(ctx context.Context, connection connection) (proto.Message, error) {
			response := proto.Clone(response)
			return response, connection.(gateway).call(ctx, path, []byte(body), response)
		})
	}

	for _, c := range []struct {
		path, body string
		response   proto.Message
	}{
		{"/v3/lease/grant", `{"TTL":600,"ID":5}`, &pb.LeaseGrantResponse{}},
		{"/v3/kv/put", `{"key":"YQ==","value":"+/8=","lease":5,"unknown":{"a":[1]}}`, &pb.PutResponse{}},
		{"/v3/kv/put", `{"key":"YQ","value":"-_8","lease":"5","prevKv":true}`, &pb.PutResponse{}},
		{"/v3/kv/put", `{"key":"Yg==","value":null,"lease":null,"prev_kv":null}`, &pb.PutResponse{}},
		{"/v3/kv/range", `{"key":"AA==","rangeEnd":"AA==","sort_order":2,"sort_target":"MOD","limit":1}`, &pb.RangeResponse{}},
		{"/v3/kv/range", ``, &pb.RangeResponse{}},
		{"/v3/kv/txn", `{"compare":[{"key":"YQ==","target":"CREATE","create_revision":0}],"success":null,
			"failure":[{"requestRange":{"key":"YQ=="}}]}`, &pb.TxnResponse{}},
		{"/v3/kv/lease/timetolive", `{"ID":"5","keys":true}`, &pb.LeaseTimeToLiveResponse{}},
		{"/v3/kv/lease/leases", ``, &pb.LeaseLeasesResponse{}},
		{"/v3/kv/lease/revoke", `{"ID":5}`, &pb.LeaseRevokeResponse{}},
	} {
		s.compare(c.path+" "+c.body, nil, post(c.path, c.body, c.response))
	}

	// The messages come from each server's JSON parser, so only the codes can be equal.
	for _, body := range []string{`{`, `[]`, `{"key":"!"}`, `{"key":1}`, `{"key":"YQ==","lease":"x"}`, `{"key":"YQ==","lease":1.5}`} {
		outcomes := post("/v3/kv/put", body, &pb.PutResponse{})
		if outcomes[0].err == nil || status.Code(outcomes[0].err) != status.Code(outcomes[1].err) {
			t.Errorf("the outcomes of %s differ\netcd:    %v\nkvstore: %v", body, outcomes[0], outcomes[1])
		}
	}
	s.requireSameState()
}
