// clients/pipelining tests the rules that all clients share. These tests cover exact times and Go's own features.

package kvstore

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

func mustGet(t *testing.T, ctx context.Context, client *Client, key string) {
	t.Helper()
	if _, err := client.Get(ctx, key); err != nil {
		t.Error(err)
	}
}

func inParallel(count int, call func(int)) {
	var group sync.WaitGroup
	for i := range count {
		group.Go(func() { call(i) })
	}
	group.Wait()
}

func TestFirstBurstSharesAStreamThatInterceptorsSee(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		addHeader := func(
			ctx context.Context, description *grpc.StreamDesc, connection *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			return open(metadata.AppendToOutgoingContext(ctx, "x-caller", "1"), description, connection, method, options...)
		}
		server, log := loggingFake()
		client := network.connect(Config{DialOptions: []grpc.DialOption{grpc.WithStreamInterceptor(addHeader)}}, server.startIn(network))

		begun := time.Now()
		inParallel(300, func(i int) {
			if entry, err := client.Get(t.Context(), fmt.Sprint(i)); err != nil || entry.Key != fmt.Sprint(i) {
				t.Errorf("%d: %v, %v", i, entry, err)
			}
		})
		if took := time.Since(begun); took != 0 {
			t.Errorf("the calls waited %v for a timer", took)
		}
		if last := log.last(); last.index != 299 || metadata.ValueFromIncomingContext(last.stream.Context(), "x-caller") == nil {
			t.Errorf("the last call has the index %d, want 299 on a stream with the interceptor's header", last.index)
		}
	})
}

func TestCallOnTheStreamEndsExactlyAtItsDeadline(t *testing.T) {
	for _, timeout := range []time.Duration{time.Millisecond, tickInterval + 1, 2*tickInterval + 1, 5 * time.Second} {
		inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
			server := &fake{onShared: func(stream *fakeStream) error {
				_ = stream.SendHeader(nil)
				return silent(stream.Context())
			}}
			client := network.connect(Config{Timeout: timeout}, server.startIn(network))

			begun := time.Now()
			_, err := client.Put(t.Context(), "a", 1)
			if mustBe(t, err, ErrOutcomeUnknown); !errors.Is(err, context.DeadlineExceeded) || time.Since(begun) != timeout {
				t.Errorf("%v after %v, want a timeout after %v", err, time.Since(begun), timeout)
			}
		})
	}
}

func TestStreamIsReplacedWhenIdleOldOrItsTokenChanges(t *testing.T) {
	directory := fill(t, t.TempDir(), map[string]string{tokenFile: testToken})
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		server, log := loggingFake()
		client := network.connect(Config{Endpoints: []string{plainScheme + server.startIn(network).address}, Security: directory})
		streamAfter := func(pause time.Duration) *fakeStream {
			time.Sleep(pause)
			synctest.Wait()
			mustGet(t, t.Context(), client, "a")
			return log.last().stream
		}

		first := streamAfter(0)
		second := streamAfter(sharedStreamIdleMax)
		if second == first || first.Context().Err() == nil {
			t.Fatal("the idle stream is still open")
		}

		opened := time.Now()
		for time.Since(opened) <= sharedStreamAgeMax && streamAfter(sharedStreamIdleMax/2) == second {
		}
		if age := time.Since(opened); age != sharedStreamAgeMax {
			t.Fatalf("the busy stream was used for %v", age)
		}

		fill(t, directory, map[string]string{tokenFile: "kvt_new"})
		streamAfter(tokenKept / 2)
		if got := metadata.ValueFromIncomingContext(streamAfter(tokenKept/2).Context(), "authorization"); !slices.Equal(got, []string{"Bearer kvt_new"}) {
			t.Fatalf("the stream has the credentials %q", got)
		}
	})
}

// Such a proxy forwards the response headers after a half-close, which must not count as support for streams.
func TestCallsStayUnaryBehindAProxyThatBuffersRequests(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		server := answering("unary")
		server.onShared = func(stream *fakeStream) error {
			if _, err := stream.Recv(); err == nil {
				t.Error("a call was sent on the stream")
			}
			return stream.SendHeader(nil)
		}
		client := network.connect(Config{}, server.startIn(network))

		for _, want := range []time.Duration{headersWait, 0, 0} {
			begun := time.Now()
			mustGet(t, t.Context(), client, "a")
			if took := time.Since(begun); took != want {
				t.Errorf("the call took %v, want %v", took, want)
			}
			time.Sleep(2 * sharedStreamAgeMax)
		}
	})
}

func TestEpochOnTheStreamRefreshesTheRing(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		var epoch atomic.Uint64
		epoch.Store(1)
		server := &fake{onShared: serveCalls(func(call *fakeCall) *pb.PipelinedResult {
			_ = call.stream.multiplexServer.Send(&pb.PipelineResponse{Epoch: epoch.Load()})
			return echo(call)
		})}
		server.onRing = func(context.Context) (*pb.GetRingResponse, error) { return ringOf(epoch.Load(), server.address), nil }
		client := network.connect(Config{}, server.startIn(network))

		for _, want := range []int32{1, 2} {
			epoch.Store(uint64(want))
			for range 3 {
				mustGet(t, t.Context(), client, "a")
				time.Sleep(2 * ringPauseFirst)
			}
			if rings := server.rings.Load(); rings != want {
				t.Fatalf("the ring was fetched %d times, want %d", rings, want)
			}
		}
	})
}

func TestIndexesWrapAround(t *testing.T) {
	stream := newCallStream(func() {})
	stream.nextIndex = math.MaxUint32
	first, second := &streamCall{}, &streamCall{}
	stream.add(first)
	stream.add(second)
	stream.takeMessage()

	calls, err := stream.takeCalls([]*pb.PipelinedResult{{Index: 0}, {Index: math.MaxUint32}}, nil)
	if err != nil || !slices.Equal(calls, []*streamCall{second, first}) {
		t.Fatalf("%v, %v", calls, err)
	}
}
