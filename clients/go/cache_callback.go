package kvstore

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
)

// CacheChange is a change that a [Cache] has applied; see [WithOnChange].
type CacheChange struct {
	Key string
	// Previous is nil if the key is new to the cache.
	Previous *Entry
	// Current is nil if the key has left the cache.
	Current *Entry
}

// WithOnChange calls callback for each change, one call at a time and in order, after the cache has applied all changes
// that arrived with it. The initial state causes no calls, and a reload causes one for each key that differs. For Cache.
//
// The callback may read or close the cache. Changes are not queued, so a slow callback delays the cache. If it returns
// an error or panics, the application has missed a change, so every later read fails with the reason CALLBACK_FAILED.
func WithOnChange(callback func(*Cache, CacheChange) error) Option {
	return option("WithOnChange", callCache, func(o *options) { o.onChange = callback })
}

// WithValidation gives the cache the type T, so that it ignores each value that [As] cannot decode as a T. The key keeps
// its last valid entry, if it had one. The cache passes the [ErrDecode] to onInvalid, or logs it if that is nil. For Cache.
func WithValidation[T any](onInvalid func(error)) Option {
	if onInvalid == nil {
		onInvalid = func(err error) { slog.Warn("kvstore: the cache ignores an invalid value", "error", err) }
	}

	return option("WithValidation", callCache, func(o *options) {
		o.accepts = func(entry *Entry) bool {
			_, err := decodeAs[T](entry)
			if err != nil {
				onInvalid(err)
			}
			return err == nil
		}
	})
}

// validated returns change, or else a put of the key's last valid entry, or else nil.
func (c *Cache) validated(change *Change) *Change {
	isValid := c.accepts == nil || change.Entry == nil
	if !isValid {
		c.call("WithValidation", change.Key, func() error { isValid = c.accepts(change.Entry); return nil })
	}
	if isValid {
		return change
	}
	if c.isLoaded {
		return nil
	}

	// After a reset, the last valid entry is still in the visible state.
	kept := *change
	kept.Entry = nil
	_ = c.read(func() { kept.Entry = cmp.Or(c.latest[change.Key], c.visible[change.Key]) })
	if kept.Entry == nil {
		return nil
	}
	return &kept
}

// differs ignores the remaining TTL, because it depends on when an entry was read.
func (c CacheChange) differs() bool {
	if c.Previous == nil || c.Current == nil {
		return c.Previous != c.Current
	}
	return c.Previous.Version != c.Current.Version || c.Previous.Text != c.Current.Text || !bytes.Equal(c.Previous.Raw, c.Current.Raw)
}

// changesBetween returns the differences between two states, in key order.
func changesBetween(previous, current map[string]*Entry) (changes []CacheChange) {
	for key, entry := range previous {
		if current[key] == nil {
			changes = append(changes, CacheChange{key, entry, nil})
		}
	}
	for key, entry := range current {
		if change := (CacheChange{key, previous[key], entry}); change.differs() {
			changes = append(changes, change)
		}
	}

	slices.SortFunc(changes, func(a, b CacheChange) int { return strings.Compare(a.Key, b.Key) })
	return changes
}

func (c *Cache) notify(change CacheChange) {
	c.call("WithOnChange", change.Key, func() error {
		return c.onChange(c, CacheChange{change.Key, cloneEntry(change.Previous), cloneEntry(change.Current)})
	})
}

// call runs the callback of an option unless the cache has ended, and fails the cache if the callback fails. It holds
// no lock during the call, so that the callback can use the cache.
func (c *Cache) call(option, key string, callback func() error) {
	if err := c.read(func() { c.inCallback.Store(true) }); err != nil {
		return
	}

	cause := errors.New("it ended its goroutine")
	defer func() {
		c.inCallback.Store(false)
		if value := recover(); value != nil {
			cause = fmt.Errorf("panic: %v", value)
		}

		if cause != nil {
			c.fail(&Error{Code: codes.Unknown, Reason: reasonCallbackFailed, cause: cause, Message: fmt.Sprintf(
				"the cache's %s callback failed for %q: %v; fix the cause and open a new cache", option, key, cause)})
		}
	}()
	cause = callback()
}
