package kvstore

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// scriptedHistory has a plan with two pages. It loses the first response to the first page, and rejects the second page.
type scriptedHistory struct {
	pb.UnimplementedHistoryServiceServer
	requestIDs chan string
}

func (scriptedHistory) EnableHistory(context.Context, *pb.EnableHistoryRequest) (*pb.EnableHistoryResponse, error) {
	return &pb.EnableHistoryResponse{Policy: &pb.HistoryPolicy{Prefix: "p/"}}, nil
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

func historyClient(t *testing.T, version uint32, history scriptedHistory) *Client {
	server := answering("a")
	server.history = history
	return connectToVersion(t, version, server)
}

func TestCommentsNeverReachAnOldCluster(t *testing.T) {
	t.Parallel()
	client := historyClient(t, historyVersion-1, scriptedHistory{})
	ctx := context.Background()
	comment := WithComment("why")

	// A successful check for a lower version must not count.
	if _, err := client.Get(ctx, "a", WithPointer("")); err != nil {
		t.Fatal(err)
	}

	calls := []func() error{
		func() error { return errorOf(client.Put(ctx, "a", 1, comment)) },
		func() error { return errorOf(client.Patch(ctx, "a", JSONPatch(), comment)) },
		func() error { return errorOf(client.Delete(ctx, "a", comment)) },
		func() error { return errorOf(client.DeleteRange(ctx, WithAll(), comment)) },
		func() error { return errorOf(client.BatchPut(ctx, map[string]any{"a": 1}, comment)) },
		func() error { return errorOf(client.Txn(ctx, Do(OpDelete("a")), comment)) },
		func() error { return firstErrorOf(client.History(ctx, "a")) },
	}
	var group sync.WaitGroup
	failures := make([]error, len(calls))
	for i, call := range calls {
		group.Add(1)
		go func() { defer group.Done(); failures[i] = call() }()
	}
	group.Wait()

	for _, err := range failures {
		mustBe(t, err, ErrUnsupported)
	}
}

func TestUnsafeHistoryArgumentsAreRejected(t *testing.T) {
	client := historyClient(t, historyVersion, scriptedHistory{})
	ctx := context.Background()

	mustBe(t, errorOf(client.Rollback(ctx, "a", 1)), ErrInvalidArgument)
	mustBe(t, errorOf(client.Rollback(ctx, "a", 0, WithIfVersion(1))), ErrInvalidArgument)
	mustBe(t, errorOf(client.PlanRollback(ctx, "a", time.Time{})), ErrInvalidArgument)
	mustBe(t, errorOf(client.EnableHistory(ctx, "a", WithKeep(90))), ErrInvalidArgument)
	mustBe(t, errorOf(client.Persist(ctx, "a", WithComment("why"))), ErrInvalidArgument)
}

func TestEnableHistoryWaitsForItsPolicy(t *testing.T) {
	policy, err := historyClient(t, historyVersion, scriptedHistory{}).EnableHistory(context.Background(), "p/")
	if err != nil || !policy.Ready || policy.Prefix != "p/" {
		t.Fatalf("got %+v, %v", policy, err)
	}
}

func TestApplyRollbackRetriesAPageAndReportsItsProgress(t *testing.T) {
	sent := make(chan string, 3)
	client := historyClient(t, historyVersion, scriptedHistory{requestIDs: sent})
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
