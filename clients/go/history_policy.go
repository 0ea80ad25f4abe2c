package kvstore

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// HistoryPolicy holds the limits and the state of the history of a prefix or a pattern.
type HistoryPolicy struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	// Prefix is the prefix of the covered keys, or the text of Pattern if the policy has one.
	Prefix string
	// Pattern is the pattern of the covered keys. It is empty if the policy has a prefix.
	Pattern string
	// Delimiter is the character that ends a segment of the pattern.
	Delimiter string
	// Versions is the number of versions that each key keeps, including the newest.
	Versions uint32
	// Keep is how long a version is kept after it was replaced or deleted.
	Keep time.Duration
	// Ready is true once the values that existed before the policy have been recorded.
	Ready bool
	// Earliest is the earliest time that [Client.PlanRollback] accepts. It is zero until the policy is ready.
	Earliest time.Time
	// ConsistentSince is the earliest time that [Client.GetAt] and [Client.RangeAt] accept. It is zero until the policy is
	// ready.
	ConsistentSince time.Time
	// GraceUntil is the time until which earlier, higher limits still apply. It is zero outside a grace period.
	GraceUntil time.Time
	// SizeBytes is the estimated size of one replica. It is nil if it is unknown, or if the user may not see it.
	SizeBytes *uint64
}

// WithVersions sets the number of versions that each key keeps, from 2 to 250. The default is the policy's current
// value, or 20. For EnableHistory and EnableHistoryPattern.
func WithVersions(versions uint32) Option {
	return option("WithVersions", policyChanges, func(o *options) { o.versions = &versions })
}

// WithKeep sets how long a replaced or deleted version is kept, rounded up to whole seconds. The default is the
// policy's current value, or 90 days. For EnableHistory and EnableHistoryPattern. For CreateFeed, it sets how long an
// unacknowledged change is kept, by default 7 days.
func WithKeep(keep time.Duration) Option {
	return Option{"WithKeep", policyChanges | callCreateFeed, func(o *options) error {
		// WithKeep(90) means 90 ns, and rounding that up would delete the history.
		seconds, err := ttlSeconds(keep)
		if err != nil || keep < time.Second {
			return invalid(reasonInvalidOption, "keep is %v; it must be from 1 to %d seconds", keep, uint32(math.MaxUint32))
		}

		o.keepSeconds = &seconds
		return nil
	}}
}

// WithGrace delays a lower limit, so that another call can raise it again without a loss. By default, and with 0, a lower
// limit deletes versions at once. For EnableHistory and EnableHistoryPattern.
func WithGrace(grace time.Duration) Option {
	return Option{"WithGrace", policyChanges, func(o *options) error {
		seconds, err := ttlSeconds(grace)
		if grace != 0 && (err != nil || grace < time.Second) {
			return invalid(reasonInvalidOption, "grace is %v; it must be 0, or from 1 to %d seconds", grace, uint32(math.MaxUint32))
		}

		o.graceSeconds = seconds
		return nil
	}}
}

// WithDelimiter sets the character that ends a segment of the pattern. The default is "/". For EnableHistoryPattern.
func WithDelimiter(delimiter string) Option {
	return Option{"WithDelimiter", callEnableHistoryPattern, func(o *options) error {
		o.delimiter = delimiter
		return checkText(reasonInvalidRequest, "the delimiter", delimiter)
	}}
}

// EnableHistory creates the history policy of a prefix or changes its limits, and waits until the existing values are
// recorded. Only ctx limits the wait. It needs the admin permission. Options: [WithVersions], [WithKeep], [WithGrace].
//
// The server's warning about a probable mistake, such as a "*" in the prefix, is logged with slog.
func (c *Client) EnableHistory(ctx context.Context, prefix string, given ...Option) (*HistoryPolicy, error) {
	o, err := collect(callEnableHistory, given)
	if err = cmp.Or(err, checkText(reasonInvalidKey, "the prefix", prefix)); err != nil {
		return nil, err
	}
	return c.enableHistory(ctx, &pb.EnableHistoryRequest{Prefix: &prefix}, o)
}

// EnableHistoryPattern is like EnableHistory, for the keys that start with a pattern. A segment "*" stands for any one
// segment, as in "tenants/*/config/". It also accepts [WithDelimiter].
func (c *Client) EnableHistoryPattern(ctx context.Context, pattern string, given ...Option) (*HistoryPolicy, error) {
	o, err := collect(callEnableHistoryPattern, given)
	if err = cmp.Or(err, checkPattern(pattern)); err != nil {
		return nil, err
	}
	return c.enableHistory(ctx, &pb.EnableHistoryRequest{Pattern: pattern, Delimiter: o.delimiter}, o)
}

func (c *Client) enableHistory(ctx context.Context, request *pb.EnableHistoryRequest, o options) (*HistoryPolicy, error) {
	request.Versions, request.KeepSeconds, request.GraceSeconds = o.versions, o.keepSeconds, o.graceSeconds
	response, err := invoke(ctx, c, write, request, stubs.EnableHistory)
	if err != nil {
		return nil, err
	}

	name := cmp.Or(request.Pattern, request.GetPrefix())
	if warning := response.GetWarning(); warning != "" {
		slog.WarnContext(ctx, "kvstore: "+warning, "policy", name)
	}

	if policy := response.GetPolicy(); policy.GetReady() {
		return historyPolicyOf(policy), nil
	}
	return awaitBuild(ctx, c, "policy", name, c.HistoryPolicies)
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

// DisableHistoryPattern is like DisableHistory, for the policy of a pattern.
func (c *Client) DisableHistoryPattern(ctx context.Context, pattern string) (bool, error) {
	if err := checkPattern(pattern); err != nil {
		return false, err
	}

	response, err := invoke(ctx, c, write, &pb.DisableHistoryRequest{Pattern: pattern}, stubs.DisableHistory)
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
	return &HistoryPolicy{
		Prefix: message.Prefix, Pattern: message.Pattern, Delimiter: message.Delimiter,
		Versions: message.Versions, Keep: durationOf(message.KeepSeconds), Ready: message.Ready, SizeBytes: message.SizeBytes,
		Earliest: optionalTime(message.EarliestMs), ConsistentSince: optionalTime(message.ConsistentSinceMs),
		GraceUntil: optionalTime(message.GraceUntilMs),
	}
}

func optionalTime(unixMs *uint64) time.Time {
	if unixMs == nil {
		return time.Time{}
	}
	return time.UnixMilli(int64(*unixMs))
}
