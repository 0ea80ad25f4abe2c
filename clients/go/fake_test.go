package kvstore

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// A loopback server with scripted responses.
type fake struct {
	pb.UnimplementedKvServiceServer
	pb.UnimplementedPipelineServiceServer
	onGet     func(context.Context, *pb.GetRequest) (*pb.GetResponse, error)
	onPut     func(context.Context, *pb.PutRequest) (*pb.PutResponse, error)
	onTxn     func(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error)
	onRange   func(*pb.RangeRequest) (*pb.RangeResponse, error)
	onWatch   func(*pb.WatchRequest, grpc.ServerStreamingServer[pb.WatchResponse]) error
	onSession func(*fakeStream) error                                // serves ordered streams
	onShared  func(*fakeStream) error                                // serves other streams; nil: UNIMPLEMENTED, so that calls are unary
	onRing    func(context.Context) (*pb.GetRingResponse, error)     // nil: UNIMPLEMENTED
	onRenew   func(context.Context) (*pb.RenewLeasesResponse, error) // nil: success
	onCount   func(*pb.CountRequest) *pb.CountResponse
	queries   pb.QueryServiceServer // nil: UNIMPLEMENTED
	history   pb.HistoryServiceServer
	totals    pb.AggregationServiceServer
	queues    pb.QueueServiceServer

	calls   atomic.Int32  // excludes GetRing calls and shared streams
	rings   atomic.Int32  // GetRing calls
	granted atomic.Uint64 // the last lease id
	revoked atomic.Uint64 // the last revoked lease id
	health  *health.Server
	address string
	options []grpc.ServerOption
	server  *grpc.Server
}

func (f *fake) GetRing(ctx context.Context, request *pb.GetRingRequest) (*pb.GetRingResponse, error) {
	f.rings.Add(1)
	if f.onRing == nil {
		return f.UnimplementedKvServiceServer.GetRing(ctx, request)
	}
	return f.onRing(ctx)
}

func (f *fake) Get(ctx context.Context, request *pb.GetRequest) (*pb.GetResponse, error) {
	f.calls.Add(1)
	return f.onGet(ctx, request)
}

func (f *fake) Put(ctx context.Context, request *pb.PutRequest) (*pb.PutResponse, error) {
	f.calls.Add(1)
	return f.onPut(ctx, request)
}

func (f *fake) Txn(ctx context.Context, request *pb.TxnRequest) (*pb.TxnResponse, error) {
	f.calls.Add(1)
	return f.onTxn(ctx, request)
}

func (f *fake) Range(_ context.Context, request *pb.RangeRequest) (*pb.RangeResponse, error) {
	f.calls.Add(1)
	return f.onRange(request)
}

func (f *fake) Watch(request *pb.WatchRequest, stream grpc.ServerStreamingServer[pb.WatchResponse]) error {
	f.calls.Add(1)
	return f.onWatch(request, stream)
}

func (f *fake) Count(_ context.Context, request *pb.CountRequest) (*pb.CountResponse, error) {
	return f.onCount(request), nil
}

func (f *fake) GrantLease(context.Context, *pb.GrantLeaseRequest) (*pb.GrantLeaseResponse, error) {
	return &pb.GrantLeaseResponse{Id: f.granted.Add(1)}, nil
}

func (f *fake) RenewLeases(ctx context.Context, _ *pb.RenewLeasesRequest) (*pb.RenewLeasesResponse, error) {
	if f.onRenew == nil {
		return &pb.RenewLeasesResponse{}, nil
	}
	return f.onRenew(ctx)
}

func (f *fake) RevokeLease(_ context.Context, request *pb.RevokeLeaseRequest) (*pb.RevokeLeaseResponse, error) {
	f.revoked.Store(request.GetId())
	return &pb.RevokeLeaseResponse{Revoked: true}, nil
}

func (f *fake) start(t *testing.T) *fake {
	t.Helper()
	return f.startAt(t, "127.0.0.1:0")
}

func (f *fake) startAt(t *testing.T, address string) *fake {
	t.Helper()
	listener, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	f.address = listener.Addr().String()
	return f.serve(t, listener)
}

func (f *fake) serve(t *testing.T, listener net.Listener) *fake {
	f.server = grpc.NewServer(f.options...)
	f.health = health.NewServer()
	pb.RegisterKvServiceServer(f.server, f)
	pb.RegisterPipelineServiceServer(f.server, f)
	if f.queries != nil {
		pb.RegisterQueryServiceServer(f.server, f.queries)
	}
	if f.history != nil {
		pb.RegisterHistoryServiceServer(f.server, f.history)
	}
	if f.totals != nil {
		pb.RegisterAggregationServiceServer(f.server, f.totals)
	}
	if f.queues != nil {
		pb.RegisterQueueServiceServer(f.server, f.queues)
	}
	healthpb.RegisterHealthServer(f.server, f.health)
	server := f.server // A test may start another one.
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return f
}

// unusedAddress returns an address with no listener. A test connection holds the port, so that no other process can
// bind it.
func unusedAddress(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	holder, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = holder.Close() })
	return holder.LocalAddr().String()
}

// waits records a client's backoff delays instead of sleeping. Each is the maximum that jitter allows.
type waits struct {
	mutex  sync.Mutex
	bounds []time.Duration
	slept  []time.Duration
}

func (w *waits) all() (bounds, slept []time.Duration) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return append([]time.Duration(nil), w.bounds...), append([]time.Duration(nil), w.slept...)
}

// connect returns a client that skips backoff delays.
func connect(t *testing.T, config Config, servers ...*fake) (*Client, *waits) {
	t.Helper()
	for _, server := range servers {
		config.Endpoints = append(config.Endpoints, server.address)
	}
	client, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	waits := &waits{}
	client.random = func(bound time.Duration) time.Duration {
		waits.mutex.Lock()
		defer waits.mutex.Unlock()
		waits.bounds = append(waits.bounds, bound)
		return 0
	}
	client.sleep = func(_ context.Context, wait time.Duration) {
		waits.mutex.Lock()
		defer waits.mutex.Unlock()
		waits.slept = append(waits.slept, wait)
	}
	return client, waits
}

// refusal builds an error in the server's format.
func refusal(code codes.Code, reason string) error {
	detailed, err := status.New(code, "refused by the test").WithDetails(
		&errdetails.ErrorInfo{Domain: "kvstore", Reason: reason, Metadata: map[string]string{"limit": "1"}},
	)
	if err != nil {
		panic(err)
	}
	return detailed.Err()
}

func refusalWithRetry(code codes.Code, reason string, after time.Duration) error {
	detailed, err := status.New(code, "refused by the test").WithDetails(
		&errdetails.ErrorInfo{Domain: "kvstore", Reason: reason}, &errdetails.RetryInfo{RetryDelay: durationpb.New(after)},
	)
	if err != nil {
		panic(err)
	}
	return detailed.Err()
}

var sentinels = []error{ErrInvalidArgument, ErrVersionMismatch, ErrOverloaded, ErrUnavailable, ErrOutcomeUnknown, ErrCorruption, ErrClosed,
	ErrUnauthenticated, ErrPermissionDenied, ErrKeyNotFound, ErrFieldNotFound, ErrLeaseNotFound, ErrPatchFailed, ErrUnsupported,
	ErrQuotaExceeded, ErrLockLost, ErrDecode, ErrClaimLost, ErrFeedNotFound}

// mustBe checks that err is an *Error that matches want and no other sentinel. If want is nil, no sentinel may match.
func mustBe(t *testing.T, err, want error) *Error {
	t.Helper()
	failure, ok := errors.AsType[*Error](err)
	if !ok {
		t.Fatalf("got %v (%T), want an *Error", err, err)
	}
	var matched []string
	for _, sentinel := range sentinels {
		if errors.Is(err, sentinel) {
			matched = append(matched, sentinel.Error())
		}
	}
	expected := ""
	if want != nil {
		expected = want.Error()
	}
	if strings.Join(matched, ", ") != expected {
		t.Fatalf("%v matches [%s], want [%s]", err, strings.Join(matched, ", "), expected)
	}
	return failure
}

// eventually waits for a condition.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(10 * time.Second); !holds(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("not within 10 s: %s", what)
		}
	}
}

// item is an entry of a fake's range.
func item(key string) *pb.Item {
	return &pb.Item{Key: key, Version: 1, Content: &pb.Item_Value{Value: "1"}}
}

func keysOf(entries []*Entry) string {
	var keys []string
	for _, entry := range entries {
		keys = append(keys, entry.Key)
	}
	return fmt.Sprint(keys)
}

// foreign builds an error with ErrorInfo from an intermediary, such as a proxy.
func foreign() error {
	detailed, err := status.New(codes.Unavailable, "upstream").WithDetails(&errdetails.ErrorInfo{Domain: "proxy.example", Reason: "UPSTREAM"})
	if err != nil {
		panic(err)
	}
	return detailed.Err()
}
