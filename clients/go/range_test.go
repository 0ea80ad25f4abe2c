package kvstore

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// collectAll reads an entire range.
func collectAll(entries iter.Seq2[*Entry, error]) (taken []*Entry, err error) {
	for entry, err := range entries {
		if err != nil {
			return taken, err
		}
		taken = append(taken, entry)
	}
	return taken, nil
}

func firstError(entries iter.Seq2[*Entry, error]) error {
	_, err := collectAll(entries)
	return err
}

// paged serves the keys 0 to 9 in pages of the requested size (3 by default).
func paged(limits *[]string) *fake {
	return &fake{onRange: func(request *pb.RangeRequest) (*pb.RangeResponse, error) {
		size, at := 3, 0
		*limits = append(*limits, fmt.Sprint(request.Limit != nil, request.GetLimit()))
		if request.Limit != nil {
			size = int(request.GetLimit())
		}
		if size == 0 {
			return nil, refusal(codes.InvalidArgument, "INVALID_LIMIT")
		}
		if request.GetPageToken() != "" {
			_, _ = fmt.Sscan(request.GetPageToken(), &at)
		}
		page := &pb.RangeResponse{}
		for ; size > 0 && at < 10; size, at = size-1, at+1 {
			page.Items = append(page.Items, item(fmt.Sprint(at)))
		}
		if at < 10 {
			page.NextPageToken = fmt.Sprint(at)
		}
		return page, nil
	}}
}

func TestARangeFollowsItsPages(t *testing.T) {
	for _, c := range []struct {
		options []Option
		want    string
		limits  string
	}{
		{nil, "[0 1 2 3 4 5 6 7 8 9]", "[false 0 false 0 false 0 false 0]"},
		{[]Option{WithPageSize(5)}, "[0 1 2 3 4 5 6 7 8 9]", "[true 5 true 5]"},
		{[]Option{WithLimit(4)}, "[0 1 2 3]", "[true 4]"},
		{[]Option{WithLimit(4), WithPageSize(3)}, "[0 1 2 3]", "[true 3 true 1]"},
		{[]Option{WithLimit(3), WithPageSize(3)}, "[0 1 2]", "[true 3]"},
		{[]Option{WithLimit(100)}, "[0 1 2 3 4 5 6 7 8 9]", "[true 100]"},
		{[]Option{WithLimit(20_000)}, "[0 1 2 3 4 5 6 7 8 9]", "[false 0 false 0 false 0 false 0]"},
	} {
		var limits []string
		client, _ := connect(t, Config{}, paged(&limits).start(t))
		entries, err := collectAll(client.Range(context.Background(), c.options...))
		if err != nil || keysOf(entries) != c.want || fmt.Sprint(limits) != c.limits {
			t.Errorf("%s with limits %v, %v; want %s with %s", keysOf(entries), limits, err, c.want, c.limits)
		}
	}
}

func TestAServersLargePagesDoNotExceedTheLimit(t *testing.T) {
	client, _ := connect(t, Config{}, (&fake{onRange: func(*pb.RangeRequest) (*pb.RangeResponse, error) {
		page := &pb.RangeResponse{NextPageToken: "more"}
		for n := range 700 {
			page.Items = append(page.Items, item(fmt.Sprint(n)))
		}
		return page, nil
	}}).start(t))
	if entries, err := collectAll(client.Range(context.Background(), WithLimit(1300))); err != nil || len(entries) != 1300 {
		t.Fatalf("%d entries, %v", len(entries), err)
	}
}

func TestARangeIsLazyAndStartsAnew(t *testing.T) {
	var limits []string
	server := paged(&limits).start(t)
	client, _ := connect(t, Config{}, server)
	entries := client.Range(context.Background())
	if server.calls.Load() != 0 {
		t.Fatal("fetched before the loop")
	}
	for round := range 2 {
		taken := 0
		for range entries {
			if taken++; taken == 4 {
				break
			}
		}
		if calls := server.calls.Load(); calls != int32(2*(round+1)) {
			t.Fatalf("%d pages were fetched for 4 entries in pages of 3, round %d", calls, round)
		}
	}
}

func TestARangePageIsRetriedInTheMiddle(t *testing.T) {
	var limits []string
	server := paged(&limits)
	pages, failed := server.onRange, false
	server.onRange = func(request *pb.RangeRequest) (*pb.RangeResponse, error) {
		if request.GetPageToken() == "3" && !failed {
			failed = true
			return nil, noLeader
		}
		return pages(request)
	}
	client, _ := connect(t, Config{}, server.start(t))
	entries, err := collectAll(client.Range(context.Background()))
	if err != nil || len(entries) != 10 || !failed {
		t.Fatalf("%s, %v", keysOf(entries), err)
	}
}

func TestARangeEndsWithItsError(t *testing.T) {
	client, _ := connect(t, Config{}, paged(new([]string)).start(t))
	rounds := 0
	for entry, err := range client.Range(context.Background(), WithLimit(0)) {
		rounds++
		if mustBe(t, err, ErrInvalidArgument); entry != nil {
			t.Fatal("an entry beside the error")
		}
	}
	if rounds != 1 {
		t.Fatalf("%d rounds", rounds)
	}
}

func TestTheOptionsOfRangesReachTheServer(t *testing.T) {
	var got *pb.RangeRequest
	client, _ := connect(t, Config{}, (&fake{onRange: func(request *pb.RangeRequest) (*pb.RangeResponse, error) {
		got = request
		return &pb.RangeResponse{}, nil
	}}).start(t))
	options := []Option{
		WithPrefix("p"), WithStart("pa"), WithEnd("pz"), WithLimit(3), WithReverse(), WithKeysOnly(), WithConsistency(Stale),
	}
	want := &pb.RangeRequest{StartKey: "pa", EndKey: "pz", Prefix: new("p"), Limit: new(uint32(3)), Reverse: true, KeysOnly: true, Consistency: Stale}

	for name, entries := range map[string]iter.Seq2[*Entry, error]{
		"Range": client.Range(context.Background(), options...), "Scan": client.Scan(context.Background(), options...),
	} {
		got = nil
		if err := firstError(entries); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s: %v, %v; want %v", name, got, err, want)
		}
	}
}

func TestARepeatedBoundMayOnlyNarrowADelete(t *testing.T) {
	client, _ := connect(t, Config{}, (&fake{}).start(t))
	isSent := func(options ...Option) bool {
		_, err := client.DeleteRange(context.Background(), options...)
		return !errors.Is(err, ErrInvalidArgument)
	}

	for i, c := range []struct{ wide, narrow Option }{
		{WithPrefix("a/"), WithPrefix("a/b")},
		{WithStart("a"), WithStart("b")},
		{WithEnd("b"), WithEnd("a")},
		{WithEnd(""), WithEnd("a")},
	} {
		if !isSent(c.wide, c.narrow) || !isSent(c.wide, c.wide) {
			t.Errorf("case %d: a narrower or equal bound was rejected", i)
		}
		if isSent(c.narrow, c.wide) || isSent(c.wide, c.narrow, c.wide) {
			t.Errorf("case %d: a wider bound was accepted", i)
		}
	}
	if isSent(WithPrefix("a/"), WithPrefix("b/")) {
		t.Error("disjoint prefixes were accepted")
	}
}

func TestAReadUsesTheLastOfARepeatedBound(t *testing.T) {
	for _, call := range []calls{callRange, callScan, callListFolder, callCount} {
		if o, err := rangeOptions(call, []Option{WithPrefix("a/"), WithPrefix("b/")}); err != nil || *o.prefix != "b/" {
			t.Errorf("%s: prefix %q, error %v; want the last prefix", callNames[call], *o.prefix, err)
		}
	}

	// A reader may resume by appending a later start to its options.
	if o, err := rangeOptions(callRange, []Option{WithStart("a"), WithStart("b")}); err != nil || o.start != "b" {
		t.Errorf("start %q, error %v; want the last start", o.start, err)
	}
}
