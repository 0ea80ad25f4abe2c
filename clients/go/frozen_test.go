package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// frozenCase has a client whose first endpoint is a relay that can freeze, and whose second is the node itself.
type frozenCase struct {
	*testing.T
	ctx            context.Context
	client, direct *kvstore.Client
	relay          *relay
	key            string
}

func newFrozenCase(t *testing.T) frozenCase {
	direct := serve(t)
	node := sharedServer(t).Endpoint
	relay := relayTo(t, strings.TrimPrefix(node, "http://"))
	endpoints := []string{relay.listener.Addr().String(), node}
	client := succeeds(kvstore.New(kvstore.Config{Endpoints: endpoints, Timeout: 10 * time.Second, WithoutRouting: true}))(t)
	t.Cleanup(func() { _ = client.Close() })

	// A deadline would replace the client's timeout.
	ctx, cancel := context.WithCancel(context.Background())
	time.AfterFunc(time.Minute, cancel)
	t.Cleanup(cancel)
	return frozenCase{t, ctx, client, direct, relay, "p" + randomHex()}
}

func (c frozenCase) check(_ any, err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c frozenCase) await(holds func() bool) {
	for !holds() && c.ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
}

// follow reads the first item of a stream, freezes the relay, and expects an item for a later put.
func follow[T any](c frozenCase, items iter.Seq2[T, error]) {
	c.check(c.direct.Put(c.ctx, c.key, 1))
	next, stop := iter.Pull2(items)
	defer stop()
	item, err, _ := next()
	c.check(item, err)

	c.relay.frozen.Store(true)
	c.check(c.direct.Put(c.ctx, c.key, 2))
	item, err, _ = next()
	c.check(item, err)
}

func (c frozenCase) cache(options ...kvstore.Option) {
	cache := succeeds(c.client.Cache(c.ctx, c.key, options...))(c.T)

	c.relay.frozen.Store(true)
	c.check(c.direct.PutText(c.ctx, c.key, `{"a":1}`))
	c.await(func() bool { return succeeds(cache.Len())(c.T) == 1 })
	c.check(nil, c.ctx.Err())
}

// scan freezes the relay at the response with the second of three pages.
func (c frozenCase) scan() {
	var want []string
	batch := map[string]string{}
	for n := range 2500 {
		key := fmt.Sprintf("%s/%04d", c.key, n)
		want, batch[key] = append(want, key), "1"
	}
	c.check(c.direct.BatchPutText(c.ctx, batch))

	c.relay.trigger.Store(&want[1500])
	var keys []string
	for entry, err := range c.client.Scan(c.ctx, kvstore.WithPrefix(c.key)) {
		c.check(entry, err)
		keys = append(keys, entry.Key)
	}
	if !slices.Equal(keys, want) {
		c.Fatalf("%d keys, want %d in order", len(keys), len(want))
	}
}

func (c frozenCase) session() {
	session := succeeds(c.client.Session(c.ctx))(c.T)
	if !c.relay.frozen.Swap(true) {
		if _, err := session.Put(c.ctx, c.key, 1).Wait(c.ctx); !errors.Is(err, kvstore.ErrOutcomeUnknown) {
			c.Fatal(err)
		}
		c.check(c.client.Get(c.ctx, c.key)) // Times out unless the client has left the endpoint.
		session = succeeds(c.client.Session(c.ctx))(c.T)
	}
	c.check(session.Put(c.ctx, c.key, 2).Wait(c.ctx))
}

// contend holds the lock until the relay freezes, which it does when a waiter's watch reports the holder.
func (c frozenCase) contend() {
	holder := "the first holder"
	lock := succeeds(c.direct.Lock(c.ctx, c.key, kvstore.WithHolder(holder)))(c.T)
	c.relay.trigger.Store(&holder)
	go func() {
		c.await(c.relay.frozen.Load)
		_ = lock.Release()
	}()
}

// Not parallel, because its load could make the other cases hedge and leave their relay before it freezes.
func TestScanLeavesAFrozenNode(t *testing.T) {
	for name, prepare := range map[string]func(frozenCase){
		"before connecting": func(c frozenCase) { c.relay.frozen.Store(true) },
		"with an open connection": func(c frozenCase) {
			c.check(c.client.Get(c.ctx, c.key))
			c.relay.frozen.Store(true)
		},
		"in the second page": func(frozenCase) {},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFrozenCase(t)
			prepare(c)
			c.scan()
		})
	}
}

func TestStreamingCallsLeaveAFrozenNode(t *testing.T) {
	t.Parallel()

	// The cases mostly wait, so they all run at once, which t.Parallel would not allow.
	var running sync.WaitGroup
	defer running.Wait()
	run := func(name string, prepare, call func(frozenCase)) {
		running.Go(func() {
			t.Run(name, func(t *testing.T) {
				c := newFrozenCase(t)
				prepare(c)
				call(c)
			})
		})
	}

	calls := map[string]func(frozenCase){
		"watch":          func(c frozenCase) { follow(c, c.client.Watch(c.ctx, kvstore.WithKeys(c.key), kvstore.WithState())) },
		"observe":        func(c frozenCase) { follow(c, c.client.Election(c.key).Observe(c.ctx)) },
		"cache":          func(c frozenCase) { c.cache() },
		"filtered cache": func(c frozenCase) { c.cache(kvstore.WithFilter(kvstore.Field("/a").Exists())) },
		"session":        frozenCase.session,
		"lock":           func(c frozenCase) { c.check(c.client.Lock(c.ctx, c.key)) },
		"campaign":       func(c frozenCase) { c.check(c.client.Election(c.key).Campaign(c.ctx, 1)) },
	}
	for name, call := range calls {
		run(name+" before connecting", func(c frozenCase) { c.relay.frozen.Store(true) }, call)
		run(name+" with open connections", func(c frozenCase) {
			c.check(c.client.Get(c.ctx, c.key))
			c.check(c.client.Session(c.ctx))
			c.relay.frozen.Store(true)
		}, call)

		if name != "lock" && name != "campaign" {
			run(name+" in mid-stream", func(c frozenCase) { c.check(c.client.Get(c.ctx, c.key)) }, call)
			continue
		}
		run(name+" at the grant", func(c frozenCase) {
			c.check(c.client.TryLock(c.ctx, c.key+"/other")) // Fetches the default TTL.
			c.relay.frozen.Store(true)
		}, call)
		run(name+" at the put", func(c frozenCase) { c.relay.trigger.Store(&c.key) }, call)
		run(name+" while waiting", frozenCase.contend, call)
	}
}
