package kvstore_test

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// relay proxies connections to a server, and drops or freezes them on demand.
type relay struct {
	listener net.Listener
	mutex    sync.Mutex
	open     []net.Conn
	frozen   atomic.Bool
	trigger  atomic.Pointer[string] // data that contains this text freezes the relay
}

func relayTo(t *testing.T, target string) *relay {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &relay{listener: listener}
	t.Cleanup(func() { _ = listener.Close(); r.cut() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", target)
			if err != nil {
				_ = near.Close()
				continue
			}
			r.mutex.Lock()
			r.open = append(r.open, near, far)
			r.mutex.Unlock()
			go r.forward(near, far)
			go r.forward(far, near)
		}
	}()
	return r
}

// forward copies data until the relay freezes, and leaves both connections open.
func (r *relay) forward(from, to net.Conn) {
	buffer := make([]byte, 32<<10)
	for {
		n, err := from.Read(buffer)
		if trigger := r.trigger.Load(); trigger != nil && bytes.Contains(buffer[:n], []byte(*trigger)) {
			r.frozen.Store(true)
		}
		if err != nil || r.frozen.Load() {
			return
		}
		_, _ = to.Write(buffer[:n])
	}
}

// cut closes all connections. New connections are still accepted.
func (r *relay) cut() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	for _, connection := range r.open {
		_ = connection.Close()
	}
	r.open = nil
}

func TestWatchOnANodeSurvivesACut(t *testing.T) {
	writer := serve(t)
	endpoint := sharedServer(t).Endpoint
	relay := relayTo(t, strings.TrimPrefix(endpoint, "http://"))
	watcher, err := kvstore.New(kvstore.Config{Endpoints: []string{relay.listener.Addr().String()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = watcher.Close() })
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	prefix := fmt.Sprintf("watch/%d/", time.Now().UnixNano())
	put := func(key string, ttl time.Duration) {
		t.Helper()
		if _, err := writer.Put(ctx, prefix+key, 1, kvstore.WithTTL(ttl)); err != nil {
			t.Fatal(err)
		}
	}
	var token string
	// expect reads the expected changes in any order, because changes in different shards are not ordered.
	expect := func(next func() (*kvstore.Change, error, bool), want ...string) {
		t.Helper()
		var all []string
		for len(all) < len(want) {
			change, err, _ := next()
			if err != nil {
				t.Fatalf("%v after %v, want %v", err, all, want)
			}
			if change.Kind != kvstore.ChangeProgress {
				all, token = append(all, strings.TrimPrefix(change.Key, prefix)+" "+string(change.Kind)), change.Token
			}
		}
		if slices.Sort(all); !slices.Equal(all, want) {
			t.Fatalf("told %v, want %v", all, want)
		}
	}

	put("a", time.Minute)
	next, stop := iter.Pull2(watcher.Watch(ctx, kvstore.WithPrefix(prefix), kvstore.WithState(), kvstore.WithProgress()))
	defer stop()
	expect(next, "a put")
	if change, err, _ := next(); err != nil || change.Kind != kvstore.ChangeProgress {
		t.Fatalf("told %v, %v; want that the state is complete", change, err)
	}
	relay.cut()
	put("b", time.Second)
	if _, err := writer.Delete(ctx, prefix+"a"); err != nil {
		t.Fatal(err)
	}
	expect(next, "a deleted", "b expired", "b put")
	relay.cut()
	put("c", time.Minute)
	expect(next, "c put")

	put("d", time.Minute)
	again, stop := iter.Pull2(writer.Watch(ctx, kvstore.WithPrefix(prefix), kvstore.WithToken(token)))
	defer stop()
	expect(again, "d put")
}
