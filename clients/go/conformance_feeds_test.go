package kvstore_test

import (
	"cmp"
	"context"
	"maps"
	"slices"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

var feedSteps = map[any]func(*caseRun, context.Context, map[string]any) (map[string]any, error){
	"create_feed": (*caseRun).createFeed, "delete_feed": (*caseRun).deleteFeed, "list_feeds": (*caseRun).listFeeds,
	"read_feed": (*caseRun).readFeed, "acknowledge_feed": (*caseRun).acknowledgeFeed, "consume": (*caseRun).consume,
}

func (r *caseRun) createFeed(ctx context.Context, step map[string]any) (map[string]any, error) {
	prefix := takePrefix(step)
	created, err := r.client.CreateFeed(ctx, step["name"].(string), prefix, r.options(step)...)
	return map[string]any{"created": created}, err
}

func (r *caseRun) deleteFeed(ctx context.Context, step map[string]any) (map[string]any, error) {
	deleted, err := r.client.DeleteFeed(ctx, step["name"].(string))
	return map[string]any{"deleted": deleted}, err
}

func (r *caseRun) listFeeds(ctx context.Context, step map[string]any) (map[string]any, error) {
	feed, err := findFeed(ctx, r.client, step["name"].(string))
	if feed == nil {
		return map[string]any{"missing": true}, err
	}

	fields := map[string]any{
		"name": feed.Name, "keep": number(int(feed.Keep.Seconds())), "max_bytes": number(feed.MaxBytes), "state": feed.State,
		"user": feed.User, "lag_bytes": number(feed.LagBytes), "stopped": feed.Stopped,
	}
	if feed.Prefix != nil {
		fields["prefix"] = *feed.Prefix
	}
	if feed.Lease != 0 {
		fields["lease"] = number(feed.Lease)
	}
	return fields, nil
}

func findFeed(ctx context.Context, client *kvstore.Client, name string) (*kvstore.FeedInfo, error) {
	feeds, err := client.ListFeeds(ctx)
	for _, feed := range feeds {
		if feed.Name == name {
			return feed, nil
		}
	}
	return nil, err
}

func (r *caseRun) readFeed(ctx context.Context, step map[string]any) (map[string]any, error) {
	lease := r.leaseID(step["lease"])
	delete(step, "lease")
	batch, err := r.client.ReadFeed(ctx, step["name"].(string), lease, r.options(step)...)
	if err != nil {
		return nil, err
	}

	fields := shapeOfChanges(batch.Changes)
	fields["reset"], fields["partial"], fields["token"], fields["busy"] = batch.Reset, batch.Partial, batch.Token, batch.Busy
	return fields, nil
}

func (r *caseRun) acknowledgeFeed(ctx context.Context, step map[string]any) (map[string]any, error) {
	return nil, r.client.AcknowledgeFeed(ctx, step["name"].(string), r.leaseID(step["lease"]), r.text(step["token"]))
}

func (r *caseRun) consume(ctx context.Context, step map[string]any) (map[string]any, error) {
	ctx, stop := context.WithTimeout(ctx, loopStepTimeout)
	defer stop()

	var changes []*kvstore.FeedChange
	resets := 0
	err := r.client.Consume(ctx, step["name"].(string), func(_ context.Context, batch *kvstore.FeedBatch) error {
		if batch.Reset {
			resets++
		}
		if changes = append(changes, batch.Changes...); len(changes) >= int(r.unsigned(step["changes"])) && !batch.Partial {
			stop()
		}
		return nil
	}, r.options(step)...)

	if ctx.Err() == context.DeadlineExceeded {
		r.t.Fatalf("no complete state within %v, after %d changes", loopStepTimeout, len(changes))
	}
	fields := shapeOfChanges(changes)
	fields["resets"] = number(resets)
	return fields, err
}

func shapeOfChanges(changes []*kvstore.FeedChange) map[string]any {
	slices.SortStableFunc(changes, func(a, b *kvstore.FeedChange) int { return cmp.Compare(a.Key, b.Key) })
	var items []any
	for _, change := range changes {
		fields := map[string]any{"kind": string(change.Kind), "key": change.Key, "version": number(change.Version), "time_ms": number(0)}
		if !change.Time.IsZero() {
			fields["time_ms"] = number(uint64(change.Time.UnixMilli()))
		}
		maps.Copy(fields, shape(change.Entry))
		items = append(items, fields)
	}
	return map[string]any{"items": items, "count": number(len(items))}
}
