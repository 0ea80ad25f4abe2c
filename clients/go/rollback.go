package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Bounds the memory of a rollback plan.
const planKeysMax = 100_000

// Pages that a quota rejects are retried for about 3 s, because freed usage takes up to a second to reach all shards.
const (
	quotaRetries    = 12
	quotaRetryDelay = 250 * time.Millisecond
)

// RollbackStep returns one key to a past version.
type RollbackStep struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	Key string
	// ToVersion is the version to restore, or 0 to delete the key.
	ToVersion uint64
	// IfVersion is the version that the key must still have, or 0 if it must still be missing.
	IfVersion uint64
	// TTL is the restored value's time to live, where 0 means none. If it is nil, the version's last TTL starts again.
	TTL *time.Duration
}

// RollbackPlan lists the changes that would return a prefix to its state at a time.
type RollbackPlan struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	// Pages holds the steps in key order. Each page is applied as one transaction.
	Pages [][]RollbackStep
	// UnreachableKeys are the keys whose history does not reach that time.
	UnreachableKeys []string
	// LeasedKeys are the changed keys that the plan leaves alone, because they had a lease then or have one now.
	LeasedKeys []string
	// Approximate is true if the time is before the policy's ConsistentSince, so the plan may include only part of a
	// transaction.
	Approximate bool
}

// WithoutTTL restores a value permanently, even if its version had a TTL or a lease. For Rollback.
func WithoutTTL() Option {
	return option("WithoutTTL", callRollback, func(o *options) { o.ttl = new(uint32) })
}

// WithSkipUnreachable applies a plan that has unreachable keys, and leaves those keys alone. For ApplyRollback.
func WithSkipUnreachable() Option {
	return option("WithSkipUnreachable", callApplyRollback, func(o *options) { o.skipUnreachable = true })
}

// Rollback writes a past version of a key again. It returns the key's new version, or 0 if the restored version is a
// removal. The version's last TTL starts again by default.
//
// It needs [WithIfUnchanged] or [WithIfVersion], so that it never overwrites an unseen change. WithIfVersion(0) revives
// a deleted key. Other options: [WithTTL], [WithoutTTL], [WithComment], [WithRequestID].
func (c *Client) Rollback(ctx context.Context, key string, toVersion uint64, given ...Option) (uint64, error) {
	o, err := single(callRollback, key, given)
	switch {
	case err != nil:
		return 0, err
	case o.ifVersion == nil:
		return 0, invalid(reasonInvalidOption, "Rollback needs WithIfUnchanged or WithIfVersion, so that it cannot overwrite an unseen change")
	case toVersion == 0:
		return 0, invalid(reasonInvalidVersion, "the version to restore is 0; pass a version from the key's history, or use Delete")
	}

	step := &pb.RollbackStep{Key: key, ToVersion: &toVersion, IfVersion: o.ifVersion, Ttl: o.ttl}
	request := &pb.RollbackRequest{Steps: []*pb.RollbackStep{step}, Comment: o.comment, RequestId: o.requestID}
	response, err := invoke(ctx, c, write, request, stubs.Rollback)
	if err != nil {
		return 0, err
	}

	if len(response.GetVersions()) == 0 {
		return 0, &Error{Code: codes.Internal, Message: "the node returned no version"}
	}
	return response.GetVersions()[0], nil
}

// PlanRollback plans the return of a prefix to its state at a time, and changes nothing.
func (c *Client) PlanRollback(ctx context.Context, prefix string, to time.Time) (*RollbackPlan, error) {
	if err := cmp.Or(checkText(reasonInvalidKey, "the prefix", prefix), checkTime(to)); err != nil {
		return nil, err
	}

	request := &pb.PlanRollbackRequest{Prefix: &prefix, TimeMs: uint64(to.UnixMilli())}
	plan := &RollbackPlan{}
	for keys := 0; ; {
		page, err := invoke(ctx, c, read, request, stubs.PlanRollback)
		if err != nil {
			return nil, err
		}

		keys += len(page.Steps) + len(page.UnreachableKeys) + len(page.LeasedKeys)
		if keys > planKeysMax {
			return nil, &Error{Code: codes.FailedPrecondition, Reason: reasonFailedPrecondition, Message: fmt.Sprintf(
				"the rollback plan has more than %d keys; roll back longer prefixes one by one", planKeysMax,
			)}
		}

		plan.add(page)
		if request.PageToken = page.NextPageToken; request.PageToken == "" {
			return plan, nil
		}
	}
}

func (p *RollbackPlan) add(page *pb.PlanRollbackResponse) {
	var steps []RollbackStep
	for _, step := range page.Steps {
		steps = append(steps, RollbackStep{
			Key: step.Key, ToVersion: step.GetToVersion(), IfVersion: step.GetIfVersion(), TTL: optionalDuration(step.Ttl),
		})
	}

	if len(steps) > 0 {
		p.Pages = append(p.Pages, steps)
	}
	p.UnreachableKeys = append(p.UnreachableKeys, page.UnreachableKeys...)
	p.LeasedKeys = append(p.LeasedKeys, page.LeasedKeys...)
	p.Approximate = p.Approximate || page.Approximate
}

// ApplyRollback applies a plan, and returns the number of restored keys. Options: [WithSkipUnreachable], [WithComment].
//
// Each page is atomic. A page that a quota rejects is retried after the other pages, because they may delete keys. If a
// page fails, the applied pages stay applied, and the result counts their keys. Plan again to continue.
func (c *Client) ApplyRollback(ctx context.Context, plan *RollbackPlan, given ...Option) (int, error) {
	o, err := collect(callApplyRollback, given)
	switch {
	case err != nil:
		return 0, err
	case plan == nil:
		return 0, invalid(reasonInvalidRequest, "the plan is nil; pass the result of PlanRollback")
	case len(plan.UnreachableKeys) > 0 && !o.skipUnreachable:
		return 0, &Error{Code: codes.FailedPrecondition, Reason: reasonFailedPrecondition, Message: fmt.Sprintf(
			"the history does not reach the plan's time for %d of its keys, such as %q; use WithSkipUnreachable to restore the other keys",
			len(plan.UnreachableKeys), plan.UnreachableKeys[0],
		)}
	}

	restored, err := c.applyRollbackPages(ctx, plan.Pages, o.comment)
	return restored, withProgress(err, restored)
}

func (c *Client) applyRollbackPages(ctx context.Context, pages [][]RollbackStep, comment *string) (restored int, err error) {
	for retries := 0; ; retries++ {
		var deferred [][]RollbackStep
		var rejection error
		for _, page := range pages {
			switch err := c.applyRollbackPage(ctx, page, comment); {
			case err == nil:
				restored += len(page)
			case errors.Is(err, ErrQuotaExceeded):
				deferred, rejection = append(deferred, page), err
			default:
				return restored, err
			}
		}

		if rejection == nil || restored == 0 || retries == quotaRetries {
			return restored, rejection
		}
		pages = deferred
		c.pause(ctx, quotaRetryDelay)
	}
}

// withProgress returns a copy of a page's error that also counts the keys of the applied pages.
func withProgress(err error, restored int) error {
	failure, ok := errors.AsType[*Error](err)
	if !ok {
		return err
	}

	counted := *failure
	counted.Message = fmt.Sprintf("the rollback stopped after restoring %d of its keys: %s", restored, failure.Message)
	counted.Metadata = map[string]string{"restored": strconv.Itoa(restored)}
	maps.Copy(counted.Metadata, failure.Metadata)
	return &counted
}

func (c *Client) applyRollbackPage(ctx context.Context, page []RollbackStep, comment *string) error {
	if len(page) == 0 {
		return nil
	}

	id := newRequestID()
	request := &pb.RollbackRequest{Comment: comment, RequestId: &id}
	for _, step := range page {
		message, err := step.message()
		if err != nil {
			return err
		}
		request.Steps = append(request.Steps, message)
	}

	_, err := invoke(ctx, c, write, request, stubs.Rollback)
	return err
}

func (s RollbackStep) message() (*pb.RollbackStep, error) {
	message := &pb.RollbackStep{Key: s.Key, ToVersion: &s.ToVersion, IfVersion: &s.IfVersion}
	if s.TTL != nil {
		seconds, err := ttlSeconds(*s.TTL)
		if err != nil && *s.TTL != 0 {
			return nil, err
		}
		message.Ttl = &seconds
	}
	return message, checkText(reasonInvalidKey, "the key", s.Key)
}
