package kvstore_test

import (
	"fmt"
	"iter"
	"reflect"
	"strings"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func TestTimeOperandComparesAsAnInstant(t *testing.T) {
	ctx, client, prefix := serveKey(t)
	eight := time.Date(2026, 3, 1, 8, 0, 0, 0, time.UTC)
	east, west := time.FixedZone("", 2*3600), time.FixedZone("", -5*3600)
	for key, at := range map[string]time.Time{"a": eight.In(east), "b": eight.Add(time.Hour).In(west), "c": eight.Add(time.Second / 2)} {
		succeeds(client.Put(ctx, prefix+key, map[string]any{"at": at}))(t)
	}

	found := ""
	for entry, err := range client.Range(ctx, kvstore.WithPrefix(prefix), kvstore.WithFilter(kvstore.Field("/at").Greater(eight))) {
		found += strings.TrimPrefix(succeeds(entry, err)(t).Key, prefix)
	}
	sameInstant := kvstore.Matches(prefix+"a", kvstore.Field("/at").Equal(eight.In(west)))
	if found != "bc" || !succeeds(client.Txn(ctx, kvstore.When(sameInstant)))(t).Succeeded {
		t.Fatal(found)
	}
}

func TestRangeScanAndCountAcceptMembershipTests(t *testing.T) {
	ctx, client, prefix := serveKey(t)
	const matching = 1100 // more than a page, so that Scan takes a snapshot
	documents := map[string]any{prefix: []string{"other"}}
	for i := range matching {
		documents[fmt.Sprint(prefix, i)] = []string{"gift"}
	}
	succeeds(client.BatchPut(ctx, documents, kvstore.WithPerShard()))(t)

	options := []kvstore.Option{kvstore.WithPrefix(prefix), kvstore.WithMembership(kvstore.Field("").Contains("gift"))}
	counts := []int{0, 0, succeeds(client.Count(ctx, options...))(t)}
	for i, entries := range []iter.Seq2[*kvstore.Entry, error]{client.Range(ctx, options...), client.Scan(ctx, options...)} {
		for entry, err := range entries {
			succeeds(entry, err)(t)
			counts[i]++
		}
	}
	if !reflect.DeepEqual(counts, []int{matching, matching, matching}) {
		t.Fatal(counts)
	}
}
