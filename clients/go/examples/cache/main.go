// Cache mirrors a key prefix with a watch, so that reads need no network call.
package main

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const prefix = "example/settings/"

// cache holds the entries under a prefix.
type cache struct {
	mutex    sync.RWMutex
	entries  map[string]*kvstore.Entry // readers see these
	newest   map[string]*kvstore.Entry // the same map, except while a snapshot is loading
	complete chan struct{}             // closed once all entries are loaded
	once     sync.Once
}

func newCache() *cache {
	return &cache{newest: make(map[string]*kvstore.Entry), complete: make(chan struct{})}
}

// follow updates the cache until ctx is done or the watch is rejected. Run it in a goroutine.
func (c *cache) follow(ctx context.Context, client *kvstore.Client) error {
	for change, err := range client.Watch(ctx, kvstore.WithPrefix(prefix), kvstore.WithState(), kvstore.WithProgress()) {
		if err != nil {
			return err
		}
		c.apply(change)
	}
	return nil
}

func (c *cache) apply(change *kvstore.Change) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	switch change.Kind {
	case kvstore.ChangeReset:
		// Readers keep the old entries until the new ones are complete.
		c.newest = make(map[string]*kvstore.Entry)
	case kvstore.ChangeProgress:
		c.entries = c.newest
		c.once.Do(func() { close(c.complete) })
	default:
		change.ApplyTo(c.newest)
	}
}

// get reads the cache. A missing key is nil.
func (c *cache) get(key string) *kvstore.Entry {
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	return c.entries[prefix+key]
}

func main() {
	client, err := kvstore.New(kvstore.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	if err := run(context.Background(), client); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, client *kvstore.Client) error {
	if _, err := client.Put(ctx, prefix+"color", "red"); err != nil {
		return err
	}
	settings := newCache()
	ctx, cancel := context.WithCancelCause(ctx)
	go func() { cancel(settings.follow(ctx, client)) }()
	select {
	case <-settings.complete:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	fmt.Println("at first:", settings.get("color").Text)

	if _, err := client.Put(ctx, prefix+"color", "blue", kvstore.WithTTL(time.Second)); err != nil {
		return err
	}
	for settings.get("color").Text != `"blue"` {
		time.Sleep(10 * time.Millisecond)
	}
	fmt.Println("changed:", settings.get("color").Text)
	for settings.get("color") != nil {
		time.Sleep(10 * time.Millisecond)
	}
	fmt.Println("expired: true")
	return nil
}
