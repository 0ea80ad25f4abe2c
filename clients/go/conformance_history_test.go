package kvstore_test

import (
	"context"
	"maps"
	"slices"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

var historySteps = map[any]func(*caseRun, context.Context, map[string]any) (map[string]any, error){
	"enable_history": (*caseRun).enableHistory, "disable_history": (*caseRun).disableHistory, "list_policies": (*caseRun).listPolicies,
	"list_versions": (*caseRun).listVersions, "get_version": (*caseRun).getVersion, "get_at": (*caseRun).getAt, "range_at": (*caseRun).rangeAt,
	"rollback": (*caseRun).rollback, "rollback_prefix": (*caseRun).rollbackPrefix, "purge_history": (*caseRun).purgeHistory,
}

// takePrefix removes the prefix from a step, because the history methods take it as an argument instead of an option.
func takePrefix(step map[string]any) string {
	prefix, _ := step["prefix"].(string)
	delete(step, "prefix")
	return prefix
}

func (r *caseRun) timeOf(step map[string]any) time.Time {
	return time.UnixMilli(int64(r.unsigned(step["time_ms"])))
}

func (r *caseRun) enableHistory(ctx context.Context, step map[string]any) (map[string]any, error) {
	enable, text := r.client.EnableHistory, takePrefix(step)
	if pattern, given := step["pattern"].(string); given {
		enable, text = r.client.EnableHistoryPattern, pattern
	}

	options := r.options(step)
	if delimiter, given := step["delimiter"].(string); given {
		options = append(options, kvstore.WithDelimiter(delimiter))
	}
	policy, err := enable(ctx, text, options...)
	return shapeOfPolicy(policy), err
}

func (r *caseRun) disableHistory(ctx context.Context, step map[string]any) (map[string]any, error) {
	disable, text := r.client.DisableHistory, takePrefix(step)
	if pattern, given := step["pattern"].(string); given {
		disable, text = r.client.DisableHistoryPattern, pattern
	}

	disabled, err := disable(ctx, text)
	return map[string]any{"disabled": disabled}, err
}

func (r *caseRun) listPolicies(ctx context.Context, step map[string]any) (map[string]any, error) {
	policies, err := r.client.HistoryPolicies(ctx)
	for _, policy := range policies {
		if policy.Prefix == step["prefix"] {
			return shapeOfPolicy(policy), nil
		}
	}
	return shapeOfPolicy(nil), err
}

func (r *caseRun) listVersions(ctx context.Context, step map[string]any) (map[string]any, error) {
	list, text := r.client.HistoryPrefix, takePrefix(step)
	if key, given := step["key"].(string); given {
		list, text = r.client.History, key
	}

	var items []any
	for version, err := range list(ctx, text, r.options(step)...) {
		if err != nil {
			return nil, err
		}
		items = append(items, shapeOfVersion(version))
	}
	return map[string]any{"items": items, "count": number(len(items))}, nil
}

func (r *caseRun) getVersion(ctx context.Context, step map[string]any) (map[string]any, error) {
	version, err := r.client.GetVersion(ctx, step["key"].(string), r.unsigned(step["version"]))
	return shapeOfVersion(version), err
}

func (r *caseRun) getAt(ctx context.Context, step map[string]any) (map[string]any, error) {
	entry, err := r.client.GetAt(ctx, step["key"].(string), r.timeOf(step))
	if entry == nil {
		return map[string]any{"missing": true}, err
	}
	return shape(entry), err
}

func (r *caseRun) rangeAt(ctx context.Context, step map[string]any) (map[string]any, error) {
	prefix := takePrefix(step)
	return taken(r.client.RangeAt(ctx, prefix, r.timeOf(step), r.options(step)...))
}

func (r *caseRun) rollback(ctx context.Context, step map[string]any) (map[string]any, error) {
	return versioned(r.client.Rollback(ctx, step["key"].(string), r.unsigned(step["to_version"]), r.options(step)...))
}

func (r *caseRun) rollbackPrefix(ctx context.Context, step map[string]any) (map[string]any, error) {
	plan, err := r.client.PlanRollback(ctx, takePrefix(step), r.timeOf(step))
	if err != nil {
		return nil, err
	}

	var steps, unreachable []any
	for _, each := range slices.Concat(plan.Pages...) {
		fields := map[string]any{"key": each.Key, "to_version": number(each.ToVersion), "if_version": number(each.IfVersion)}
		if each.TTL != nil && *each.TTL != 0 {
			fields["ttl"] = number(int(each.TTL.Seconds()))
		}
		steps = append(steps, fields)
	}
	for _, key := range plan.UnreachableKeys {
		unreachable = append(unreachable, key)
	}

	result := map[string]any{"steps": steps, "unreachable_keys": unreachable, "approximate": plan.Approximate}
	if step["dry_run"] == true {
		return result, nil
	}

	restored, err := r.client.ApplyRollback(ctx, plan, r.options(step)...)
	result["restored"] = number(restored)
	return result, err
}

func (r *caseRun) purgeHistory(ctx context.Context, step map[string]any) (map[string]any, error) {
	if key, given := step["key"].(string); given {
		purged, err := r.client.PurgeHistory(ctx, key)
		return map[string]any{"purged": number(purged)}, err
	}

	purged, err := r.client.PurgeHistoryPrefix(ctx, takePrefix(step))
	return map[string]any{"purged": number(purged)}, err
}

func shapeOfPolicy(policy *kvstore.HistoryPolicy) map[string]any {
	if policy == nil {
		return map[string]any{"missing": true}
	}

	fields := map[string]any{
		"prefix": policy.Prefix, "pattern": textOrNil(policy.Pattern), "delimiter": policy.Delimiter,
		"versions": number(int(policy.Versions)), "keep": number(int(policy.Keep.Seconds())), "ready": policy.Ready,
	}
	for name, at := range map[string]time.Time{
		"earliest_ms": policy.Earliest, "consistent_since_ms": policy.ConsistentSince, "grace_until_ms": policy.GraceUntil,
	} {
		if !at.IsZero() {
			fields[name] = number(uint64(at.UnixMilli()))
		}
	}
	return fields
}

func shapeOfVersion(version *kvstore.KeyVersion) map[string]any {
	if version == nil {
		return map[string]any{"missing": true}
	}

	fields := map[string]any{
		"key": version.Key, "version": number(version.Version), "deleted": version.Entry == nil, "operation": string(version.Operation),
		"time_ms": number(uint64(version.Time.UnixMilli())), "truncated": version.Truncated,
	}
	maps.Copy(fields, shape(version.Entry))
	if version.PreviousVersion != 0 {
		fields["previous_version"] = number(version.PreviousVersion)
	}
	if version.RestoredVersion != 0 {
		fields["restored_version"] = number(version.RestoredVersion)
	}
	if version.TouchedTTL != nil {
		fields["touched_ttl"] = number(int(version.TouchedTTL.Seconds()))
	}
	return fields
}
