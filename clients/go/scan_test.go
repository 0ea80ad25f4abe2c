package kvstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// scanServer serves the keys 0 to keys-1 in pages of at most 3.
type scanServer struct {
	keys int
	// Runs before each response. An error replaces the page.
	before   func(*pb.RangeRequest) error
	requests []*pb.RangeRequest
}

func (s *scanServer) fake() *fake {
	// By default, grpc would drop the connection of a slow scan because of its keepalive pings.
	allowPings := grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true})
	return &fake{options: []grpc.ServerOption{allowPings}, onRange: func(request *pb.RangeRequest) (*pb.RangeResponse, error) {
		s.requests = append(s.requests, request)
		if s.before != nil {
			if err := s.before(request); err != nil {
				return nil, err
			}
		}

		first, _ := strconv.Atoi(request.GetPageToken())
		end := min(first+3, s.keys)
		if request.Limit != nil {
			end = min(end, first+int(request.GetLimit()))
		}
		page := &pb.RangeResponse{}
		for n := first; n < end; n++ {
			page.Items = append(page.Items, item(strconv.Itoa(n)))
		}
		if end < s.keys {
			page.NextPageToken = strconv.Itoa(end)
		}
		return page, nil
	}}
}

// log formats each request as its consistency, "@token" and "/limit".
func (s *scanServer) log() string {
	var requests []string
	for _, request := range s.requests {
		text := strings.TrimPrefix(request.GetConsistency().String(), "CONSISTENCY_")
		if request.GetPageToken() != "" {
			text += "@" + request.GetPageToken()
		}
		if request.Limit != nil {
			text += fmt.Sprint("/", request.GetLimit())
		}
		requests = append(requests, text)
	}
	return strings.Join(requests, " ")
}

func TestScanTakesASnapshotOnlyForSeveralPages(t *testing.T) {
	for name, c := range map[string]struct {
		keys           int
		options        []Option
		want, requests string
	}{
		"empty":              {0, nil, "[]", "UNSPECIFIED"},
		"one page":           {3, nil, "[0 1 2]", "UNSPECIFIED"},
		"limit in one page":  {9, []Option{WithLimit(3)}, "[0 1 2]", "UNSPECIFIED/3"},
		"two pages":          {5, nil, "[0 1 2 3 4]", "UNSPECIFIED SNAPSHOT SNAPSHOT@3"},
		"limit in two pages": {9, []Option{WithLimit(4)}, "[0 1 2 3]", "UNSPECIFIED/4 SNAPSHOT/4 SNAPSHOT@3/1"},
		"linearizable":       {4, []Option{WithConsistency(Linearizable)}, "[0 1 2 3]", "LINEARIZABLE SNAPSHOT SNAPSHOT@3"},
		"snapshot":           {4, []Option{WithConsistency(Snapshot)}, "[0 1 2 3]", "SNAPSHOT SNAPSHOT@3"},
		"stale":              {4, []Option{WithConsistency(Stale)}, "[0 1 2 3]", "STALE STALE@3"},
		"lease":              {4, []Option{WithConsistency(Lease)}, "[0 1 2 3]", "LEASE LEASE@3"},
	} {
		server := &scanServer{keys: c.keys}
		client, _ := connect(t, Config{}, server.fake().start(t))
		entries, err := collectAll(client.Scan(t.Context(), c.options...))
		if err != nil || keysOf(entries) != c.want || server.log() != c.requests {
			t.Errorf("%s: %s, %v after %q; want %s after %q", name, keysOf(entries), err, server.log(), c.want, c.requests)
		}
	}
}

func TestScanRestartsWithTheSameQuery(t *testing.T) {
	server := &scanServer{keys: 4}
	client, _ := connect(t, Config{}, server.fake().start(t))
	err := firstError(client.Scan(t.Context(),
		WithPrefix("p"), WithStart("pa"), WithEnd("pz"), WithReverse(), WithFilter(Field("/a").Exists()), WithFields("/a")))
	if err != nil {
		t.Fatal(err)
	}

	first, second := server.requests[0], server.requests[1]
	first.Consistency = Snapshot
	if !proto.Equal(first, second) || !second.GetReverse() || len(second.GetFilter()) != 1 || len(second.GetFields()) != 1 {
		t.Fatalf("%v, then %v", first, second)
	}
}

func TestASlowScanRenewsItsSnapshot(t *testing.T) {
	snapshot := WithConsistency(Snapshot)
	for name, c := range map[string]struct {
		perEntry time.Duration
		options  []Option
		want     int
		requests string
	}{
		"fast":             {9 * time.Second, nil, 7, "UNSPECIFIED SNAPSHOT SNAPSHOT@3 SNAPSHOT@6"},
		"every entry":      {20 * time.Second, nil, 7, "UNSPECIFIED SNAPSHOT SNAPSHOT@3/1 SNAPSHOT@4/1 SNAPSHOT@5/1 SNAPSHOT@6/1"},
		"every other":      {10 * time.Second, []Option{snapshot}, 7, "SNAPSHOT SNAPSHOT@3/1 SNAPSHOT@4"},
		"up to the limit":  {20 * time.Second, []Option{snapshot, WithLimit(4)}, 4, "SNAPSHOT/4 SNAPSHOT@3/1"},
		"limit in buffer":  {20 * time.Second, []Option{snapshot, WithLimit(3)}, 3, "SNAPSHOT/3"},
		"without snapshot": {20 * time.Second, []Option{WithConsistency(Stale)}, 7, "STALE STALE@3 STALE@6"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
				server := &scanServer{keys: 7}
				client := network.connect(Config{}, server.fake().startIn(network))
				var keys []string
				for entry, err := range client.Scan(t.Context(), c.options...) {
					if err != nil {
						t.Fatal(err)
					}
					keys = append(keys, entry.Key)
					time.Sleep(c.perEntry)
				}
				if want := strings.Split("0123456", "")[:c.want]; !slices.Equal(keys, want) || server.log() != c.requests {
					t.Errorf("%v after %q; want %v after %q", keys, server.log(), want, c.requests)
				}
			})
		})
	}
}

func TestALostSnapshotEndsAScan(t *testing.T) {
	for _, c := range []struct {
		perEntry       time.Duration
		want, requests string
	}{
		{0, "[0 1 2]", "UNSPECIFIED SNAPSHOT SNAPSHOT@3"},
		{time.Minute, "[0]", "UNSPECIFIED SNAPSHOT SNAPSHOT@3/1"},
	} {
		inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
			server := &scanServer{keys: 7, before: func(request *pb.RangeRequest) error {
				if request.GetPageToken() != "" {
					return refusal(codes.FailedPrecondition, "SNAPSHOT_GONE")
				}
				return nil
			}}
			client := network.connect(Config{}, server.fake().startIn(network))
			var entries []*Entry
			var failures []error
			for entry, err := range client.Scan(t.Context()) {
				if err != nil {
					failures = append(failures, err)
					continue
				}
				entries = append(entries, entry)
				time.Sleep(c.perEntry)
			}
			if len(failures) != 1 || mustBe(t, failures[0], nil).Reason != "SNAPSHOT_GONE" || keysOf(entries) != c.want || server.log() != c.requests {
				t.Errorf("%s, %v after %q; want %s after %q", keysOf(entries), failures, server.log(), c.want, c.requests)
			}
		})
	}
}

func TestScanContinuesItsSnapshotAtTheNextEndpoint(t *testing.T) {
	first, second := &scanServer{keys: 7}, &scanServer{keys: 7}
	stopping := first.fake().start(t)
	client, _ := connect(t, Config{}, stopping, second.fake().start(t))
	var entries []*Entry
	for entry, err := range client.Scan(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		entries = append(entries, entry)
		stopping.server.Stop()
	}
	if keysOf(entries) != "[0 1 2 3 4 5 6]" || second.log() != "SNAPSHOT@3 SNAPSHOT@6" {
		t.Fatalf("%s after %q", keysOf(entries), second.log())
	}
}

func TestEachPageOfAScanGetsAllRetries(t *testing.T) {
	for failures, want := range map[int]error{retriesMax: nil, retriesMax + 1: ErrUnavailable} {
		server := &scanServer{keys: 7}
		server.before = func(*pb.RangeRequest) error {
			if len(server.requests)%(failures+1) != 0 {
				return noLeader
			}
			return nil
		}
		client, _ := connect(t, Config{}, server.fake().start(t))
		if entries, err := collectAll(client.Scan(t.Context())); !errors.Is(err, want) || err == nil && len(entries) != 7 {
			t.Errorf("%d failures for each page: %s, %v; want %v", failures, keysOf(entries), err, want)
		}
	}
}

func TestTheTimeoutCoversAPageAndTheDeadlineTheWholeScan(t *testing.T) {
	for name, c := range map[string]struct {
		perPage, perEntry, deadline time.Duration
		entries                     int
		want                        error
	}{
		"longer than the timeout": {perPage: 4 * time.Second, entries: 9},
		"silent node":             {perPage: 6 * time.Second, want: context.DeadlineExceeded},
		"slow pages":              {perPage: 4 * time.Second, deadline: 10 * time.Second, entries: 3, want: context.DeadlineExceeded},
		"slow loop":               {perEntry: 4 * time.Second, deadline: 6 * time.Second, entries: 2, want: context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
				server := &scanServer{keys: 9, before: func(*pb.RangeRequest) error {
					time.Sleep(c.perPage)
					return nil
				}}
				defer time.Sleep(c.perPage) // The last handler must return before the test does.
				client := network.connect(Config{Timeout: 5 * time.Second}, server.fake().startIn(network))
				ctx := t.Context()
				if c.deadline > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, c.deadline)
					defer cancel()
				}

				entries, last := 0, error(nil)
				for _, err := range client.Scan(ctx) {
					if last = err; err == nil {
						entries++
						time.Sleep(c.perEntry)
					}
				}
				if entries != c.entries || !errors.Is(last, c.want) {
					t.Errorf("%d entries and then %v, want %d and %v", entries, last, c.entries, c.want)
				}
			})
		})
	}
}
