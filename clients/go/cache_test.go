package kvstore

import (
	"context"
	"errors"
	"fmt"
	"log"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// watchFeed is a server whose watches send what the test queues.
type watchFeed struct {
	client        *Client
	steps         chan any // a response, or an error that ends the stream
	request       atomic.Pointer[pb.WatchRequest]
	opened, ended atomic.Int32
}

func newWatchFeed(t *testing.T, first any) *watchFeed {
	feed := &watchFeed{steps: make(chan any, 8)}
	feed.steps <- first
	feed.client = connectWithRing(t, &fake{onWatch: func(request *pb.WatchRequest, stream grpc.ServerStreamingServer[pb.WatchResponse]) error {
		feed.request.Store(request)
		feed.opened.Add(1)
		defer feed.ended.Add(1)
		for {
			select {
			case <-stream.Context().Done():
				return nil
			case step := <-feed.steps:
				if err, ok := step.(error); ok {
					return err
				}
				_ = stream.Send(step.(*pb.WatchResponse))
			}
		}
	}})
	return feed
}

// cache opens a cache and then cancels its context, which must not end the watch.
func (f *watchFeed) cache(t *testing.T, prefix string, given ...Option) *Cache {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cache, err := f.client.Cache(ctx, prefix, given...)
	if err != nil {
		t.Fatal(err)
	}
	return cache
}

func (f *watchFeed) awaitEnd(t *testing.T) {
	t.Helper()
	eventually(t, "the watch ends", func() bool { return f.ended.Load() == f.opened.Load() })
}

func cachedKeys(cache *Cache) string {
	entries, err := cache.Entries()
	if err != nil {
		return err.Error()
	}
	return keysOf(entries)
}

func TestCacheFollowsAFilteredPrefix(t *testing.T) {
	feed := newWatchFeed(t, message("a=1", "t1"))
	cache := feed.cache(t, "a", WithFilter(Field("/n").Exists()))
	if request := feed.request.Load(); !request.State || len(request.Filter) != 1 || strings.Join(request.Prefixes, ",") != "a" {
		t.Fatal(request)
	}
	for range 2 {
		entry, err := cache.Get("a")
		if err != nil || entry.Text != "1" {
			t.Fatal(entry, err)
		}
		entry.Text = "modified by the caller"
	}
	mustBe(t, errorOf(cache.Get("b")), ErrInvalidArgument)
	unmatched := message("a-2", "t2")
	unmatched.Events[0].Kind = pb.EventKind_EVENT_KIND_UNMATCHED
	feed.steps <- unmatched
	eventually(t, "the key is dropped", func() bool { return cachedKeys(cache) == "[]" })
}

func TestCacheServesTheOldStateUntilAResetCompletes(t *testing.T) {
	feed := newWatchFeed(t, message("a=1", "t1"))
	cache, loaded := feed.cache(t, ""), time.Now()
	feed.steps <- reset(message("b=1", ""))
	feed.steps <- gone
	eventually(t, "the watch reconnects", func() bool { return feed.opened.Load() == 2 })
	resumed := time.Now()
	if keys := cachedKeys(cache); keys != "[a]" || cache.Age() < resumed.Sub(loaded) {
		t.Fatal(keys, cache.Age())
	}
	feed.steps <- message("d=1 c=1", "t2")
	eventually(t, "the state is swapped", func() bool { return cachedKeys(cache) != "[a]" })
	if keys := cachedKeys(cache); keys != "[c d]" || cache.Age() > time.Since(resumed) {
		t.Fatal(keys, cache.Age())
	}
}

func TestCacheWithAnIncompleteStateTimesOut(t *testing.T) {
	feed := newWatchFeed(t, message("a=1", ""))
	feed.client.timeout = 200 * time.Millisecond
	if _, err := feed.client.Cache(context.Background(), ""); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	feed.awaitEnd(t)
}

func TestCacheReportsAFinalError(t *testing.T) {
	feed := newWatchFeed(t, refused.end)
	mustBe(t, errorOf(feed.client.Cache(context.Background(), "")), ErrPermissionDenied)
	feed.steps <- message("a=1", "t1")
	cache := feed.cache(t, "")
	feed.steps <- refused.end
	eventually(t, "reads fail", func() bool { return errorOf(cache.Len()) != nil })
	mustBe(t, errorOf(cache.Get("a")), ErrPermissionDenied)
}

func TestCacheFailsAboveItsBounds(t *testing.T) {
	for want, bound := range map[string]Option{
		"WithMaxKeys of at least 3, but it is 2":  WithMaxKeys(2),
		"WithMaxBytes of at least 6, but it is 4": WithMaxBytes(4),
	} {
		// Resets, overwrites and removals free their share of the bound.
		feed := newWatchFeed(t, message("x=1 y=1", ""))
		feed.steps <- reset(message("a=1 b=1 a=2 z-2 b~1 c=3", "t1"))
		mustBe(t, errorOf(feed.client.Cache(context.Background(), "", WithMaxKeys(0))), ErrInvalidArgument)
		cache := feed.cache(t, "", bound)
		feed.steps <- message("d=4", "t2")
		feed.awaitEnd(t)
		if failure := mustBe(t, errorOf(cache.Get("a")), nil); failure.Reason != "CACHE_TOO_LARGE" || !strings.Contains(failure.Message, want) {
			t.Error(failure)
		}
	}
}

func TestCacheReadsFailAfterClose(t *testing.T) {
	for _, end := range []func(*Cache) error{(*Cache).Close, func(cache *Cache) error { return cache.client.Close() }} {
		feed := newWatchFeed(t, message("a=1", "t1"))
		cache := feed.cache(t, "")
		_ = end(cache)
		mustBe(t, errorOf(cache.Get("a")), ErrClosed)
		feed.awaitEnd(t)
		_ = cache.Close()
	}
}

func TestCacheCallbackReceivesAppliedChangesUntilItCloses(t *testing.T) {
	var calls []string
	feed := newWatchFeed(t, message("a=1 b=1 c=1", "t1"))
	cache := feed.cache(t, "", WithOnChange(func(cache *Cache, change CacheChange) error {
		calls = append(calls, fmt.Sprintf("%s %d>%d %s", change.Key, versionOf(change.Previous), versionOf(change.Current), cachedKeys(cache)))
		if change.Key == "d" {
			return cache.Close()
		}
		return nil
	}))

	feed.steps <- message("a=2 z-2 b-2", "t2")
	feed.steps <- reset(message("a=2 d=3 e=3", "t3"))
	feed.awaitEnd(t)
	<-cache.done

	if got := strings.Join(calls, ", "); got != "a 1>2 [a c], b 1>0 [a c], c 1>0 [a d e], d 0>3 [a d e]" {
		t.Error(got)
	}
	mustBe(t, errorOf(cache.Len()), ErrClosed)
}

func TestFailingCallbackFailsTheCache(t *testing.T) {
	for want, callback := range map[string]func(*Cache, CacheChange) error{
		"no space":   func(*Cache, CacheChange) error { return errors.New("no space") },
		"on purpose": func(*Cache, CacheChange) error { panic("on purpose") },
		"goroutine":  func(*Cache, CacheChange) error { runtime.Goexit(); return nil },
	} {
		feed := newWatchFeed(t, message("a=1", "t1"))
		cache := feed.cache(t, "", WithOnChange(callback))
		feed.steps <- message("a=2 b=2", "t2")
		feed.awaitEnd(t)

		if failure := mustBe(t, errorOf(cache.Len()), nil); failure.Reason != "CALLBACK_FAILED" || !strings.Contains(failure.Message, want) {
			t.Error(failure)
		}
	}
}

func TestCacheAppliesAllChangesUpToATokenBeforeItCallsBack(t *testing.T) {
	feed := newWatchFeed(t, message("a=1", "t1"))
	seen := make(chan string, 3)
	feed.cache(t, "", WithOnChange(func(cache *Cache, change CacheChange) error {
		seen <- change.Key + cachedKeys(cache)
		return nil
	}))

	feed.steps <- message("b=2", "")
	feed.steps <- message("a-3 c=4", "t2")
	if calls := <-seen + <-seen + <-seen; calls != "b[b c]a[b c]c[b c]" {
		t.Fatal(calls)
	}
}

func TestTypedCacheWithoutACallbackLogsAnInvalidValue(t *testing.T) {
	defer log.SetOutput(log.Writer())
	var logged strings.Builder
	log.SetOutput(&logged)

	cache := newWatchFeed(t, message("a=1", "t1")).cache(t, "", WithValidation[string](nil))
	if keys := cachedKeys(cache); keys != "[]" || !strings.Contains(logged.String(), "ignores an invalid value") {
		t.Fatal(keys, logged.String())
	}
}
