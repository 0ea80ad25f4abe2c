// Tests of timeouts. They run in virtual time, which advances only while every goroutine is blocked, so the speed of
// the machine cannot affect them.

package kvstore

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// memoryNetwork replaces TCP, because a goroutine that waits for a socket keeps virtual time from advancing.
type memoryNetwork struct {
	t         *testing.T
	lastPort  int
	listeners sync.Map // by address
}

func inVirtualTime(t *testing.T, test func(*testing.T, *memoryNetwork)) {
	synctest.Test(t, func(t *testing.T) { test(t, &memoryNetwork{t: t}) })
}

func (n *memoryNetwork) unusedAddress() string {
	n.lastPort++
	return fmt.Sprint("127.0.0.1:", n.lastPort)
}

func (n *memoryNetwork) dial(ctx context.Context, address string) (net.Conn, error) {
	if listener, found := n.listeners.Load(address); found {
		return listener.(*bufconn.Listener).DialContext(ctx)
	}
	return nil, syscall.ECONNREFUSED
}

// connect returns a client that sleeps for the average backoff.
func (n *memoryNetwork) connect(config Config, servers ...*fake) *Client {
	config.DialOptions = append(config.DialOptions, grpc.WithContextDialer(n.dial))
	client, _ := connect(n.t, config, servers...)
	client.random = func(bound time.Duration) time.Duration { return bound / 2 }
	client.sleep = sleep
	return client
}

// startIn starts the server, or restarts it at its former address.
func (f *fake) startIn(network *memoryNetwork) *fake {
	if f.address == "" {
		f.address = network.unusedAddress()
	}

	listener := bufconn.Listen(1 << 16)
	network.listeners.Store(f.address, listener)
	return f.serve(network.t, listener)
}

func TestAnEndpointThatAnswersTooLateIsLeftByTheNextCall(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		release := make(chan struct{})
		late := (&fake{onGet: func(context.Context, *pb.GetRequest) (*pb.GetResponse, error) {
			<-release
			return nil, noLeader
		}}).startIn(network)
		defer close(release)
		client := network.connect(Config{Timeout: 200 * time.Millisecond}, late, answering("well").startIn(network))
		_, err := client.Get(context.Background(), "a")
		mustBe(t, err, nil)
		if entry, err := client.Get(context.Background(), "a"); err != nil || entry.Key != "well" {
			t.Fatalf("%v, %v", entry, err)
		}
	})
}

func TestEveryCallHasADeadline(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		var left time.Duration
		server := (&fake{onGet: func(ctx context.Context, _ *pb.GetRequest) (*pb.GetResponse, error) {
			deadline, given := ctx.Deadline()
			if !given {
				return nil, status.Error(codes.FailedPrecondition, "no deadline")
			}
			left = time.Until(deadline)
			return &pb.GetResponse{Key: "a"}, nil
		}}).startIn(network)
		hour, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		cases := []struct {
			ctx     context.Context
			timeout time.Duration
			want    time.Duration
		}{
			{context.Background(), 0, 5 * time.Second},
			{context.Background(), time.Minute, time.Minute},
			{hour, time.Minute, time.Hour},
		}
		for _, c := range cases {
			client := network.connect(Config{Timeout: c.timeout}, server)
			if _, err := client.Get(c.ctx, "a"); err != nil {
				t.Fatal(err)
			}
			if left != c.want {
				t.Errorf("the server saw %v left, want %v", left, c.want)
			}
		}
	})
}

func TestTheDeadlineCoversAllRetries(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		server := (&fake{onPut: (&putScript{errors: []error{noLeader}}).next}).startIn(network)
		client := network.connect(Config{Timeout: 100 * time.Millisecond}, server)
		started := time.Now()
		_, err := client.Put(context.Background(), "a", 1)
		// The deadline may expire during a backoff or during an attempt.
		if !errors.Is(err, ErrUnavailable) && !errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("got %v", err)
		}
		if took := time.Since(started); took > client.timeout || server.calls.Load() < 2 {
			t.Fatalf("took %v, %d attempts", took, server.calls.Load())
		}
	})
}

func TestASilentServerLeavesAWriteUnknownAndAReadLate(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		server := (&fake{
			onGet: func(ctx context.Context, _ *pb.GetRequest) (*pb.GetResponse, error) { return nil, silent(ctx) },
			onPut: func(ctx context.Context, _ *pb.PutRequest) (*pb.PutResponse, error) { return nil, silent(ctx) },
		}).startIn(network)
		client := network.connect(Config{Timeout: 50 * time.Millisecond}, server)
		_, err := client.Get(context.Background(), "a")
		if failure := mustBe(t, err, nil); failure.Code != codes.DeadlineExceeded || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("read: %+v", failure)
		}
		_, err = client.Put(context.Background(), "a", 1)
		if failure := mustBe(t, err, ErrOutcomeUnknown); failure.Code != codes.DeadlineExceeded || failure.Reason != "" {
			t.Fatalf("write: %+v", failure)
		}
	})
}

func TestCloseDoesNotWaitForEver(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		server := (&fake{onSession: func(stream *fakeStream) error {
			_ = stream.SendHeader(nil)
			return silent(stream.Context())
		}}).startIn(network)
		client := network.connect(Config{Timeout: 100 * time.Millisecond}, server)
		session, err := client.Session(context.Background())
		if err != nil {
			t.Fatal(err)
		}
		put := session.Put(context.Background(), "a", 1)
		if err := session.Close(); err == nil {
			t.Fatal("closed as if all were well")
		}
		_, err = put.Wait(context.Background())
		mustBe(t, err, ErrOutcomeUnknown)
	})
}

func TestOpeningASessionHasADeadlineThatItsLifeHasNot(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		var deaf atomic.Bool
		deaf.Store(true)
		server := (&fake{onSession: func(stream *fakeStream) error {
			if deaf.Load() {
				return silent(stream.Context())
			}
			return serveCalls(echo)(stream)
		}}).startIn(network)
		timeout := 500 * time.Millisecond
		client := network.connect(Config{Timeout: timeout}, server)
		_, err := client.Session(context.Background())
		if mustBe(t, err, nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		deaf.Store(false)
		session, err := client.Session(context.Background())
		if err != nil {
			t.Fatal(err)
		}
		for started := time.Now(); time.Since(started) < 3*timeout; time.Sleep(timeout / 2) {
			if _, err := session.Get(context.Background(), "a").Wait(context.Background()); err != nil {
				t.Fatalf("after %v: %v", time.Since(started), err)
			}
		}
		if err := session.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

func TestNobodyAtAnyEndpointIsToldWithinASecond(t *testing.T) {
	ctx := context.Background()
	for name, call := range map[string]func(*Client) error{
		"Put":      func(c *Client) error { _, err := c.Put(ctx, "a", 1); return err },
		"Delete":   func(c *Client) error { _, err := c.Delete(ctx, "a"); return err },
		"BatchPut": func(c *Client) error { _, err := c.BatchPut(ctx, map[string]any{"a": 1}); return err },
		"Get":      func(c *Client) error { _, err := c.Get(ctx, "a"); return err },
		"Range":    func(c *Client) error { return firstError(c.Range(ctx)) },
		"Scan":     func(c *Client) error { return firstError(c.Scan(ctx)) },
		"Session":  func(c *Client) error { _, err := c.Session(ctx); return err },
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
				client := network.connect(Config{Endpoints: []string{network.unusedAddress(), network.unusedAddress()}, Timeout: time.Minute})
				begun := time.Now()
				failure := mustBe(t, call(client), ErrUnavailable)
				if took := time.Since(begun); took != unreachableMax {
					t.Errorf("told after %v, want %v", took, unreachableMax)
				}
				if !strings.HasPrefix(failure.Message, "no connection to a node, nothing was sent: ") || !strings.Contains(failure.Message, "connection refused") {
					t.Errorf("the message is %q", failure.Message)
				}
			})
		})
	}
}

// grpc's growing reconnect backoff must not exceed the time for which a call retries.
func TestANodeThatWasGoneForLongIsFoundByTheNextCall(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		server := (&fake{onPut: (&putScript{errors: []error{nil}}).next}).startIn(network)
		server.server.Stop()
		client := network.connect(Config{Endpoints: []string{server.address}})
		for range 3 {
			_, err := client.Put(context.Background(), "a", 1)
			mustBe(t, err, ErrUnavailable)
		}
		server.startIn(network)
		if _, err := client.Put(context.Background(), "a", 1); err != nil {
			t.Fatal(err)
		}
	})
}
