package kvstore_test

import (
	"context"
	"fmt"
	"io"
	"iter"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// relay proxies connections to a server, and drops them on demand.
type relay struct {
	listener net.Listener
	mutex    sync.Mutex
	open     []net.Conn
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
			go func() { _, _ = io.Copy(far, near) }()
			go func() { _, _ = io.Copy(near, far) }()
		}
	}()
	return r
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
	endpoint, _, _ := strings.Cut(os.Getenv("KVSTORE_ENDPOINTS"), ",")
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
