package kvstore

import (
	"strings"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// routePolicy selects the nodes that may receive a request's first attempt.
type routePolicy int

const (
	toEndpoint routePolicy = iota
	toLeader
	toAnyReplica
	// The leader, or any replica if there is one shard and more than leaderWritesMax writes are in flight.
	toLeaderUnlessBusy
)

// Forwarding through followers relieves the leader only if the followers can form large batches.
const leaderWritesMax = 128

func policyOf(request any) routePolicy {
	switch request := request.(type) {
	case *pb.PutRequest, *pb.DeleteRequest, *pb.BatchPutRequest, *pb.TxnRequest, *pb.TouchRequest, *pb.PatchRequest:
		return toLeaderUnlessBusy
	case *pb.DeleteRangeRequest:
		return toLeader // It may need its whole deadline, of which a follower gets only half.
	case interface{ GetConsistency() pb.Consistency }:
		switch request.GetConsistency() {
		case Stale:
			return toEndpoint
		case Lease, Snapshot:
			return toLeader // The leader holds the lease, and one node holds the view for all pages.
		default:
			return toAnyReplica
		}
	}
	return toEndpoint
}

// routingKey returns the key by which a request is routed, or false if any node will do. A transaction or
// batch is routed by one of its keys, and a range by its lower bound, so a request within one key group
// reaches that group's shard.
func routingKey(request any) (string, bool) {
	switch request := request.(type) {
	case *pb.TxnRequest:
		if conditions := request.GetConditions(); len(conditions) > 0 {
			return conditions[0].GetKey(), true
		}
		operations := request.GetOperations()
		if len(operations) == 0 {
			operations = request.GetOtherwise()
		}
		for _, operation := range operations {
			// Only the server knows the keys of jobs.
			if operation.GetEnqueue() == nil && operation.GetFinish() == nil {
				return keyOfOperation(operation), true
			}
		}
	case *pb.BatchPutRequest:
		for key := range request.GetEntries() {
			return key, true
		}
	case *pb.BatchGetRequest:
		if keys := request.GetKeys(); len(keys) > 0 {
			return keys[0], true
		}
	case *pb.RangeRequest:
		return lowerBound(request.GetPrefix(), request.GetStartKey()), true
	case *pb.DeleteRangeRequest:
		return lowerBound(request.GetPrefix(), request.GetStartKey()), true
	case *pb.QueryRequest:
		return lowerBound(request.GetPrefix(), request.GetStartKey()), true
	case *pb.AggregateRequest:
		return lowerBound(request.GetPrefix(), request.GetStartKey()), true
	case *pb.CountRequest:
		return lowerBound(request.GetPrefix(), request.GetStartKey()), true
	case interface{ GetKey() string }:
		return request.GetKey(), true
	}
	return "", false
}

func keyOfOperation(operation *pb.Operation) string {
	switch kind := operation.GetKind().(type) {
	case *pb.Operation_Put:
		return kind.Put.GetKey()
	case *pb.Operation_Delete:
		return kind.Delete.GetKey()
	case *pb.Operation_Add:
		return kind.Add.GetKey()
	case *pb.Operation_Patch:
		return kind.Patch.GetKey()
	case *pb.Operation_Touch:
		return kind.Touch.GetKey()
	}
	return operation.GetGet().GetKey()
}

// lowerBound returns the first possible key of a non-empty range.
func lowerBound(prefix, start string) string {
	if strings.HasPrefix(start, prefix) {
		return start
	}
	return prefix
}
