package kvstore_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func TestTypedReadsOfSeveralKeys(t *testing.T) {
	client := serve(t)
	ctx := context.Background()
	prefix := randomHex()
	ada := person{"Ada", 36}
	succeeds(client.BatchPut(ctx, map[string]any{prefix + "a": map[string]any{"age": "old"}, prefix + "b": ada}))(t)

	found := succeeds(kvstore.AsSlice[person](client.BatchGet(ctx, []string{prefix + "b", prefix + "c"})))(t)
	if len(found) != 1 || found[0].Key != prefix+"b" || found[0].Value != ada {
		t.Error(found)
	}

	_, err := kvstore.AsSlice[person](succeeds(client.Cache(ctx, prefix))(t).Entries())
	if !errors.Is(err, kvstore.ErrDecode) || errors.Is(err, kvstore.ErrInvalidArgument) {
		t.Fatal(err)
	}
	if !strings.Contains(err.Error(), prefix+"a") || !strings.Contains(err.Error(), ".age") {
		t.Error("the message must name the key and the field: ", err)
	}

	var last person
	for found := range kvstore.AsSeq[person](client.Range(ctx, kvstore.WithPrefix(prefix))) {
		last = found.Value
	}
	if last != ada {
		t.Error("the range did not continue after the mismatch")
	}
}

func TestIfUnchangedGuardsEveryWrite(t *testing.T) {
	client := serve(t)
	ctx := context.Background()
	key := randomHex()
	succeeds(client.Put(ctx, key, 1, kvstore.WithIfUnchanged(nil)))(t)
	outdated := succeeds(client.Get(ctx, key))(t)
	version := succeeds(client.Put(ctx, key, 2, kvstore.WithIfUnchanged(outdated)))(t)

	for entry, want := range map[*kvstore.Entry]error{
		nil:                              kvstore.ErrVersionMismatch,
		outdated:                         kvstore.ErrVersionMismatch,
		{Key: "other", Version: version}: kvstore.ErrInvalidArgument,
		{Key: key}:                       kvstore.ErrInvalidArgument,
	} {
		check := func(_ any, err error) {
			t.Helper()
			if !errors.Is(err, want) {
				t.Errorf("%v: got %v, want %v", entry, err, want)
			}
		}

		unchanged := kvstore.WithIfUnchanged(entry)
		check(client.Put(ctx, key, 3, unchanged))
		check(client.Patch(ctx, key, kvstore.MergePatch(3), unchanged))
		check(client.Touch(ctx, key, time.Hour, unchanged))
		check(client.Delete(ctx, key, unchanged))

		result, err := client.Txn(ctx, kvstore.When(kvstore.Unchanged(key, entry)))
		if err == nil && !result.Succeeded {
			err = kvstore.ErrVersionMismatch
		}
		check(result, err)
	}

	current := succeeds(client.Get(ctx, key))(t)
	if !succeeds(client.Txn(ctx, kvstore.When(kvstore.Unchanged(key, current))))(t).Succeeded {
		t.Error("the condition fails for the current entry")
	}
}
