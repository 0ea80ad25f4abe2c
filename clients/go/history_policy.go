package kvstore

import (
	"cmp"
	"context"
	"math"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// HistoryPolicy holds the limits and the state of the history of a prefix.
type HistoryPolicy struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	Prefix string
	// Versions is the number of versions that each key keeps, including the newest.
	Versions uint32
	// Keep is how long a version is kept after it was replaced or deleted.
	Keep time.Duration
	// Ready is true once the values that existed before the policy have been recorded.
	Ready bool
	// Earliest is the earliest time that [Client.PlanRollback] accepts. It is zero until the policy is ready.
	Earliest time.Time
	// SizeBytes is the estimated size of one replica. It is nil if it is unknown, or if the user may not see it.
	SizeBytes *uint64
}

// WithVersions sets the number of versions that each key keeps, from 2 to 250. The default is the policy's current
// value, or 20. For EnableHistory.
func WithVersions(versions uint32) Option {
	return option("WithVersions", callEnableHistory, func(o *options) { o.versions = &versions })
}

// WithKeep sets how long a replaced or deleted version is kept, rounded up to whole seconds. The default is the
// policy's current value, or 90 days. For EnableHistory.
func WithKeep(keep time.Duration) Option {
	return Option{"WithKeep", callEnableHistory, func(o *options) error {
		// WithKeep(90) means 90 ns, and rounding that up would delete the history.
		seconds, err := ttlSeconds(keep)
		if err != nil || keep < time.Second {
			return invalid(reasonInvalidOption, "keep is %v; it must be from 1 to %d seconds", keep, uint32(math.MaxUint32))
		}

		o.keepSeconds = &seconds
		return nil
	}}
}

// EnableHistory creates the history policy of a prefix or changes its limits, and waits until the existing values are
// recorded. Only ctx limits the wait. It needs the admin permission. Options: [WithVersions], [WithKeep].
func (c *Client) EnableHistory(ctx context.Context, prefix string, given ...Option) (*HistoryPolicy, error) {
	o, err := collect(callEnableHistory, given)
	if err = cmp.Or(err, checkText(reasonInvalidKey, "the prefix", prefix)); err != nil {
		return nil, err
	}

	request := &pb.EnableHistoryRequest{Prefix: &prefix, Versions: o.versions, KeepSeconds: o.keepSeconds}
	response, err := invoke(ctx, c, write, request, stubs.EnableHistory)
	if err != nil {
		return nil, err
	}

	if policy := response.GetPolicy(); policy.GetReady() {
		return historyPolicyOf(policy), nil
	}
	return awaitBuild(ctx, c, "policy", prefix, c.HistoryPolicies)
}

// DisableHistory removes a policy, deletes its history, and reports whether the policy existed. It needs the admin
// permission.
func (c *Client) DisableHistory(ctx context.Context, prefix string) (bool, error) {
	if err := checkText(reasonInvalidKey, "the prefix", prefix); err != nil {
		return false, err
	}

	response, err := invoke(ctx, c, write, &pb.DisableHistoryRequest{Prefix: &prefix}, stubs.DisableHistory)
	return response.GetDisabled(), err
}

// HistoryPolicies returns the policies that cover keys which the user may read, in prefix order.
func (c *Client) HistoryPolicies(ctx context.Context) ([]*HistoryPolicy, error) {
	response, err := invoke(ctx, c, read, &pb.ListHistoryPoliciesRequest{}, stubs.ListHistoryPolicies)
	if err != nil {
		return nil, err
	}

	policies := make([]*HistoryPolicy, len(response.GetPolicies()))
	for i, policy := range response.GetPolicies() {
		policies[i] = historyPolicyOf(policy)
	}
	return policies, nil
}

func historyPolicyOf(message *pb.HistoryPolicy) *HistoryPolicy {
	policy := &HistoryPolicy{
		Prefix: message.Prefix, Versions: message.Versions, Keep: durationOf(message.KeepSeconds),
		Ready: message.Ready, SizeBytes: message.SizeBytes,
	}
	if message.EarliestMs != nil {
		policy.Earliest = time.UnixMilli(int64(message.GetEarliestMs()))
	}
	return policy
}
