// Faults that must fail only the calls that they concern, and leave the client usable.

package kvstore

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// faultyLinks dials the connections of a client.
type faultyLinks struct {
	network        *memoryNetwork
	handshakeDelay time.Duration
	opened         atomic.Int32
	// Connections with a number up to this one accept no more data, as if the node were frozen or a gateway had forgotten them.
	stalledUpTo atomic.Int32
}

type faultyLink struct {
	net.Conn
	links     *faultyLinks
	number    int32
	closed    chan struct{}
	closeOnce sync.Once
	readOnce  sync.Once
}

func (l *faultyLinks) connect(config Config, servers ...*fake) *Client {
	config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		connection, err := l.network.dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return &faultyLink{Conn: connection, links: l, number: l.opened.Add(1), closed: make(chan struct{})}, nil
	})}
	client, _ := connect(l.network.t, config, servers...)
	// Closing a stalled connection takes a few seconds in the background.
	l.network.t.Cleanup(func() {
		_ = client.Close()
		time.Sleep(time.Minute)
	})
	return client
}

func (l *faultyLink) Read(buffer []byte) (int, error) {
	l.readOnce.Do(func() { time.Sleep(l.links.handshakeDelay) })
	return l.Conn.Read(buffer)
}

func (l *faultyLink) Write(data []byte) (int, error) {
	if l.number <= l.links.stalledUpTo.Load() {
		<-l.closed
	}
	return l.Conn.Write(data)
}

func (l *faultyLink) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return l.Conn.Close()
}

// servingEverything returns a fake that serves gets and puts on every path, and retains none.
func servingEverything() *fake {
	server := answering("a")
	server.onPut = func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) { return &pb.PutResponse{}, nil }
	server.onShared, server.onSession = serveCalls(echo), serveCalls(echo)
	return server
}

func liveHeapBytes() int64 {
	// The second collection empties the buffer pools.
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestFrozenNodeMakesTheClientRetainNoExpiredValues(t *testing.T) {
	const callers, rounds = 30, 8
	for _, size := range []int{15 << 10, 100 << 10} {
		inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
			links := &faultyLinks{network: network}
			client := links.connect(Config{Timeout: 2 * time.Second}, servingEverything().startIn(network))
			mustGet(t, t.Context(), client, "a")
			value, before := make([]byte, size), liveHeapBytes()

			links.stalledUpTo.Store(1 << 30)
			for range rounds {
				inParallel(callers, func(int) {
					if _, err := client.PutRaw(t.Context(), "a", value); err == nil {
						t.Error("a frozen node has responded")
					}
				})
			}
			if retained, oneRound := liveHeapBytes()-before, int64(callers*size); retained > oneRound {
				t.Errorf("the client retains %d bytes, and one round of values has %d", retained, oneRound)
			}
		})
	}
}

func TestWriteThatExpiresInTheQueueHasAKnownOutcome(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		links := &faultyLinks{network: network}
		client := links.connect(Config{Timeout: time.Second / 2}, servingEverything().startIn(network))
		mustGet(t, t.Context(), client, "a")
		links.stalledUpTo.Store(1)

		const callers = 100
		var unknown atomic.Int32
		inParallel(callers, func(int) {
			if _, err := client.PutRaw(t.Context(), "a", make([]byte, 15<<10)); errors.Is(err, ErrOutcomeUnknown) {
				unknown.Add(1)
			}
		})
		if sent := unknown.Load(); sent == 0 || sent > callers/4 {
			t.Errorf("%d of %d writes have left the queue", sent, callers)
		}
	})
}

func TestForgottenConnectionsFailOnlyTheFirstCall(t *testing.T) {
	calls := map[string]func(*Client) error{
		"shared": func(c *Client) error { _, err := c.Get(context.Background(), "a"); return err },
		"unary":  func(c *Client) error { _, err := c.PutRaw(context.Background(), "a", make([]byte, 20<<10)); return err },
		"session": func(c *Client) error {
			session, err := c.Session(context.Background())
			if err != nil {
				return err
			}
			return session.Close()
		},
	}
	for name, call := range calls {
		for _, nodes := range []int{1, 2} {
			t.Run(fmt.Sprint(name, "/", nodes), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
					var servers []*fake
					for range nodes {
						servers = append(servers, servingEverything().startIn(network))
					}
					links := &faultyLinks{network: network}
					client := links.connect(Config{Timeout: time.Second, WithoutRouting: true}, servers...)
					for index := range nodes {
						client.preferred.Store(uint32(index))
						if err := call(client); err != nil {
							t.Fatal(err)
						}
					}

					synctest.Wait()
					links.stalledUpTo.Store(links.opened.Load())
					if err := call(client); err == nil {
						t.Fatal("the first call has succeeded")
					}
					if err := call(client); err != nil {
						t.Fatal(err)
					}
				})
			})
		}
	}
}

func TestTimeoutKeepsAConnectionThatHasResponses(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		server, _ := loggingFake()
		links := &faultyLinks{network: network}
		client := links.connect(Config{}, server.startIn(network))

		var slow sync.WaitGroup
		slow.Go(func() { _, _ = client.Get(t.Context(), "silent") })
		for range 20 {
			mustGet(t, t.Context(), client, "a")
			time.Sleep(connectionSilenceMax / 2)
		}
		slow.Wait()
		if opened := links.opened.Load(); opened != 1 {
			t.Fatalf("%d connections were opened", opened)
		}
	})
}

func TestSlowHandshakeDoesNotFailTheFirstCall(t *testing.T) {
	for delay, nodes := range map[time.Duration]int{1500 * time.Millisecond: 2, 4 * time.Second: 1} {
		inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
			var servers []*fake
			for range nodes {
				servers = append(servers, servingEverything().startIn(network))
			}
			links := &faultyLinks{network: network, handshakeDelay: delay}
			mustGet(t, t.Context(), links.connect(Config{}, servers...), "a")
		})
	}
}

func TestOversizedAndExpiringPutsFailNoOtherCall(t *testing.T) {
	client := clientOfLimitedNode(t, 100)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	var isDone atomic.Bool
	var neighbors sync.WaitGroup
	for range 4 {
		neighbors.Go(func() {
			for !isDone.Load() && !t.Failed() {
				mustGet(t, ctx, client, "a")
			}
		})
	}

	if _, err := client.PutRaw(ctx, "a", make([]byte, 20<<20)); err == nil {
		t.Error("the node has accepted 20 MiB")
	}
	value := make([]byte, 900_000)
	inParallel(30, func(i int) {
		hasty, cancel := context.WithTimeout(ctx, time.Duration(i+1)*time.Millisecond)
		defer cancel()
		_, _ = client.PutRaw(hasty, "large", value)
	})
	isDone.Store(true)
	neighbors.Wait()

	if _, err := client.Put(ctx, "a", 1); err != nil {
		t.Fatal(err)
	}
}

func TestInterruptedCallsLeaveNothingBehind(t *testing.T) {
	type panicKey struct{}
	hook := func(ctx context.Context, _ string) (TraceContext, func(error)) {
		return TraceContext{}, func(error) {
			if ctx.Value(panicKey{}) != nil {
				panic("in the hook")
			}
		}
	}
	client, _ := connect(t, Config{Hook: hook, Timeout: time.Minute}, servingEverything().start(t))

	inParallel(32, func(caller int) {
		for round := range 50 {
			func() {
				defer func() { _ = recover() }()
				ctx, cancel := context.WithCancel(context.WithValue(t.Context(), panicKey{}, true))
				go cancel()
				_, _ = client.Put(ctx, "a", 1)
			}()

			key := fmt.Sprint(caller, "/", round)
			if entry, err := client.Get(t.Context(), key); err != nil || entry.Key != key && entry.Key != "a" {
				t.Errorf("%s: %v, %v", key, entry, err)
			}
		}
	})
	if stream := client.endpoint().service.multiplexer.current.Load(); stream != nil && len(stream.waiting()) > 0 {
		t.Errorf("%d calls are left on the stream", len(stream.waiting()))
	}
}

// Virtual time stands still while a goroutine reads a socket, so no timer of the client fires.
func TestConcurrentCallsWorkUnderAnApplicationsFakeClock(t *testing.T) {
	server := servingEverything().start(t)
	synctest.Test(t, func(t *testing.T) {
		client, _ := connect(t, Config{}, server)
		inParallel(20, func(int) {
			if _, err := client.Put(t.Context(), "a", 1); err != nil {
				t.Error(err)
			}
		})
	})
}
