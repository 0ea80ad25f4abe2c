package kvstore

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	defaultCacheKeys  = 100_000
	defaultCacheBytes = 64 << 20
)

// WithMaxKeys limits the number of cached entries. The default is 100,000. For Cache.
func WithMaxKeys(keys int) Option {
	return sizeBound("WithMaxKeys", callCache, keys, func(o *options) { o.maxKeys = keys })
}

// WithMaxBytes limits the total size of the cached keys and values. The default is 64 MiB. For Cache.
// For CreateFeed, it limits the unacknowledged changes, to at least 1 MiB and by default 1 GiB.
func WithMaxBytes(size int) Option {
	return sizeBound("WithMaxBytes", callCache|callCreateFeed, size, func(o *options) { o.maxBytes, o.feedBytes = size, new(uint64(size)) })
}

func sizeBound(name string, calls calls, bound int, set func(*options)) Option {
	return Option{name, calls, func(o *options) error {
		if bound < 1 {
			return invalid(reasonInvalidOption, "%s is %d; it must be at least 1", name, bound)
		}
		set(o)
		return nil
	}}
}

// Cache is an eventually consistent, in-memory copy of the keys under a prefix. It is safe for concurrent use.
//
// During an outage, it serves its last state; see [Cache.Age]. After a non-retryable error, reads return that
// error. Once the cache or its client is closed, reads return [ErrClosed].
type Cache struct {
	client            *Client
	prefix            string
	maxKeys, maxBytes int
	cancel            context.CancelFunc // ends the watch
	ready             chan struct{}      // closed when the initial state is complete
	done              chan struct{}      // closed when the watch has ended
	onChange          func(*Cache, CacheChange) error
	accepts           func(*Entry) bool // nil without validation
	inCallback        atomic.Bool

	mutex        sync.RWMutex
	visible      map[string]*Entry
	latest       map[string]*Entry // receives the changes; the same map as visible, except while a state is loading
	isLoaded     bool              // latest is the same map as visible
	latestBytes  int
	pending      []*Change // the changes since the last progress event, unless a state is loading
	progressTime time.Time
	failure      error
}

// Cache loads the keys under prefix, and keeps them current with a watch until [Cache.Close]. The deadline and
// cancellation of ctx apply only to loading.
//
// Options: [WithFilter], [WithMaxKeys], [WithMaxBytes], [WithOnChange], [WithValidation]. A cache never evicts: if it
// would exceed a bound, it fails with the reason CACHE_TOO_LARGE.
func (c *Client) Cache(ctx context.Context, prefix string, given ...Option) (*Cache, error) {
	o, err := collect(callCache, given)
	if err != nil {
		return nil, err
	}
	if err := c.mayBegin(ctx); err != nil {
		return nil, err
	}

	ctx, cancel := deadline(ctx, c.timeout)
	defer cancel()

	watch := []Option{WithState(), WithProgress(), option("WithFilter", callWatch, func(w *options) { w.filter = o.filter })}
	if prefix != "" {
		watch = append(watch, WithPrefix(prefix))
	}
	// Keep the context's values, because they may carry credentials.
	background, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	cache := &Cache{
		client: c, prefix: prefix, maxKeys: o.maxKeys, maxBytes: o.maxBytes, cancel: func() { stop(nil) },
		ready: make(chan struct{}), done: make(chan struct{}), latest: make(map[string]*Entry), onChange: o.onChange,
		accepts: o.accepts,
	}
	go cache.follow(c.changes(background, c.timeoutOf(ctx), watch))

	select {
	case <-cache.ready:
		return cache, nil
	case <-cache.done:
		return nil, cache.failure
	case <-ctx.Done():
		stop(ctx.Err()) // After a timeout, the watch moves the client to the next endpoint.
		_ = cache.Close()
		failure := &Error{Message: fmt.Sprintf("the cache of %q did not finish loading: %v", prefix, ctx.Err())}
		failure.endedBy(ctx.Err())
		return nil, failure
	}
}

// Get returns a copy of the entry, or nil if the key is missing or fails the filter. The key includes the prefix;
// any other key is an [ErrInvalidArgument].
func (c *Cache) Get(key string) (entry *Entry, err error) {
	if !strings.HasPrefix(key, c.prefix) {
		return nil, invalid(reasonInvalidKey, "the key %q is outside the cached prefix %q", key, c.prefix)
	}
	err = c.read(func() { entry = c.visible[key] })
	return cloneEntry(entry), err
}

// Entries returns a copy of all entries, in key order.
func (c *Cache) Entries() (entries []*Entry, err error) {
	err = c.read(func() { entries = slices.Collect(maps.Values(c.visible)) })
	for i, entry := range entries {
		entries[i] = cloneEntry(entry)
	}
	slices.SortFunc(entries, func(a, b *Entry) int { return strings.Compare(a.Key, b.Key) })
	return entries, err
}

// Len returns the number of entries.
func (c *Cache) Len() (keys int, err error) {
	err = c.read(func() { keys = len(c.visible) })
	return keys, err
}

// Age returns the time since the cache was last known to be current. It stays below about 30 s while the watch
// is healthy.
func (c *Cache) Age() time.Duration {
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	return time.Since(c.progressTime)
}

// Close ends the watch and drops the entries. It may be called more than once, and always returns nil. It does not
// wait for a running change callback, because that callback may be the caller.
func (c *Cache) Close() error {
	c.mutex.Lock()
	c.failure = closed("the cache")
	c.mutex.Unlock()
	c.cancel()

	if !c.inCallback.Load() {
		<-c.done
	}
	return nil
}

// read runs view under the read lock, unless the cache has failed or is closed.
func (c *Cache) read(view func()) error {
	if c.client.closed.Load() {
		return closed("the client")
	}
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	if c.failure == nil {
		view()
	}
	return c.failure
}

func (c *Cache) follow(changes iter.Seq2[*Change, error]) {
	defer close(c.done)
	defer c.cancel()
	for change, err := range changes {
		if err == nil {
			err = c.applyAndNotify(change)
		}
		if err != nil {
			c.fail(err)
			return
		}
	}
}

func (c *Cache) fail(err error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.failure == nil {
		c.failure = err
	}
	c.visible, c.latest, c.pending = nil, nil, nil
}

func (c *Cache) applyAndNotify(change *Change) error {
	if change = c.validated(change); change == nil {
		return c.read(func() {})
	}

	applied, err := c.apply(change)
	if err != nil {
		return err
	}

	for _, each := range applied {
		c.notify(each)
	}
	// The callback may have failed, or closed the cache.
	return c.read(func() {})
}

// apply updates the cache, and returns the changes that the callback must receive. Changes become visible only at a
// progress event, because a transaction may be incomplete before that.
func (c *Cache) apply(change *Change) (applied []CacheChange, err error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	switch {
	case change.Kind == ChangeReset:
		c.latest, c.latestBytes, c.pending = make(map[string]*Entry), 0, nil
		c.isLoaded = false
	case change.Kind == ChangeProgress:
		applied = c.publish()
	case c.isLoaded:
		c.pending = append(c.pending, change)
	default:
		c.update(change)
	}

	if c.latestBytes > c.maxBytes {
		return nil, c.tooLarge("WithMaxBytes", c.latestBytes, c.maxBytes)
	}
	if len(c.latest) > c.maxKeys {
		return nil, c.tooLarge("WithMaxKeys", len(c.latest), c.maxKeys)
	}
	return applied, nil
}

// publish makes the pending changes or the loaded state visible, and returns the changes for the callback.
func (c *Cache) publish() (applied []CacheChange) {
	for _, change := range c.pending {
		if effect := c.update(change); c.onChange != nil && effect.differs() {
			applied = append(applied, effect)
		}
	}
	c.pending = nil

	c.progressTime = time.Now()
	if c.visible == nil {
		close(c.ready)
	} else if !c.isLoaded && c.onChange != nil {
		applied = changesBetween(c.visible, c.latest)
	}
	c.visible = c.latest
	c.isLoaded = true
	return applied
}

func (c *Cache) update(change *Change) CacheChange {
	previous := c.latest[change.Key]
	c.latestBytes += entrySize(change.Entry) - entrySize(previous)
	change.ApplyTo(c.latest)
	return CacheChange{change.Key, previous, change.Entry}
}

func (c *Cache) tooLarge(option string, size, allowed int) error {
	return &Error{Code: codes.OutOfRange, Reason: reasonCacheTooLarge, Message: fmt.Sprintf(
		"the cache of %q needs a %s of at least %d, but it is %d; raise it, or use a longer prefix or a filter",
		c.prefix, option, size, allowed)}
}

func entrySize(entry *Entry) int {
	if entry == nil {
		return 0
	}
	return len(entry.Key) + len(entry.Text) + len(entry.Raw)
}

// cloneEntry copies an entry, so that a caller cannot modify what other readers see.
func cloneEntry(entry *Entry) *Entry {
	if entry == nil {
		return nil
	}
	clone := *entry
	clone.Raw = bytes.Clone(entry.Raw)
	return &clone
}
