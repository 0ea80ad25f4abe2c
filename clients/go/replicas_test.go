package kvstore

import (
	"context"
	"encoding/json"
	"os"
	"sync/atomic"
	"testing"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	testGroup  = "tenants/acme"
	groupedKey = testGroup + "/orders/7"
)

// replicaSet is a cluster in which only the shard of testGroup has nodes. Its third replica is listed as down.
type replicaSet struct {
	client                     *Client
	leader, follower, endpoint *node
	frozen                     atomic.Bool // the follower does not respond to Gets
}

func startReplicaSet(t *testing.T, shards int) *replicaSet {
	c := &cluster{}
	s := &replicaSet{leader: c.start(t), follower: c.make(), endpoint: c.start(t)}
	s.follower.onGet = func(ctx context.Context, _ *pb.GetRequest) (*pb.GetResponse, error) {
		if s.frozen.Load() {
			return nil, silent(ctx)
		}
		return &pb.GetResponse{}, nil
	}
	s.follower.start(t)
	ring := &pb.GetRingResponse{Shards: uint32(shards), KeyGroups: &pb.KeyGroups{Delimiter: "/", Segments: 2}, Nodes: []*pb.RingNode{
		{Address: s.leader.address, Up: true}, {Address: s.follower.address, Up: true}, {Address: c.start(t).address},
	}}
	for shard := range ring.Shards {
		ring.Placements = append(ring.Placements, &pb.RingShard{Shard: shard})
	}
	shard := ring.Placements[shardOf(testGroup, shards)]
	shard.Leader, shard.Replicas = new(uint32), []uint32{0, 1, 2}
	c.ring.Store(ring)
	s.client = routed(t, Config{Timeout: 3 * time.Second}, s.endpoint.fake)
	eventually(t, "reads are spread", func() bool { return s.receivers(&pb.GetRequest{Key: groupedKey}) == "replicas" })
	return s
}

// receivers describes the nodes that the router chooses for the first attempt of a request.
func (s *replicaSet) receivers(request any) string {
	chosen := map[string]bool{}
	for range 100 {
		if route := s.client.router.route(request, policyOf(request)); route.follower != nil {
			chosen[route.follower.connection.Target()] = true
		} else if route.leader != nil {
			chosen[route.leader.connection.Target()] = true
		}
	}
	switch leader, follower := chosen[targetOf(s.leader.address)], chosen[targetOf(s.follower.address)]; {
	case len(chosen) == 0:
		return "endpoint"
	case len(chosen) == 1 && leader:
		return "leader"
	case len(chosen) == 2 && leader && follower:
		return "replicas"
	}
	return "other nodes"
}

func TestKeyGroupVectors(t *testing.T) {
	text, err := os.ReadFile("../conformance/routing/key_groups.json")
	if err != nil {
		t.Fatal(err)
	}
	var vectors []struct {
		Delimiter, Key, Group string
		Segments              uint32
		Shard                 int
	}
	if err := json.Unmarshal(text, &vectors); err != nil || len(vectors) == 0 {
		t.Fatalf("%d vectors, %v", len(vectors), err)
	}
	for _, vector := range vectors {
		group := keyGroup(vector.Key, &pb.KeyGroups{Delimiter: vector.Delimiter, Segments: vector.Segments})
		if shard := shardOf(group, 16); group != vector.Group || shard != vector.Shard {
			t.Errorf("%+v: got %q in shard %d", vector, group, shard)
		}
	}
}

func TestCallsWithinAKeyGroupGoToItsReplicas(t *testing.T) {
	s, prefix := startReplicaSet(t, 16), testGroup+"/"
	s.client.router.writes.Store(leaderWritesMax + 1) // Has no effect with several shards.
	for want, requests := range map[string][]any{
		"replicas": {&pb.BatchGetRequest{Keys: []string{groupedKey}}, &pb.RangeRequest{Prefix: &prefix, StartKey: "a"}},
		"leader": {
			&pb.RangeRequest{StartKey: groupedKey, Consistency: Snapshot},
			&pb.GetRequest{Key: groupedKey, Consistency: Lease},
			&pb.BatchPutRequest{Entries: map[string]string{groupedKey: "1"}},
			&pb.TxnRequest{Conditions: []*pb.Condition{{Key: groupedKey}}},
			&pb.DeleteRequest{Key: groupedKey},
			&pb.DeleteRangeRequest{Prefix: &prefix},
		},
		"endpoint": {&pb.GetRequest{Key: groupedKey, Consistency: Stale}, &pb.BatchGetRequest{}, &pb.StatsRequest{}},
	} {
		for _, request := range requests {
			if got := s.receivers(request); got != want {
				t.Errorf("%T %[1]v: got %s, want %s", request, got, want)
			}
		}
	}
}

func TestWritesToOneShardAreSpreadOnlyWithManyInFlight(t *testing.T) {
	s := startReplicaSet(t, 1)
	s.client.router.writes.Add(leaderWritesMax - 1)
	for range 40 {
		mustPut(t, s.client, groupedKey)
	}
	if calls := s.leader.calls.Load(); calls != 40 {
		t.Fatalf("the leader received %d of 40 writes", calls)
	}
	s.client.router.writes.Add(1)
	untilAt(t, s.client, s.follower, groupedKey)
}

func TestAFrozenFollowerFailsNoCall(t *testing.T) {
	s := startReplicaSet(t, 1)
	s.follower.health.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	s.frozen.Store(true)
	for range 40 {
		if _, err := s.client.Get(context.Background(), groupedKey); err != nil {
			t.Fatal(err)
		}
	}
	if leader, follower := s.leader.calls.Load(), s.follower.calls.Load(); leader != 40 || follower != 1 {
		t.Fatalf("the leader received %d reads and the follower %d, want 40 and 1", leader, follower)
	}
}
