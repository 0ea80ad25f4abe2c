package kvstore

import (
	"context"
	"log"
	"strings"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// scriptedTotals returns its totals on the second page.
type scriptedTotals struct {
	pb.UnimplementedAggregationServiceServer
}

func (scriptedTotals) Aggregate(_ context.Context, request *pb.AggregateRequest) (*pb.AggregateResponse, error) {
	if request.PageToken == "" {
		return &pb.AggregateResponse{NextPageToken: "more"}, nil
	}
	return &pb.AggregateResponse{Groups: []*pb.AggregateGroup{{Count: 7}}}, nil
}

func overQuota(tenant string) error {
	return withTenant(codes.ResourceExhausted, reasonQuota, tenant)
}

func withTenant(code codes.Code, reason, tenant string) error {
	info := &errdetails.ErrorInfo{Domain: errorDomain, Reason: reason, Metadata: map[string]string{"tenant": tenant}}
	detailed, err := status.New(code, "full").WithDetails(info)
	if err != nil {
		panic(err)
	}
	return detailed.Err()
}

func TestQuotaErrorIsFinalAndKeepsTheEndpoint(t *testing.T) {
	ctx := context.Background()
	script := &putScript{errors: []error{overQuota("t/a/"), overQuota(""), refusal(codes.ResourceExhausted, reasonQuota)}}
	spare := &putScript{errors: []error{nil}}
	client, _ := connect(t, Config{}, (&fake{onPut: script.next}).start(t), (&fake{onPut: spare.next}).start(t))

	for _, tenant := range []string{"t/a/", ""} {
		if failure := mustBe(t, errorOf(client.Put(ctx, "a", 1)), ErrQuotaExceeded); failure.Metadata["tenant"] != tenant {
			t.Fatalf("got %v, want the tenant %q", failure.Metadata, tenant)
		}
	}

	if _, err := client.Put(ctx, "a", 1); err != nil {
		t.Fatalf("a limit without a tenant was not retried: %v", err)
	}
}

func TestPartialWriteOverQuotaIsFinal(t *testing.T) {
	script := &putScript{errors: []error{withTenant(codes.DeadlineExceeded, "OUTCOME_UNKNOWN", ""), nil}}
	client, _ := connect(t, Config{}, (&fake{onPut: script.next}).start(t))

	mustBe(t, errorOf(client.Put(context.Background(), "a", 1)), ErrOutcomeUnknown)
}

func TestTimeQueryEncodesItsOperand(t *testing.T) {
	queries := &scriptedQueries{pages: []*pb.QueryResponse{{NextPageToken: "more"}, {}}}
	client := connectWithRing(t, &fake{queries: queries})
	before := Field("/a").Less(time.Date(2026, 3, 1, 9, 0, 0, 0, time.FixedZone("", 3600)))

	if _, err := client.QueryCount(context.Background(), WithFilter(before), WithAsTime("/a")); err != nil {
		t.Fatal(err)
	}
	if sent := queries.received(); len(sent) != 2 || sent[1].Filter[0].GetLess() != `"2026-03-01T09:00:00+01:00"` {
		t.Fatalf("sent %v", sent)
	}
}

func TestAggregateFollowsTokensAndRejectsAnOrder(t *testing.T) {
	client := connectWithRing(t, &fake{totals: scriptedTotals{}})

	groups, err := client.Aggregate(context.Background(), nil)
	if err != nil || len(groups) != 1 || groups[0].Count != 7 {
		t.Fatalf("got %v, %v", groups, err)
	}
	mustBe(t, errorOf(client.Aggregate(context.Background(), nil, WithOrderBy("/a"))), ErrInvalidArgument)
}

func TestCreateIndexLogsTheWarning(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)

	client := (&scriptedQueries{warning: "use a pattern"}).connect(t)
	_, err := client.CreateIndex(context.Background(), IndexDefinition{Prefix: "*/"}, WithoutWait())
	if err != nil || !strings.Contains(logged.String(), "use a pattern") {
		t.Fatalf("logged %q, %v", logged.String(), err)
	}
}
