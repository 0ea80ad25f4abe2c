package kvstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// scriptedQueries returns its responses in order, and repeats the last. A nil page is an Unavailable error.
type scriptedQueries struct {
	pb.UnimplementedQueryServiceServer
	mutex    sync.Mutex
	pages    []*pb.QueryResponse
	listings [][]*pb.Index
	outage   int // the number of ListIndexes calls that fail first
	warning  string
	requests []*pb.QueryRequest
}

func nextScripted[T any](script *[]T) T {
	next := (*script)[0]
	if len(*script) > 1 {
		*script = (*script)[1:]
	}
	return next
}

func (s *scriptedQueries) Query(_ context.Context, request *pb.QueryRequest) (*pb.QueryResponse, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.requests = append(s.requests, request)
	if page := nextScripted(&s.pages); page != nil {
		return page, nil
	}
	return nil, status.Error(codes.Unavailable, "restarting")
}

func (s *scriptedQueries) CreateIndex(_ context.Context, request *pb.CreateIndexRequest) (*pb.CreateIndexResponse, error) {
	return &pb.CreateIndexResponse{Index: &pb.Index{Name: request.GetName()}, Created: true, Warning: s.warning}, nil
}

func (s *scriptedQueries) ListIndexes(context.Context, *pb.ListIndexesRequest) (*pb.ListIndexesResponse, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.outage > 0 {
		s.outage--
		return nil, status.Error(codes.Unavailable, "restarting")
	}
	return &pb.ListIndexesResponse{Indexes: nextScripted(&s.listings)}, nil
}

func (s *scriptedQueries) connect(t *testing.T) *Client {
	t.Helper()
	client, _ := connect(t, Config{}, (&fake{queries: s}).start(t))
	return client
}

func (s *scriptedQueries) received() []*pb.QueryRequest {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return slices.Clone(s.requests)
}

func TestQueryRetriesAndPagesUpToItsLimit(t *testing.T) {
	server := &scriptedQueries{pages: []*pb.QueryResponse{
		{Items: []*pb.Item{{Key: "b"}, {Key: "a"}}, NextPageToken: "1"}, nil, {NextPageToken: "2"},
		{Items: []*pb.Item{{Key: "c"}}, NextPageToken: "3"},
	}}
	tests := WithMembership(Field("/t").Contains("y"), Field("/s").OneOf([]string(nil)))

	var keys, sent []string
	for entry, err := range server.connect(t).Query(context.Background(), tests, WithOrderBy(""), WithLimit(3), WithPageSize(2)) {
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, entry.Key)
	}

	for _, request := range server.received() {
		sent = append(sent, fmt.Sprint(request.GetPageToken(), ":", request.GetLimit()))
	}
	if !slices.Equal(keys, []string{"b", "a", "c"}) || !slices.Equal(sent, []string{":2", "1:1", "1:1", "2:1"}) {
		t.Fatalf("got the keys %v from the pages %v", keys, sent)
	}
	last := server.received()[3]
	if last.OrderBy == nil || last.Membership[0].GetContains() != `"y"` || last.Membership[1].GetOneOf() != "[]" {
		t.Fatalf("sent %v", last)
	}
}

func TestQueryPageAndQueryCountPassTokens(t *testing.T) {
	server := &scriptedQueries{pages: []*pb.QueryResponse{{NextPageToken: "2"}, {Count: 2, NextPageToken: "c"}, {Count: 3}}}
	client := server.connect(t)

	page, err := client.QueryPage(context.Background(), WithPageToken("1"), WithLimit(7))
	if err != nil || page.NextPageToken != "2" {
		t.Fatalf("got %v, %v", page, err)
	}
	if count, err := client.QueryCount(context.Background()); count != 5 || err != nil {
		t.Fatalf("got %d, %v", count, err)
	}

	sent := server.received()
	if sent[0].PageToken != "1" || sent[0].GetLimit() != 7 || !sent[2].CountOnly || sent[2].PageToken != "c" {
		t.Fatalf("sent %v", sent)
	}
}

func TestUnimplementedMethodIsUnsupported(t *testing.T) {
	client, _ := connect(t, Config{}, (&fake{}).start(t))
	ctx := context.Background()

	failures := map[string]error{}
	for _, err := range client.Query(ctx) {
		failures["Query"] = err
	}
	_, failures["QueryPage"] = client.QueryPage(ctx)
	_, failures["QueryCount"] = client.QueryCount(ctx)
	_, failures["Explain"] = client.Explain(ctx)
	_, failures["CreateIndex"] = client.CreateIndex(ctx, IndexDefinition{Name: "i"})
	_, failures["ListIndexes"] = client.ListIndexes(ctx)
	_, failures["DropIndex"] = client.DropIndex(ctx, "i")

	for _, name := range []string{"Query", "QueryPage", "QueryCount", "Explain", "CreateIndex", "ListIndexes", "DropIndex"} {
		if !errors.Is(failures[name], ErrUnsupported) {
			t.Errorf("%s: got %v", name, failures[name])
		}
	}
}

func TestStatisticsDistinguishZeroFromUnknown(t *testing.T) {
	client := (&scriptedQueries{
		pages:    []*pb.QueryResponse{{Plan: &pb.QueryPlan{RowsExamined: 1, EntriesExamined: 2, RowsSkipped: 3}}},
		listings: [][]*pb.Index{{{Reads: new(uint64)}}},
	}).connect(t)

	plan, err := client.Explain(context.Background())
	if err != nil || plan.RowsExamined != 1 || plan.EntriesExamined != 2 || plan.RowsSkipped != 3 {
		t.Fatalf("got %+v, %v", plan, err)
	}

	stats, err := client.ListIndexes(context.Background())
	if err != nil || stats[0].SizeBytes != nil || *stats[0].Reads != 0 || !stats[0].LastRead.IsZero() {
		t.Fatalf("got %+v, %v", stats, err)
	}
}

func TestQueryOptionsAreRejectedElsewhere(t *testing.T) {
	for _, option := range []Option{
		WithOrderBy("/a"), WithPageToken("1"), WithSort("/a"), WithIgnoreCase("/a"), WithIndex("i"),
	} {
		for _, call := range []calls{callRange, callScan, callListFolder, callCount, callWatch, callCache, callTxn, callDeleteRange} {
			if _, err := collect(call, []Option{option}); !errors.Is(err, ErrInvalidArgument) {
				t.Errorf("%s in %s: got %v", option.name, callNames[call], err)
			}
		}
	}
}

func TestMembershipIsRejectedWhereNoRequestCarriesIt(t *testing.T) {
	for _, call := range []calls{callListFolder, callWatch, callCache, callTxn, callDeleteRange} {
		mustBe(t, errorOf(collect(call, []Option{WithMembership(Field("/t").Contains(1))})), ErrInvalidArgument)
	}
}

func TestCreateIndexWaitsForTheBuild(t *testing.T) {
	ctx, definition := context.Background(), IndexDefinition{Name: "i", Fields: []string{"/a"}}
	building, ready := []*pb.Index{{Name: "h", Ready: true}, {Name: "i"}}, []*pb.Index{{Name: "i", Ready: true}}
	client := (&scriptedQueries{outage: retriesMax + 5, listings: [][]*pb.Index{building, ready, nil, building}}).connect(t)

	if index, err := client.CreateIndex(ctx, definition, WithoutWait()); err != nil || index.Ready {
		t.Fatalf("without a wait: got %v, %v", index, err)
	}
	if index, err := client.CreateIndex(ctx, definition); err != nil || !index.Ready || index.Name != "i" {
		t.Fatalf("with a wait: got %v, %v", index, err)
	}

	var failure *Error
	if _, err := client.CreateIndex(ctx, definition); !errors.As(err, &failure) || failure.Metadata["index"] != "i" {
		t.Fatalf("after a drop: got %v", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	client.sleep = func(context.Context, time.Duration) { cancel() }
	if _, err := client.CreateIndex(ctx, definition); !errors.Is(err, context.Canceled) {
		t.Fatalf("after a cancellation: got %v", err)
	}
}
