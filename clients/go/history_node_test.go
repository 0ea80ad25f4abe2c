package kvstore_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func TestHistoryRecordsAndRollsBack(t *testing.T) {
	client := serve(t)
	ctx := context.Background()
	prefix := t.Name() + time.Now().Format(time.RFC3339Nano) + "/"
	key := prefix + "a"

	first := succeeds(client.PutText(ctx, key, `{ "n": 1 }`, kvstore.WithTTL(time.Hour)))(t)
	policy := succeeds(client.EnableHistory(ctx, prefix, kvstore.WithVersions(9), kvstore.WithKeep(time.Hour)))(t)
	if !policy.Ready || policy.Versions != 9 || policy.Keep != time.Hour {
		t.Fatalf("got %+v", policy)
	}

	second := succeeds(client.PutRaw(ctx, key, []byte{0xff}, kvstore.WithComment("break")))(t)
	err := client.Transact(ctx, func(transaction *kvstore.Transaction) error {
		transaction.Delete(key)
		transaction.SetComment("remove")
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := client.Rollback(ctx, key, first, kvstore.WithIfVersion(second)); !errors.Is(err, kvstore.ErrVersionMismatch) {
		t.Fatalf("a stale rollback returned %v", err)
	}
	revived := succeeds(client.Rollback(ctx, key, first, kvstore.WithIfUnchanged(nil), kvstore.WithoutTTL(), kvstore.WithComment("fix")))(t)
	newest := succeeds(client.GetVersion(ctx, key, revived))(t)
	if newest.Entry.Text != `{ "n": 1 }` || newest.Entry.TTL != 0 || newest.RestoredVersion != first {
		t.Fatalf("got %+v with %+v", newest, newest.Entry)
	}

	var changes []string
	for version, err := range client.HistoryPrefix(ctx, prefix, kvstore.WithPageSize(3)) {
		if err != nil || (version.Entry == nil) != (version.Operation == kvstore.HistoryDelete) {
			t.Fatalf("got %+v, %v", version, err)
		}
		changes = append(changes, string(version.Operation)+":"+version.Comment)
	}
	if !slices.Equal(changes, []string{"rollback:fix", "delete:remove", "put:break", "existing:"}) {
		t.Fatalf("got %q", changes)
	}

	// This read dates all later writes after that time.
	succeeds(client.GetAt(ctx, key, newest.Time))(t)
	succeeds(client.BatchPut(ctx, map[string]any{key: 2, prefix + "b": 3}))(t)
	plan := succeeds(client.PlanRollback(ctx, prefix, newest.Time))(t)
	if restored := succeeds(client.ApplyRollback(ctx, plan))(t); restored != 2 || succeeds(client.Get(ctx, prefix+"b"))(t) != nil {
		t.Fatalf("restored %d keys of %+v", restored, plan)
	}

	if purged := succeeds(client.PurgeHistory(ctx, key))(t); purged != 5 || succeeds(client.GetVersion(ctx, key, first))(t) != nil {
		t.Fatalf("purged %d versions", purged)
	}
	if !succeeds(client.DisableHistory(ctx, prefix))(t) {
		t.Fatal("the policy did not exist")
	}
}
