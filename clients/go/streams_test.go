package kvstore

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
)

// StartTestNode starts a node with one setting. TestMain provides it, because importing kvstoretest here would be a cycle.
var StartTestNode func(t *testing.T, setting string, value any) Config

// clientOfLimitedNode starts a node that allows limit streams per connection, and returns a client for it.
func clientOfLimitedNode(t *testing.T, limit int, options ...grpc.DialOption) *Client {
	t.Helper()
	if testing.Short() {
		t.Skip("needs a server: run without -short")
	}

	config := StartTestNode(t, "kvstore.http2.max-concurrent-streams", limit)
	config.DialOptions = options
	config.WithoutRouting = true
	client, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// startWatches starts count watches at once and waits until all are established. Each ends at its first put, and the
// returned counter reports how many have received one.
func startWatches(ctx context.Context, t *testing.T, client *Client, count int32) *atomic.Int32 {
	t.Helper()
	var established, notified atomic.Int32
	for range count {
		go func() {
			establish := sync.OnceFunc(func() { established.Add(1) })
			for change, err := range client.Watch(ctx, WithProgress()) {
				if err != nil {
					return
				}
				establish()
				if change.Kind == ChangePut {
					notified.Add(1)
					return
				}
			}
		}()
	}
	eventually(t, "all watches are established", func() bool { return established.Load() == count })
	return &notified
}

func TestStreamsBeyondTheLimitStartAndDoNotBlockOtherCalls(t *testing.T) {
	for limit, count := range map[int]int32{1024: 1100, 100: 200, 2: 30} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			client := clientOfLimitedNode(t, limit)
			ctx := context.Background()
			notified := startWatches(ctx, t, client, count)
			if _, err := client.Get(ctx, "a"); err != nil {
				t.Fatal(err)
			}
			for range 3 {
				session, err := client.Session(ctx)
				if err != nil {
					t.Fatal(err)
				}
				defer session.Close()
			}
			if _, err := client.Put(ctx, "a", 1); err != nil {
				t.Fatal(err)
			}
			eventually(t, "all watches receive the put", func() bool { return notified.Load() == count })
		})
	}
}

// countedConnection calls closed when it is closed.
type countedConnection struct {
	net.Conn
	closed func()
}

func (c countedConnection) Close() error {
	c.closed()
	return c.Conn.Close()
}

func TestStreamConnectionsAreReusedAndCloseWhenIdle(t *testing.T) {
	var open atomic.Int32
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		open.Add(1)
		return countedConnection{connection, sync.OnceFunc(func() { open.Add(-1) })}, nil
	}
	client := clientOfLimitedNode(t, 100, grpc.WithContextDialer(dial))
	client.streamIdleTimeout = 200 * time.Millisecond
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if _, err := client.Get(ctx, "a"); err != nil {
		t.Fatal(err)
	}
	notified := startWatches(context.Background(), t, client, 1)
	for range 2 * streamsPerConnection {
		for _, err := range client.Watch(ctx, WithProgress()) {
			if err != nil {
				t.Fatal(err)
			}
			break
		}
	}
	if got := open.Load(); got != 2 {
		t.Fatalf("%d connections after sequential watches, want 2", got)
	}
	startWatches(ctx, t, client, 2*streamsPerConnection)
	if got := open.Load(); got < 4 {
		t.Fatalf("%d connections, want at least 4", got)
	}
	cancel()
	eventually(t, "the idle connections close", func() bool { return open.Load() == 2 })
	if _, err := client.Put(context.Background(), "a", 1); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the remaining watch receives the put", func() bool { return notified.Load() == 1 })
	_ = client.Close()
	eventually(t, "Close closes all connections", func() bool { return open.Load() == 0 })
}
