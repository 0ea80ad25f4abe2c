package kvstore

import (
	"context"
	"fmt"
	"io"
	"iter"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// connectUpgraded starts servers at the current cluster version, and returns their client.
func connectUpgraded(t *testing.T, servers ...*fake) *Client {
	t.Helper()
	for _, server := range servers {
		server.onRing = func(context.Context) (*pb.GetRingResponse, error) {
			return &pb.GetRingResponse{ClusterVersion: documentsVersion}, nil
		}
		server.start(t)
	}
	client, _ := connect(t, Config{WithoutRouting: true}, servers...)
	return client
}

func errorOf[T any](_ T, err error) error { return err }

func firstErrorOf[T any](items iter.Seq2[T, error]) error {
	for _, err := range items {
		return err
	}
	return nil
}

func TestNewFieldsNeverReachAnOldCluster(t *testing.T) {
	t.Parallel()
	var version atomic.Uint32
	version.Store(2)
	server := answering("a")
	server.onRing = func(context.Context) (*pb.GetRingResponse, error) {
		return &pb.GetRingResponse{ClusterVersion: version.Load()}, nil
	}
	server.onSession = func(stream grpc.BidiStreamingServer[pb.SessionRequest, pb.SessionResponse]) error {
		_ = stream.SendHeader(nil)
		if request, err := stream.Recv(); err != io.EOF {
			t.Errorf("the session received %v, %v", request, err)
		}
		return nil
	}
	client, _ := connect(t, Config{WithoutRouting: true, Timeout: time.Minute}, server.start(t))
	client.sleep = sleep
	ctx, test := context.Background(), Field("/a").Exists()
	session, err := client.Session(ctx)
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close()
	calls := []func() error{
		func() error { return errorOf(client.Get(ctx, "a", WithPointer(""))) },
		func() error { return errorOf(client.Persist(ctx, "a")) },
		func() error { return errorOf(client.Patch(ctx, "a", JSONPatch())) },
		func() error { return errorOf(client.Count(ctx)) },
		func() error { return errorOf(client.Lock(ctx, "a")) },
		func() error { return firstErrorOf(client.ListFolder(ctx, "/")) },
	}
	for _, option := range []Option{WithKeepTTL(), WithLease(0)} {
		calls = append(calls,
			func() error { return errorOf(client.Put(ctx, "a", 1, option)) },
			func() error { return errorOf(session.Put(ctx, "a", 1, option).Wait(ctx)) },
			func() error { return errorOf(client.Txn(ctx, Otherwise(OpPut("a", 1, option)))) })
	}
	for _, option := range []Option{WithFilter(test), WithFields("/a")} {
		calls = append(calls,
			func() error { return firstErrorOf(client.Range(ctx, option)) },
			func() error { return firstErrorOf(client.Scan(ctx, option)) },
			func() error { return firstErrorOf(client.Watch(ctx, option)) })
	}
	for _, option := range []Option{
		When(Matches("a", test)), When(HasLease("a", 1)), Do(OpPersist("a")), Do(OpPatch("a", JSONPatch())),
		Do(OpAddWith("a", 1, WithTTL(1))), Do(OpAddWith("a", 1, WithPointer(""))),
	} {
		calls = append(calls, func() error { return errorOf(client.Txn(ctx, option)) })
	}
	var group sync.WaitGroup
	failures := make([]error, len(calls))
	for i, call := range calls {
		group.Go(func() { failures[i] = call() })
	}
	group.Wait()
	for _, err := range failures {
		mustBe(t, err, ErrUnsupported)
	}
	version.Store(documentsVersion)
	server.rings.Store(0)
	for range 2 {
		if err := calls[0](); err != nil || server.rings.Load() != 1 {
			t.Fatalf("after the upgrade: %v, %d checks", err, server.rings.Load())
		}
	}
}

func TestQueriesContinueAfterAnEmptyPage(t *testing.T) {
	next := map[string]string{"": "1", "1": "2"}
	client := connectUpgraded(t, &fake{
		onCount: func(request *pb.CountRequest) *pb.CountResponse {
			return &pb.CountResponse{Count: uint64(len(request.PageToken)), NextPageToken: next[request.PageToken]}
		},
		onRange: func(request *pb.RangeRequest) (*pb.RangeResponse, error) {
			if token := next[request.PageToken]; token != "" {
				return &pb.RangeResponse{NextPageToken: token}, nil
			}
			return &pb.RangeResponse{Items: []*pb.Item{item("c"), item("a")}, Prefixes: []string{"d/", "b/"}}, nil
		},
	})
	if count, err := client.Count(context.Background()); count != 2 || err != nil {
		t.Fatal(count, err)
	}
	var names []string
	for item, err := range client.ListFolder(context.Background(), "/", WithReverse(), WithLimit(3)) {
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, item.Name)
	}
	if fmt.Sprint(names) != "[d/ c b/]" {
		t.Fatal(names)
	}
}

func TestNotFoundResolvesAnUnknownOutcome(t *testing.T) {
	server := &fake{}
	server.onPut = func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		if server.calls.Load() == 1 {
			return nil, refusal(codes.DeadlineExceeded, reasonOutcomeUnknown)
		}
		return nil, refusal(codes.NotFound, reasonLeaseNotFound)
	}
	mustBe(t, errorOf(connectUpgraded(t, server).Put(context.Background(), "a", 1, WithLease(1))), ErrLeaseNotFound)
}

func TestKeepTTLFollowsEarlierWritesOfATransaction(t *testing.T) {
	txn := &Transaction{writes: map[string]Operation{}}
	txn.Put("leased", 1, WithLease(7))
	for key, lease := range map[string]uint64{"leased": 7, "stored": 0} {
		txn.Put(key, 2, WithKeepTTL())
		if put := txn.writes[key].message.GetPut(); put.GetLease() != lease || put.KeepTtl != (key == "stored") {
			t.Error(put)
		}
	}

	txn.Delete("deleted")
	txn.Put("deleted", 2, WithKeepTTL())
	mustBe(t, txn.failed, ErrKeyNotFound)
}
