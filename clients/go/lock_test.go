package kvstore

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

func frozenRenewal(ctx context.Context) (*pb.RenewLeasesResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func newLease(t *testing.T, ttl time.Duration, servers ...*fake) *LeaseHandle {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	lease, err := connectWithRing(t, servers...).NewLease(ctx, ttl)
	if err != nil {
		t.Fatal(err)
	}
	return lease
}

// awaitLoss does not call Err, so that the signal must come from the background.
func awaitLoss(t *testing.T, lease *LeaseHandle, want error) {
	t.Helper()
	eventually(t, "the lease is lost", func() bool { return lease.ctx.Err() != nil })
	mustBe(t, context.Cause(lease.ctx), want)
}

func TestRenewalFailsOverAndCountsFromWhenItWasSent(t *testing.T) {
	t.Parallel()
	const ttl = 6 * time.Second
	arrivals := make(chan time.Time, 100)
	lease := newLease(t, ttl, &fake{onRenew: frozenRenewal}, &fake{onRenew: func(context.Context) (*pb.RenewLeasesResponse, error) {
		arrivals <- time.Now()
		return &pb.RenewLeasesResponse{}, nil
	}})
	granted := lease.Deadline()
	eventually(t, "a renewal", func() bool { return lease.Deadline().After(granted) })
	deadline, last := lease.Deadline(), time.Time{}
	for len(arrivals) > 0 {
		last = <-arrivals
	}
	if deadline.After(last.Add(ttl)) {
		t.Fatal("the handle's deadline is later than the server's")
	}
}

func TestLeaseLossIsSignalled(t *testing.T) {
	t.Parallel()
	awaitLoss(t, newLease(t, time.Second, &fake{onRenew: frozenRenewal}), ErrLeaseNotFound)
	awaitLoss(t, newLease(t, time.Second, &fake{onRenew: func(context.Context) (*pb.RenewLeasesResponse, error) {
		return &pb.RenewLeasesResponse{Ended: []uint64{1}}, nil
	}}), ErrLeaseNotFound)
	orphan := newLease(t, time.Hour, &fake{})
	_ = orphan.client.Close()
	awaitLoss(t, orphan, ErrClosed)
}

// heldLock is a server whose lock is always taken, and whose watches send these messages.
func heldLock(messages ...*pb.WatchResponse) *fake {
	return &fake{
		onPut: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
			return nil, refusal(codes.Aborted, reasonVersionMismatch)
		},
		onWatch: func(_ *pb.WatchRequest, stream grpc.ServerStreamingServer[pb.WatchResponse]) error {
			for _, message := range messages {
				_ = stream.Send(message)
			}
			<-stream.Context().Done()
			return nil
		},
	}
}

func lockEvent(kind pb.EventKind, version, lease uint64) *pb.WatchResponse {
	return &pb.WatchResponse{Token: "t", Events: []*pb.Event{{Kind: kind, Item: &pb.Item{Key: "a", Version: version, Lease: &lease}}}}
}

// lockHistory shows a missing key three times, and ends with the key attached to lease 1.
func lockHistory() *fake {
	const put, expired = pb.EventKind_EVENT_KIND_PUT, pb.EventKind_EVENT_KIND_EXPIRED
	progress, reset := &pb.WatchResponse{Token: "t"}, &pb.WatchResponse{Reset_: true}
	return heldLock(progress, progress, lockEvent(put, 5, 9), progress, reset, lockEvent(put, 5, 9),
		lockEvent(expired, 5, 0), reset, progress, lockEvent(put, 7, 1))
}

func TestWaiterPutsOnlyWhenTheKeyIsMissing(t *testing.T) {
	server := lockHistory()
	lock, err := connectWithRing(t, server).Lock(context.Background(), "a")
	// The first put, the watch, and three more puts.
	if err != nil || lock.Token() != 7 || server.calls.Load() != 5 {
		t.Fatal(lock, err, server.calls.Load())
	}
}

func TestObserveSkipsRepeatedStates(t *testing.T) {
	var tokens []uint64
	for leader, err := range connectWithRing(t, lockHistory()).Election("a").Observe(context.Background()) {
		if err != nil {
			t.Fatal(err)
		}
		if leader == nil {
			leader = &Entry{}
		}
		if tokens = append(tokens, leader.Version); leader.Version == 7 {
			break
		}
	}
	if fmt.Sprint(tokens) != "[0 5 0 7]" {
		t.Fatal(tokens)
	}
}

func TestFailedAcquisitionRevokesItsLease(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	server := heldLock()
	server.onWatch = func(*pb.WatchRequest, grpc.ServerStreamingServer[pb.WatchResponse]) error {
		cancel()
		return nil
	}
	client := connectWithRing(t, server)
	if lock, err := client.TryLock(ctx, "a"); lock != nil || err != nil {
		t.Fatal(lock, err)
	}
	eventually(t, "the first revocation", func() bool { return server.revoked.Load() == 1 })
	if _, err := client.Lock(ctx, "a"); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	eventually(t, "the second revocation", func() bool { return server.revoked.Load() == 2 })
}

func TestWaiterRestartsWithANewLease(t *testing.T) {
	t.Parallel()
	server := heldLock(lockEvent(pb.EventKind_EVENT_KIND_PUT, 5, 99))
	server.onRenew = frozenRenewal
	server.onPut = func(_ context.Context, request *pb.PutRequest) (*pb.PutResponse, error) {
		return &pb.PutResponse{Version: request.GetLease()}, map[uint64]error{
			1: refusal(codes.DeadlineExceeded, reasonOutcomeUnknown),
			2: refusal(codes.NotFound, reasonLeaseNotFound),
			3: refusal(codes.Aborted, reasonVersionMismatch), // The lease is then lost during the watch.
		}[request.GetLease()]
	}
	lock, err := connectWithRing(t, server).Lock(context.Background(), "a", WithTTL(time.Second))
	if err != nil || lock.Token() < 4 {
		t.Fatal(lock, err)
	}
}

// advertising returns a client of a server that sends this lock TTL header, and whose lock can be acquired once.
func advertising(t *testing.T, header string, options ...grpc.ServerOption) *Client {
	server := lockHistory()
	server.options = options
	server.onRing = func(ctx context.Context) (*pb.GetRingResponse, error) {
		return &pb.GetRingResponse{}, grpc.SetHeader(ctx, metadata.Pairs("kvstore-lock-ttl", header))
	}
	client, _ := connect(t, Config{WithoutRouting: true}, server.start(t))
	return client
}

func TestDefaultLockTTLComesFromTheCluster(t *testing.T) {
	check := func(header string, seconds uint32, options ...Option) {
		lock, err := advertising(t, header).Lock(context.Background(), "a", options...)
		if err != nil || lock.lease.ttl != durationOf(seconds) {
			t.Errorf("header %q did not give a TTL of %d s: %v", header, seconds, err)
		}
	}

	for header, seconds := range map[string]uint32{"50": 50, "3600": 3600, "": 10, "9": 10, "3601": 10, "5e1": 10, "-50": 10} {
		check(header, seconds)
	}
	check("50", 10, WithTTL(10*time.Second))
}

func TestFirstGrantOutlastsASlowElection(t *testing.T) {
	var grants atomic.Int32
	electing := grpc.UnaryInterceptor(func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		if _, grant := request.(*pb.GrantLeaseRequest); grant && grants.Add(1) < 3*retriesMax {
			return nil, refusal(codes.Unavailable, "NO_LEADER")
		}
		return next(ctx, request)
	})

	if _, err := advertising(t, "600", electing).Lock(context.Background(), "a"); err != nil {
		t.Fatal(err)
	}
}

func TestLockFailsIfEveryEndpointIsFrozen(t *testing.T) {
	frozen := (&fake{onRing: func(ctx context.Context) (*pb.GetRingResponse, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}}).start(t)
	client, _ := connect(t, Config{Timeout: 100 * time.Millisecond}, frozen, frozen)

	if _, err := client.Lock(context.Background(), "a"); err == nil {
		t.Fatal("the lock was acquired")
	}
}

func TestWaiterWarnsOnceAboutAKeyWithoutALease(t *testing.T) {
	const put = pb.EventKind_EVENT_KIND_PUT
	defer log.SetOutput(log.Writer())

	for lease, warnings := range map[uint64]int{0: 1, 9: 0} {
		var logged strings.Builder
		log.SetOutput(&logged)
		server := heldLock(lockEvent(put, 5, lease), lockEvent(put, 6, lease), lockEvent(put, 7, 1))

		_, err := connectWithRing(t, server).Lock(context.Background(), "a")
		if err != nil || strings.Count(logged.String(), "has no lease") != warnings {
			t.Fatal(lease, err, logged.String())
		}
	}
}

func TestWaiterRevokesItsAbandonedLease(t *testing.T) {
	const put = pb.EventKind_EVENT_KIND_PUT
	server := heldLock(lockEvent(put, 5, 1), lockEvent(put, 6, 2))
	server.options = append(server.options, grpc.UnaryInterceptor(
		func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			if _, grant := request.(*pb.GrantLeaseRequest); !grant && server.granted.Load() == 1 {
				return nil, refusal(codes.DeadlineExceeded, reasonOutcomeUnknown)
			}
			return next(ctx, request)
		},
	))

	if _, err := connectWithRing(t, server).Lock(context.Background(), "a"); err != nil || server.revoked.Load() != 1 {
		t.Fatal(err, server.revoked.Load())
	}
}

func TestWaiterKeepsOneQueuedWatchAndSkipsStaleReleases(t *testing.T) {
	const put, deleted = pb.EventKind_EVENT_KIND_PUT, pb.EventKind_EVENT_KIND_DELETED
	server := heldLock(lockEvent(deleted, 6, 0), lockEvent(put, 7, 9), lockEvent(deleted, 8, 0), lockEvent(put, 9, 9), lockEvent(put, 11, 1))

	var puts, queued, closed atomic.Int32
	holders := []string{"5", "9"}
	server.onPut = func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		puts.Add(1)
		info := &errdetails.ErrorInfo{Domain: errorDomain, Reason: reasonVersionMismatch, Metadata: map[string]string{"actual": nextScripted(&holders)}}
		mismatch, _ := status.New(codes.Aborted, "held").WithDetails(info)
		return nil, mismatch.Err()
	}

	watch := server.onWatch
	server.onWatch = func(request *pb.WatchRequest, stream grpc.ServerStreamingServer[pb.WatchResponse]) error {
		if request.Queued {
			queued.Add(1)
			defer closed.Add(1)
		}
		return watch(request, stream)
	}

	// The put after the release at version 6 loses to version 9, so the release at version 8 is stale.
	lock, err := connectWithRing(t, server).Lock(t.Context(), "a")
	if err != nil || lock.Token() != 11 || puts.Load() != 2 || queued.Load() != 1 {
		t.Fatal(err, puts.Load(), queued.Load())
	}
	eventually(t, "the watch is closed", func() bool { return closed.Load() == 1 })
}
