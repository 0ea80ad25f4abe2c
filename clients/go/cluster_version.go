package kvstore

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// The cluster version that added leases, patches and queries.
	documentsVersion = 3
	// The cluster version that added key history and comments.
	historyVersion = 6
	// The cluster version that added key patterns, time fields, ContainsAny and aggregates.
	multiTenancyVersion = 6
	// The cluster version that added past reads, history patterns, grace periods and prefix purges.
	pastReadsVersion = 7
	// The cluster version that added WithIfExists.
	ifExistsVersion = 7
	// A node that has just started may briefly report a lower version, so the check is repeated.
	versionWaitMax  = 3 * time.Second
	versionInterval = 100 * time.Millisecond
)

// checkVersion fails if the cluster is too old for request. The server cannot always do so, because older nodes
// ignore fields that they do not know. Only success is cached, because the cluster may be upgraded.
func (c *Client) checkVersion(ctx context.Context, request any) error {
	required := requiredVersion(request)
	if c.clusterVersion.Load() >= required {
		return nil
	}

	ctx, cancel := deadline(ctx, c.timeout)
	defer cancel()
	until, _ := ctx.Deadline()
	until = time.Now().Add(min(versionWaitMax, time.Until(until)/2))
	for ; ; c.pause(ctx, versionInterval) {
		ring, err := c.fetchRing(ctx)
		switch {
		case err != nil && status.Code(err) != codes.Unimplemented:
			return err
		case ring.GetClusterVersion() >= required:
			c.clusterVersion.Store(ring.GetClusterVersion())
			return nil
		case time.Until(until) < versionInterval:
			return &Error{Code: codes.FailedPrecondition, Reason: reasonFailedPrecondition, unsupported: true, Message: fmt.Sprintf(
				"this call needs cluster version %d, but the cluster reports version %d; update all nodes and run `kvstore cluster upgrade`",
				required, ring.GetClusterVersion(),
			)}
		}
	}
}

// fetchRing calls GetRing with the retries of a read, and also fails over from a frozen node.
func (c *Client) fetchRing(ctx context.Context) (*pb.GetRingResponse, error) {
	stalls := c.stallDetector(c.timeoutOf(ctx))
	return invoke(ctx, c, read, &pb.GetRingRequest{}, func(
		service stubs, ctx context.Context, _ *pb.GetRingRequest, options ...grpc.CallOption,
	) (ring *pb.GetRingResponse, err error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()

		err = stalls.await(cancel, func() (err error) {
			ring, err = c.getRing(ctx, service, options...)
			return err
		})
		return ring, err
	})
}

// requiredVersion returns the cluster version that request needs, or 0 if it needs no check.
func requiredVersion(request any) uint32 {
	if needsPastReadsVersion(request) {
		return pastReadsVersion
	}
	if put, isPut := request.(*pb.PutRequest); isPut && put.IfExists {
		return ifExistsVersion
	}

	switch r := request.(type) {
	case *pb.EnableHistoryRequest, *pb.DisableHistoryRequest, *pb.ListHistoryPoliciesRequest, *pb.ListVersionsRequest,
		*pb.GetVersionRequest, *pb.PlanRollbackRequest, *pb.RollbackRequest, *pb.PurgeHistoryRequest:
		return historyVersion
	case *pb.AggregateRequest:
		return multiTenancyVersion
	case *pb.CreateIndexRequest:
		if r.Pattern != "" {
			return multiTenancyVersion
		}
	case *pb.QueryRequest:
		if len(r.AsTime) > 0 || slices.ContainsFunc(r.Membership, isContainsAny) {
			return multiTenancyVersion
		}
	case interface{ GetComment() string }:
		if r.GetComment() != "" {
			return historyVersion
		}
	}

	if needsDocumentsVersion(request) {
		return documentsVersion
	}
	return 0
}

func needsPastReadsVersion(request any) bool {
	switch r := request.(type) {
	case *pb.EnableHistoryRequest:
		return r.Pattern != "" || r.GraceSeconds > 0
	case *pb.DisableHistoryRequest:
		return r.Pattern != ""
	case *pb.PurgeHistoryRequest:
		return r.Prefix != nil
	case *pb.ReadAtRequest:
		return true
	}
	return false
}

func isContainsAny(test *pb.MembershipTest) bool { return test.GetContainsAny() != "" }

func needsDocumentsVersion(request any) bool {
	switch r := request.(type) {
	case *pb.PutRequest:
		return r.KeepTtl || r.Lease != nil
	case *pb.GetRequest:
		return r.Pointer != nil
	case *pb.RangeRequest:
		return len(r.Filter) > 0 || len(r.Fields) > 0 || r.Delimiter != ""
	case *pb.ScanRequest:
		return len(r.Filter) > 0 || len(r.Fields) > 0
	case *pb.WatchRequest:
		return len(r.Filter) > 0 || len(r.Fields) > 0
	case *pb.TxnRequest:
		return slices.ContainsFunc(r.Conditions, conditionNeedsVersion) ||
			slices.ContainsFunc(r.Operations, operationNeedsVersion) || slices.ContainsFunc(r.Otherwise, operationNeedsVersion)
	case *pb.TouchRequest, *pb.PatchRequest, *pb.CountRequest,
		*pb.GrantLeaseRequest, *pb.RenewLeasesRequest, *pb.RevokeLeaseRequest, *pb.GetLeaseRequest, *pb.ListLeasesRequest:
		return true
	}
	return false
}

func conditionNeedsVersion(condition *pb.Condition) bool {
	switch condition.GetTest().(type) {
	case *pb.Condition_Field, *pb.Condition_Lease:
		return true
	}
	return false
}

func operationNeedsVersion(operation *pb.Operation) bool {
	switch kind := operation.GetKind().(type) {
	case *pb.Operation_Put:
		return kind.Put.KeepTtl || kind.Put.Lease != nil
	case *pb.Operation_Add:
		return kind.Add.Pointer != nil || kind.Add.Ttl != nil
	case *pb.Operation_Patch, *pb.Operation_Touch:
		return true
	}
	return false
}
