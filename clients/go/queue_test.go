package kvstore

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

type scriptedQueues struct {
	pb.UnimplementedQueueServiceServer
	onClaim func(context.Context) (*pb.ClaimJobsResponse, error)
}

func (s scriptedQueues) ClaimJobs(ctx context.Context, _ *pb.ClaimJobsRequest) (*pb.ClaimJobsResponse, error) {
	return s.onClaim(ctx)
}

func (scriptedQueues) RenewClaims(context.Context, *pb.RenewClaimsRequest) (*pb.RenewClaimsResponse, error) {
	return &pb.RenewClaimsResponse{}, nil
}

func (scriptedQueues) RetryDeadJobs(_ context.Context, request *pb.RetryDeadJobsRequest) (*pb.RetryDeadJobsResponse, error) {
	return &pb.RetryDeadJobsResponse{Retried: 2, NextPageToken: map[string]string{"": "last"}[request.PageToken]}, nil
}

func (scriptedQueues) ListQueues(_ context.Context, request *pb.ListQueuesRequest) (*pb.ListQueuesResponse, error) {
	return map[string]*pb.ListQueuesResponse{
		"":      {Queues: []*pb.Queue{{Name: "a"}}, NextPageToken: "empty"},
		"empty": {NextPageToken: "last"},
		"last":  {Queues: []*pb.Queue{{Name: "b"}}},
	}[request.PageToken], nil
}

func claiming(onClaim func(context.Context) (*pb.ClaimJobsResponse, error)) *fake {
	return &fake{queues: scriptedQueues{onClaim: onClaim}}
}

func frozenClaim(ctx context.Context) (*pb.ClaimJobsResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestClaimJobsGivesEachAttemptItsWaitAndTheTimeout(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		slow := claiming(func(context.Context) (*pb.ClaimJobsResponse, error) {
			time.Sleep(10 * time.Second)
			return &pb.ClaimJobsResponse{Jobs: []*pb.Job{{Id: "j"}}}, nil
		})
		client := network.connect(Config{}, claiming(frozenClaim).startIn(network), slow.startIn(network))
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		begun := time.Now()
		jobs, err := client.ClaimJobs(ctx, "q", WithWait(10*time.Second))
		if took := time.Since(begun).Round(time.Second); err != nil || len(jobs) != 1 || took != 25*time.Second {
			t.Fatalf("got %v and %v after %v, want a job after 15 s at the frozen node and 10 s at the other", jobs, err, took)
		}
		if _, err := client.ClaimJobs(t.Context(), "q"); err != nil {
			t.Fatal("the client's timeout must not limit the wait: ", err)
		}
	})
}

func TestWaitingClaimsDoNotBlockRenewals(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		server := claiming(frozenClaim)
		server.options = []grpc.ServerOption{grpc.MaxConcurrentStreams(streamsPerConnection)}
		client := network.connect(Config{}, server.startIn(network))
		for range streamsPerConnection {
			go client.ClaimJobs(t.Context(), "q")
		}

		synctest.Wait()
		if _, err := client.RenewClaims(t.Context(), []*Job{{Claim: "c"}}); err != nil {
			t.Fatal(err)
		}
	})
}

func TestWorkOutlastsAnOutageButNotAMissingPermission(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		recovery := time.Now().Add(time.Minute)
		client := network.connect(Config{}, claiming(func(context.Context) (*pb.ClaimJobsResponse, error) {
			if time.Now().Before(recovery) {
				return nil, refusal(codes.Unavailable, "NO_LEADER")
			}
			return nil, refusal(codes.PermissionDenied, "PERMISSION_DENIED")
		}).startIn(network))

		mustBe(t, client.Work(t.Context(), "q", func(context.Context, *Job) error { return nil }), ErrPermissionDenied)
	})
}

func TestQueueMethodsReadAllPages(t *testing.T) {
	client, _ := connect(t, Config{}, claiming(nil).start(t))
	if retried, err := client.RetryDeadJobs(t.Context(), "q"); retried != 0 || err != nil {
		t.Errorf("retried %d jobs without ids: %v", retried, err)
	}
	if retried, err := client.RetryAllDeadJobs(t.Context(), "q"); retried != 4 || err != nil {
		t.Errorf("retried %d, %v", retried, err)
	}

	names := ""
	for queue, err := range client.ListQueues(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		names += queue.Name
	}
	if names != "ab" {
		t.Errorf("listed %q", names)
	}
}

func TestLostClaimDecidesAnUnknownOutcome(t *testing.T) {
	script := []error{refusal(codes.Unavailable, reasonOutcomeUnknown), refusal(codes.Aborted, reasonClaimLost)}
	server := &fake{onTxn: func(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error) { return nil, nextScripted(&script) }}
	client, _ := connect(t, Config{}, server.start(t))
	mustBe(t, errorOf(client.Txn(t.Context(), Do(OpFinish(&Job{Claim: "c"})))), ErrClaimLost)
}

func TestInvalidQueueAndFeedCallsAreNotSent(t *testing.T) {
	client, _ := connect(t, Config{}, (&fake{}).start(t))
	ctx, handler := t.Context(), func(context.Context, *Job) error { return nil }
	for _, err := range []error{
		errorOf(client.Enqueue(ctx, "q", func() {})),
		errorOf(client.Enqueue(ctx, "q", 1, WithDelay(-time.Second))),
		errorOf(client.Enqueue(ctx, "q", 1, WithTTL(time.Second))),
		errorOf(client.Txn(ctx, Do(OpEnqueue("q", 1, WithRequestID("r"))))),
		client.Transact(ctx, func(tx *Transaction) error { tx.Finish(nil); return nil }),
		errorOf(client.RenewClaims(ctx, []*Job{{Claim: "\xff"}})),
		errorOf(client.GetQueue(ctx, "")),
		client.Work(ctx, "q", handler, WithConcurrency(0)),
		client.Work(ctx, "\xff", handler),
		client.Work(ctx, "q", nil),
		errorOf(client.CreateFeed(ctx, "f", "\xff")),
		client.Consume(ctx, "f", nil),
	} {
		mustBe(t, err, ErrInvalidArgument)
	}
}
