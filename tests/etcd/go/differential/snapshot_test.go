package differential

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

func dialNode(t *testing.T, node *cluster.Node) connection {
	channel, err := grpc.NewClient(node.Address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { channel.Close() })
	return channel
}

// restoredSession compares a node with an etcd that was restored from the node's snapshot.
func restoredSession(t *testing.T, node *cluster.Node) *session {
	snapshot := cluster.SaveSnapshot(t, node.Address)
	s := &session{t: t, connections: [2]connection{dialNode(t, cluster.Restore(t, snapshot, cluster.Options{})), dialNode(t, node)}}

	count := s.get(&pb.RangeRequest{Key: everything, RangeEnd: everything, CountOnly: true}).Count
	requireSnapshotStatus(t, snapshot, s.revision(), count)
	return s
}

// requireSnapshotStatus also runs bbolt's integrity check. The status of an empty store has revision 0.
func requireSnapshotStatus(t *testing.T, snapshot string, revision, keys int64) {
	t.Helper()
	var status struct{ Revision, TotalKey int64 }
	output := cluster.RunTool(t, "etcdutl", "snapshot", "status", "--write-out=json", snapshot)
	if err := json.Unmarshal(output, &status); err != nil || max(status.Revision, 1) != revision || status.TotalKey != keys {
		t.Fatalf("the status is %s, but the store has %d keys at revision %d", output, keys, revision)
	}
}

func TestRestoredSnapshotRespondsLikeItsSource(t *testing.T) {
	node := cluster.Start(t, cluster.Subject(), cluster.Options{})[0]
	s := restoredSession(t, node)
	g := newGenerator(1)
	for range 200 {
		randomStep(s, g)
	}

	s.grant(-77, 600)
	s.put(&pb.PutRequest{Key: []byte("\xff\x00größe"), Value: []byte{0xff}, Lease: -77})
	s.txn(&pb.TxnRequest{Success: puts("last/", 3, nil)})
	last := s.delete(&pb.DeleteRangeRequest{Key: []byte("last/"), RangeEnd: []byte("last0")}).Header.Revision
	s.compact(&pb.CompactionRequest{Revision: last})

	s = restoredSession(t, node)
	s.compacted = last
	s.requireSameState()
	s.timeToLive(-77, true)
	s.get(&pb.RangeRequest{Key: everything, Revision: last - 1})

	// A watch that resumes at the snapshot's revision must receive that revision's deletes.
	stream := s.openWatchStream()
	defer stream.close()
	stream.create(&pb.WatchCreateRequest{Key: everything, RangeEnd: everything, StartRevision: last}).last = last
	stream.finish()

	for range 200 {
		randomStep(s, g)
	}
	s.revoke(-77)
	s.requireSameState()
}

// TestLargeSnapshot has etcd read a tree of several levels, and then rebalance the tree until it is empty.
func TestLargeSnapshot(t *testing.T) {
	batches := 1000
	if testing.Short() {
		batches = 20
	}
	node := cluster.Start(t, cluster.Subject(), cluster.Options{})[0]
	client := pb.NewKVClient(dialNode(t, node))

	// The order of the keys differs from the order of their revisions.
	var spans []*pb.RangeRequest
	for batch := range batches {
		prefix := fmt.Sprint(batch*7%batches, "/")
		value := bytes.Repeat([]byte{byte(batch)}, batch%20*500)
		if _, err := client.Txn(t.Context(), &pb.TxnRequest{Success: puts(prefix, 100, value)}); err != nil {
			t.Fatal(err)
		}
		spans = append(spans, &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(prefix + "\xff")})
	}

	s := restoredSession(t, node)
	for _, span := range slices.Backward(spans) {
		s.get(span)
		deleted := s.delete(&pb.DeleteRangeRequest{Key: span.Key, RangeEnd: span.RangeEnd})
		if deleted.Header.Revision%int64(batches/4) == 1 {
			s.compact(&pb.CompactionRequest{Revision: deleted.Header.Revision, Physical: true})
		}
	}
	s.requireSameState()
}

func TestSnapshotOfEachMemberAndWithoutQuorum(t *testing.T) {
	nodes := cluster.Start(t, cluster.Subject(), cluster.Options{Size: 3})
	for i, node := range nodes {
		response, err := pb.NewKVClient(dialNode(t, node)).Put(t.Context(), &pb.PutRequest{Key: []byte(node.Name)})
		if err != nil {
			t.Fatal(err)
		}
		requireSnapshotStatus(t, cluster.SaveSnapshot(t, node.Address), response.Header.Revision, int64(i+1))
	}

	nodes[0].Kill()
	nodes[1].Kill()
	requireSnapshotStatus(t, cluster.SaveSnapshot(t, nodes[2].Address), 4, 3)
}
