package differential

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	election "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lock "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

const loadTimeout = 2 * time.Minute

// A loadTarget is one server with the connections among which a test divides its calls.
type loadTarget struct {
	t           *testing.T
	ctx         context.Context
	system      cluster.System
	address     string
	connections []connection
}

func newLoadTarget(t *testing.T, system cluster.System, connections int, settings ...string) *loadTarget {
	address := cluster.Start(t, system, cluster.Options{Settings: settings})[0].Address
	ctx, cancel := context.WithTimeout(t.Context(), loadTimeout)
	t.Cleanup(cancel)

	l := &loadTarget{t: t, ctx: ctx, system: system, address: address}
	for range connections {
		channel, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
		l.require(err)
		t.Cleanup(func() { channel.Close() })
		l.connections = append(l.connections, channel)
	}
	return l
}

// loadBoth runs the same test, with the same assertions, against etcd and then against kvstore. A short run
// omits etcd, which only confirms the assertions.
func loadBoth(t *testing.T, name string, connections int, settings []string, test func(*loadTarget)) {
	for i, system := range []cluster.System{cluster.Etcd, cluster.Subject()} {
		if testing.Short() && i == 0 {
			continue
		}
		t.Run(name+"/"+serverNames[i], func(t *testing.T) { test(newLoadTarget(t, system, connections, settings...)) })
	}
}

func (l *loadTarget) require(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// concurrently runs count calls in parallel, all of which must succeed.
func (l *loadTarget) concurrently(count int, call func(int, connection) error) {
	l.t.Helper()
	failures := make(chan error, count)
	var calls sync.WaitGroup
	for i := range count {
		calls.Go(func() {
			if err := call(i, l.connections[i%len(l.connections)]); err != nil {
				failures <- err
			}
		})
	}

	calls.Wait()
	if failed := len(failures); failed > 0 {
		l.t.Fatalf("%d of %d calls failed, first with: %v", failed, count, <-failures)
	}
}

// putOnEach writes a key over every connection.
func (l *loadTarget) putOnEach(key string, value []byte) {
	l.t.Helper()
	l.concurrently(len(l.connections), func(_ int, c connection) error {
		_, err := pb.NewKVClient(c).Put(l.ctx, &pb.PutRequest{Key: []byte(key), Value: value})
		return err
	})
}

// A streamOpener returns once its stream is established. The returned function waits for the stream's next result,
// which follows a write of "leader/1" or the end of the lease 2.
type streamOpener func(ctx context.Context, c connection, index int) (func() error, error)

func openLoadWatch(ctx context.Context, c connection, _ int) (func() error, error) {
	stream, err := pb.NewWatchClient(c).Watch(ctx)
	if err != nil {
		return nil, err
	}
	receive := func(isExpected func(*pb.WatchResponse) bool) error {
		response, err := stream.Recv()
		switch {
		case err == nil && response.Canceled:
			return status.Error(codes.ResourceExhausted, response.CancelReason)
		case err == nil && !isExpected(response):
			return fmt.Errorf("unexpected response: %v", response)
		}
		return err
	}

	// Recv reports why a Send has failed.
	create := &pb.WatchCreateRequest{Key: []byte("leader/1")}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	next := func() error { return receive(func(r *pb.WatchResponse) bool { return len(r.Events) > 0 }) }
	return next, receive((*pb.WatchResponse).GetCreated)
}

func openLoadKeepAlive(ctx context.Context, c connection, _ int) (func() error, error) {
	stream, err := pb.NewLeaseClient(c).LeaseKeepAlive(ctx)
	if err != nil {
		return nil, err
	}
	renew := func() error {
		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: 1})
		response, err := stream.Recv()
		if err == nil && response.TTL != 600 {
			return fmt.Errorf("unexpected response: %v", response)
		}
		return err
	}
	return renew, renew()
}

func openLoadObserve(ctx context.Context, c connection, _ int) (func() error, error) {
	stream, err := election.NewElectionClient(c).Observe(ctx, &election.LeaderRequest{Name: []byte("leader")})
	if err != nil {
		return nil, err
	}
	next := func() error {
		_, err := stream.Recv()
		return err
	}
	return next, next()
}

// openLoadLock waits for a lock whose holder is a key with the lease 2.
func openLoadLock(ctx context.Context, c connection, index int) (func() error, error) {
	kv := pb.NewKVClient(c)
	name := fmt.Sprint("lock/", index)
	if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(name + "/2"), Lease: 2}); err != nil {
		return nil, err
	}

	result := make(chan error, 1)
	go func() {
		_, err := lock.NewLockClient(c).Lock(ctx, &lock.LockRequest{Name: []byte(name), Lease: 1})
		result <- err
	}()

	for {
		select {
		case err := <-result:
			return nil, fmt.Errorf("the call did not wait: %v", err)
		case <-time.After(200 * time.Millisecond):
		}
		if queued, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte(name + "/1")}); err != nil || queued.Count == 1 {
			return func() error { return <-result }, err
		}
	}
}

func TestManyStreams(t *testing.T) {
	openers := map[string]streamOpener{
		"watch": openLoadWatch, "keep-alive": openLoadKeepAlive, "observe": openLoadObserve, "lock": openLoadLock,
	}

	for kind, open := range openers {
		for connections, count := range map[int]int{1: 1100, 10: 5000} {
			if testing.Short() && connections > 1 && kind != "watch" {
				continue
			}

			loadBoth(t, fmt.Sprint(kind, "-", count), connections, nil, func(l *loadTarget) {
				if kind == "lock" && l.system == cluster.Etcd {
					l.t.Skip("most of these Lock calls do not return in etcd 3.7.4")
				}

				leases := pb.NewLeaseClient(l.connections[0])
				for _, id := range []int64{1, 2} {
					_, err := leases.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{ID: id, TTL: 600})
					l.require(err)
				}
				l.putOnEach("leader/1", []byte("first"))

				next := make([]func() error, count)
				l.concurrently(count, func(i int, c connection) (err error) {
					next[i], err = open(l.ctx, c, i)
					return err
				})

				l.putOnEach("leader/1", []byte("second"))
				_, err := leases.LeaseRevoke(l.ctx, &pb.LeaseRevokeRequest{ID: 2})
				l.require(err)
				l.concurrently(count, func(i int, _ connection) error { return next[i]() })
			})
		}
	}
}

// The requests exceed the server's buffer and flow-control window, so the server must pause and resume reading.
func TestPipelinedRenewalsAreAnsweredInOrder(t *testing.T) {
	const first, end = int64(1 << 60), int64(1<<60 + 10_000)

	loadBoth(t, "grpc", 1, nil, func(l *loadTarget) {
		stream, err := pb.NewLeaseClient(l.connections[0]).LeaseKeepAlive(l.ctx)
		l.require(err)
		go func() {
			for id := first; id < end; id++ {
				_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id})
			}
			_ = stream.CloseSend()
		}()

		for id := first; id < end; id++ {
			if response, err := stream.Recv(); response.GetID() != id {
				l.t.Fatalf("expected the lease %d, got %v, %v", id, response, err)
			}
		}
		if _, err := stream.Recv(); err != io.EOF {
			l.t.Fatalf("expected the end of the stream, got %v", err)
		}
	})
}

// etcd has neither limit, so this test runs only against kvstore.
func TestStreamsBeyondALimitAreRejected(t *testing.T) {
	if cluster.Subject() == cluster.Etcd {
		t.Skip("etcd does not limit streams")
	}

	for name, limit := range map[string]struct {
		memory             string
		tried, least, most int
	}{"connection": {"512MiB", 10_000, 8192, 8192}, "memory": {"32MiB", 3000, 500, 700}} {
		t.Run(name, func(t *testing.T) {
			l := newLoadTarget(t, cluster.Kvstore, 1, "kvstore.limits.in-flight-size="+limit.memory)
			survivor, err := openLoadWatch(l.ctx, l.connections[0], 0)
			l.require(err)

			ctx, cancel := context.WithCancel(l.ctx)
			defer cancel()
			var rejected atomic.Int64
			for range limit.tried / 100 {
				l.concurrently(100, func(i int, c connection) error {
					_, err := openLoadWatch(ctx, c, i)
					if status.Code(err) == codes.ResourceExhausted {
						rejected.Add(1)
						return nil
					}
					return err
				})
			}
			if open := 1 + limit.tried - int(rejected.Load()); open < limit.least || open > limit.most {
				t.Fatalf("%d streams are open, instead of %d to %d", open, limit.least, limit.most)
			}
			l.putOnEach("other", nil)

			// Cancelling all streams together frees their slots, and does not close the connection.
			cancel()
			for {
				if _, err = openLoadWatch(l.ctx, l.connections[0], 0); status.Code(err) != codes.ResourceExhausted {
					break
				}
				time.Sleep(10 * time.Millisecond)
			}
			l.require(err)
			l.putOnEach("leader/1", nil)
			l.require(survivor())
		})
	}
}

func TestConcurrentLargeLists(t *testing.T) {
	const valueBytes = 100_000
	clients, keys, settings := 40, 200, []string(nil)
	if testing.Short() {
		clients, keys, settings = 12, 100, []string{"kvstore.limits.in-flight-size=64MiB"}
	}

	value := bytes.Repeat([]byte{0xff}, valueBytes)
	key := func(index int) []byte { return fmt.Appendf(nil, "list/%04d", index) }
	all := &pb.RangeRequest{Key: []byte("list/"), RangeEnd: []byte("list0")}
	sorted := proto.CloneOf(all)
	sorted.SortTarget, sorted.SortOrder = pb.RangeRequest_MOD, pb.RangeRequest_ASCEND
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: all}}
	write := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("other")}}}

	check := func(response *pb.RangeResponse, err error) error {
		if err != nil {
			return err
		}
		if len(response.Kvs) != keys || response.Count != int64(keys) {
			return fmt.Errorf("%d keys with the count %d, instead of %d", len(response.Kvs), response.Count, keys)
		}
		for i, record := range response.Kvs {
			if !bytes.Equal(record.Key, key(i)) || !bytes.Equal(record.Value, value) {
				return fmt.Errorf("record %d has the key %q or the wrong value", i, record.Key)
			}
		}
		return nil
	}
	txn := func(operations ...*pb.RequestOp) func(*loadTarget, connection) error {
		return func(l *loadTarget, c connection) error {
			response, err := pb.NewKVClient(c).Txn(l.ctx, &pb.TxnRequest{Success: operations})
			if err != nil {
				return err
			}
			return check(response.Responses[0].GetResponseRange(), nil)
		}
	}

	for kind, list := range map[string]func(*loadTarget, connection) error{
		"range":       func(l *loadTarget, c connection) error { return check(pb.NewKVClient(c).Range(l.ctx, all)) },
		"sorted":      func(l *loadTarget, c connection) error { return check(pb.NewKVClient(c).Range(l.ctx, sorted)) },
		"reading-txn": txn(read),
		"writing-txn": txn(read, write),
		"gateway":     func(l *loadTarget, _ connection) error { return l.listAsJSON(all, keys) },
	} {
		loadBoth(t, kind, clients, settings, func(l *loadTarget) {
			for i := range keys {
				_, err := pb.NewKVClient(l.connections[0]).Put(l.ctx, &pb.PutRequest{Key: key(i), Value: value})
				l.require(err)
			}

			// One more client sends small requests for as long as the lists take.
			var listed atomic.Int64
			l.concurrently(clients+1, func(i int, c connection) error {
				if i == clients {
					return l.sendSmallRequests(c, func() bool { return listed.Load() == int64(clients) })
				}
				defer listed.Add(1)
				return list(l, c)
			})
		})
	}
}

// listAsJSON only counts the records, because decoding them would take most of the test's time.
func (l *loadTarget) listAsJSON(request *pb.RangeRequest, keys int) error {
	reply, err := gateway{l.address}.post(l.ctx, "/v3/kv/range", []byte(gatewayJSON.Format(request)))
	if err != nil {
		return err
	}
	defer reply.Body.Close()

	text, err := io.ReadAll(reply.Body)
	if err == nil && (reply.StatusCode != http.StatusOK || bytes.Count(text, []byte(`"value"`)) != keys) {
		return fmt.Errorf("HTTP %d without %d records: %.200s", reply.StatusCode, keys, text)
	}
	return err
}

func (l *loadTarget) sendSmallRequests(c connection, isDone func() bool) error {
	kv := pb.NewKVClient(c)
	var slowest time.Duration
	rounds := 0

	for ; !isDone(); rounds++ {
		started := time.Now()
		if _, err := kv.Put(l.ctx, &pb.PutRequest{Key: []byte("small/1"), Value: make([]byte, 4000)}); err != nil {
			return fmt.Errorf("a small put: %w", err)
		}
		if _, err := kv.Range(l.ctx, &pb.RangeRequest{Key: []byte("small/"), RangeEnd: []byte("small0")}); err != nil {
			return fmt.Errorf("a small range: %w", err)
		}
		slowest = max(slowest, time.Since(started))
		time.Sleep(10 * time.Millisecond)
	}

	l.t.Logf("the slowest of %d rounds of a small put and range took %v", rounds, slowest)
	return nil
}
