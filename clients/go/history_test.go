package kvstore

import (
	"context"
	"errors"
	"log"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// scriptedHistory has a plan with two pages. It loses the first response to the first page, and rejects the second page.
type scriptedHistory struct {
	pb.UnimplementedHistoryServiceServer
	requestIDs chan string
}

func (scriptedHistory) EnableHistory(context.Context, *pb.EnableHistoryRequest) (*pb.EnableHistoryResponse, error) {
	return &pb.EnableHistoryResponse{Policy: &pb.HistoryPolicy{Prefix: "p/"}, Warning: "a probable mistake"}, nil
}

func (scriptedHistory) ListHistoryPolicies(context.Context, *pb.ListHistoryPoliciesRequest) (*pb.ListHistoryPoliciesResponse, error) {
	return &pb.ListHistoryPoliciesResponse{Policies: []*pb.HistoryPolicy{{Prefix: "o/", Ready: true}, {Prefix: "p/", Ready: true}}}, nil
}

func (scriptedHistory) PlanRollback(_ context.Context, request *pb.PlanRollbackRequest) (*pb.PlanRollbackResponse, error) {
	pages := map[string]*pb.PlanRollbackResponse{
		"":  {Steps: []*pb.RollbackStep{{Key: "a"}, {Key: "b"}}, NextPageToken: "1"},
		"1": {UnreachableKeys: []string{"c"}, NextPageToken: "2"},
		"2": {Steps: []*pb.RollbackStep{{Key: "d"}}},
	}
	return pages[request.PageToken], nil
}

func (s scriptedHistory) Rollback(_ context.Context, request *pb.RollbackRequest) (*pb.RollbackResponse, error) {
	code := []codes.Code{codes.Unavailable, codes.OK, codes.PermissionDenied}[len(s.requestIDs)]
	s.requestIDs <- request.GetRequestId()
	return &pb.RollbackResponse{}, status.Error(code, "scripted")
}

func (scriptedHistory) PurgeHistory(_ context.Context, request *pb.PurgeHistoryRequest) (*pb.PurgeHistoryResponse, error) {
	return map[string]*pb.PurgeHistoryResponse{"": {Purged: 2, NextPageToken: "1"}, "1": {Purged: 3}}[request.PageToken], nil
}

// quotaHistory accepts a rollback for each "+" in outcomes and rejects one for each "-". It repeats the last outcome.
type quotaHistory struct {
	pb.UnimplementedHistoryServiceServer
	outcomes string
	plan     *pb.PlanRollbackResponse
	requests chan *pb.RollbackRequest
}

func (s quotaHistory) PlanRollback(context.Context, *pb.PlanRollbackRequest) (*pb.PlanRollbackResponse, error) {
	return s.plan, nil
}

func (s quotaHistory) Rollback(_ context.Context, request *pb.RollbackRequest) (*pb.RollbackResponse, error) {
	outcome := s.outcomes[min(len(s.requests), len(s.outcomes)-1)]
	s.requests <- request
	if outcome == '-' {
		return nil, overQuota("t/")
	}
	return &pb.RollbackResponse{}, nil
}

func historyClient(t *testing.T, history pb.HistoryServiceServer) *Client {
	server := answering("a")
	server.history = history
	return connectWithRing(t, server)
}

func TestUnsafeHistoryArgumentsAreRejected(t *testing.T) {
	client := historyClient(t, scriptedHistory{})
	ctx := context.Background()

	mustBe(t, errorOf(client.Rollback(ctx, "a", 1)), ErrInvalidArgument)
	mustBe(t, errorOf(client.Rollback(ctx, "a", 0, WithIfVersion(1))), ErrInvalidArgument)
	mustBe(t, errorOf(client.PlanRollback(ctx, "a", time.Time{})), ErrInvalidArgument)
	mustBe(t, errorOf(client.EnableHistory(ctx, "a", WithKeep(90))), ErrInvalidArgument)
	mustBe(t, errorOf(client.EnableHistory(ctx, "a", WithGrace(90))), ErrInvalidArgument)
	mustBe(t, errorOf(client.EnableHistory(ctx, "a", WithDelimiter(":"))), ErrInvalidArgument)
	mustBe(t, errorOf(client.DisableHistoryPattern(ctx, "")), ErrInvalidArgument)
	mustBe(t, errorOf(client.PurgeHistoryPrefix(ctx, "")), ErrInvalidArgument)
	mustBe(t, errorOf(client.GetAt(ctx, "a", time.Time{})), ErrInvalidArgument)
	mustBe(t, errorOf(client.Persist(ctx, "a", WithComment("why"))), ErrInvalidArgument)
}

func TestEnableHistoryWaitsForItsPolicy(t *testing.T) {
	policy, err := historyClient(t, scriptedHistory{}).EnableHistory(context.Background(), "p/")
	if err != nil || !policy.Ready || policy.Prefix != "p/" {
		t.Fatalf("got %+v, %v", policy, err)
	}
}

func TestApplyRollbackRetriesAPageAndReportsItsProgress(t *testing.T) {
	sent := make(chan string, 3)
	client := historyClient(t, scriptedHistory{requestIDs: sent})
	ctx := context.Background()

	plan, err := client.PlanRollback(ctx, "", time.Now())
	if err != nil || len(plan.Pages) != 2 || !slices.Equal(plan.UnreachableKeys, []string{"c"}) {
		t.Fatalf("got %+v, %v", plan, err)
	}
	if _, err := client.ApplyRollback(ctx, plan); status.Code(err) != codes.FailedPrecondition || len(sent) > 0 {
		t.Fatalf("with an unreachable key: %v, %d requests", err, len(sent))
	}

	restored, err := client.ApplyRollback(ctx, plan, WithSkipUnreachable())
	mustBe(t, err, ErrPermissionDenied)
	if ids := []string{<-sent, <-sent, <-sent}; restored != 2 || ids[0] != ids[1] || ids[1] == ids[2] {
		t.Fatalf("restored %d keys with the request ids %q", restored, ids)
	}
}

func TestEnableHistoryPatternWaitsAndLogsTheWarning(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)

	policy, err := historyClient(t, scriptedHistory{}).EnableHistoryPattern(context.Background(), "p/")
	if err != nil || !policy.Ready || !strings.Contains(logged.String(), "a probable mistake") {
		t.Fatalf("got %+v, %v, and logged %q", policy, err, logged.String())
	}
}

func TestPrefixPurgeAddsUpItsPages(t *testing.T) {
	purged, err := historyClient(t, scriptedHistory{}).PurgeHistoryPrefix(context.Background(), "", WithAll())
	if err != nil || purged != 5 {
		t.Fatalf("got %d, %v", purged, err)
	}
}

func TestApplyRollbackPassesOnTheTTLOfEachStep(t *testing.T) {
	page := &pb.PlanRollbackResponse{Approximate: true}
	for _, ttl := range []*uint32{nil, new(uint32(0)), new(uint32(60))} {
		page.Steps = append(page.Steps, &pb.RollbackStep{Key: "a", ToVersion: new(uint64(1)), IfVersion: new(uint64(2)), Ttl: ttl})
	}
	server := quotaHistory{outcomes: "+", plan: page, requests: make(chan *pb.RollbackRequest, 1)}
	client := historyClient(t, server)

	plan, err := client.PlanRollback(context.Background(), "", time.Now())
	if err != nil || !plan.Approximate {
		t.Fatalf("got %+v, %v", plan, err)
	}
	if _, err := client.ApplyRollback(context.Background(), plan); err != nil {
		t.Fatal(err)
	}

	if sent := (<-server.requests).Steps; !proto.Equal(&pb.RollbackRequest{Steps: sent}, &pb.RollbackRequest{Steps: page.Steps}) {
		t.Fatalf("sent %v, want %v", sent, page.Steps)
	}
}

func TestApplyRollbackDefersPagesOverQuota(t *testing.T) {
	plan := &RollbackPlan{Pages: [][]RollbackStep{{{Key: "a"}}, {{Key: "b"}}}}
	for _, c := range []struct {
		outcomes, sent string
		restored       int
		err            error
	}{
		{"-+-+", "abaa", 2, nil},
		{"--", "ab", 0, ErrQuotaExceeded},
		{"-+-", "ab" + strings.Repeat("a", quotaRetries), 1, ErrQuotaExceeded},
	} {
		server := quotaHistory{outcomes: c.outcomes, requests: make(chan *pb.RollbackRequest, 100)}
		client := historyClient(t, server)
		client.sleep = func(context.Context, time.Duration) {}

		restored, err := client.ApplyRollback(context.Background(), plan)

		sent, ids := "", map[string]bool{}
		for range len(server.requests) {
			request := <-server.requests
			sent += request.Steps[0].Key
			ids[request.GetRequestId()] = true
		}
		if restored != c.restored || !errors.Is(err, c.err) || sent != c.sent || len(ids) != len(sent) {
			t.Errorf("%s: restored %d keys, %v; sent %q with %d request ids", c.outcomes, restored, err, sent, len(ids))
		}
	}
}
