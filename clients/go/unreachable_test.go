package kvstore

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

func TestACallThatWasCutOffWaitsForItsNodeAsLongAsItMay(t *testing.T) {
	t.Parallel()
	server := &fake{}
	server.onPut = func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		go server.server.Stop()
		return nil, status.Error(codes.Unavailable, "cut off")
	}
	client, err := New(Config{Endpoints: []string{server.start(t).address}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	// A call ends early if its next backoff would pass the deadline, or if short backoffs use up its retries.
	client.random = func(bound time.Duration) time.Duration { return bound / 2 }
	ctx, cancel := context.WithTimeout(context.Background(), unreachableMax+waitMax)
	defer cancel()
	begun := time.Now()
	_, err = client.Put(ctx, "a", 1)
	mustBe(t, err, ErrOutcomeUnknown)
	if took := time.Since(begun); took < 2*unreachableMax {
		t.Errorf("given up after %v", took)
	}
}

// An interceptor that loses the options of a call must not make a write look as if it had not been sent.
func TestAWriteBehindACarelessInterceptorStaysUnknown(t *testing.T) {
	careless := func(
		ctx context.Context, method string, request, answer any, connection *grpc.ClientConn, invoke grpc.UnaryInvoker, _ ...grpc.CallOption,
	) error {
		return invoke(ctx, method, request, answer, connection)
	}
	script := &putScript{errors: []error{bareUnavailable}}
	for _, option := range []grpc.DialOption{grpc.WithUnaryInterceptor(careless), grpc.WithChainUnaryInterceptor(careless)} {
		client, _ := connect(t, Config{DialOptions: []grpc.DialOption{option}}, (&fake{onPut: script.next}).start(t))
		_, err := client.Put(context.Background(), "a", 1)
		mustBe(t, err, ErrOutcomeUnknown)
	}
}

func TestCancellingALoopEndsItAtTheNextEntry(t *testing.T) {
	items := make([]*pb.Item, 1000)
	for i := range items {
		items[i] = item(string(rune('a' + i)))
	}
	server := (&fake{
		onRange: func(*pb.RangeRequest) (*pb.RangeResponse, error) { return &pb.RangeResponse{Items: items}, nil },
	}).start(t)
	for _, method := range []string{"Range", "Scan"} {
		for _, end := range []error{context.Canceled, ErrClosed} {
			client, _ := connect(t, Config{}, server)
			ctx, cancel := context.WithCancel(context.Background())
			entries := client.Range(ctx)
			if method == "Scan" {
				entries = client.Scan(ctx)
			}
			seen, last := 0, error(nil)
			for _, err := range entries {
				if last = err; err != nil {
					break
				}
				if seen++; seen == 3 {
					if end == ErrClosed {
						_ = client.Close()
					} else {
						cancel()
					}
				}
			}
			cancel()
			if seen != 3 || !errors.Is(last, end) {
				t.Errorf("%s: %d entries and then %v, want 3 and %v", method, seen, last, end)
			}
		}
	}
}

func TestClosingAClientEndsAllThatItStarted(t *testing.T) {
	server := (&fake{
		onPut: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
			return nil, refusalWithRetry(codes.Unavailable, "NO_LEADER", 50*time.Second)
		},
		onGet: func(ctx context.Context, _ *pb.GetRequest) (*pb.GetResponse, error) { return nil, silent(ctx) },
		onRange: func(*pb.RangeRequest) (*pb.RangeResponse, error) {
			return nil, refusalWithRetry(codes.Unavailable, "NO_LEADER", 50*time.Second)
		},
		onRing: func(ctx context.Context) (*pb.GetRingResponse, error) { return nil, silent(ctx) },
	}).start(t)
	// Both server and client goroutines exit when the connection closes.
	before := runtime.NumGoroutine()
	client, err := New(Config{Endpoints: []string{server.address}, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 3)
	go func() { _, err := client.Put(context.Background(), "a", 1); ended <- err }()
	go func() { _, err := client.Get(context.Background(), "a"); ended <- err }()
	go func() {
		var last error
		for _, err := range client.Scan(context.Background()) {
			last = err
		}
		ended <- last
	}()
	eventually(t, "all three are under way", func() bool { return server.calls.Load() == 3 })
	if err := client.Close(); err != nil {
		t.Error(err)
	}
	for range 3 {
		select {
		case err := <-ended:
			// A put attempt may be in flight.
			if !errors.Is(err, ErrClosed) {
				t.Errorf("got %v, want %v", err, ErrClosed)
			}
		case <-time.After(10 * time.Second):
			t.Fatal("a call goes on after Close")
		}
	}
	eventually(t, "no goroutine is left", func() bool { return runtime.NumGoroutine() <= before })
}
