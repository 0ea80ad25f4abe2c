package kvstore_test

import (
	"context"
	"fmt"
	"iter"
	"testing"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func TestScanHidesLaterWritesAndRangeSeesThem(t *testing.T) {
	const keys = 1500 // two pages
	for _, c := range []struct {
		name    string
		read    func(*kvstore.Client, context.Context, ...kvstore.Option) iter.Seq2[*kvstore.Entry, error]
		changed int
	}{
		{"Scan", (*kvstore.Client).Scan, 0},
		{"Range", (*kvstore.Client).Range, 500},
	} {
		ctx, client, prefix := serveKey(t)
		putAll := func(text string) {
			batch := map[string]string{}
			for n := range keys {
				batch[fmt.Sprintf("%s/%04d", prefix, n)] = text
			}
			succeeds(client.BatchPutText(ctx, batch))(t)
		}
		putAll("1")

		seen, changed := 0, 0
		for entry, err := range c.read(client, ctx, kvstore.WithPrefix(prefix)) {
			if succeeds(entry, err)(t).Text != "1" {
				changed++
			}
			if seen++; seen == 1 {
				putAll("2")
			}
		}
		if seen != keys || changed != c.changed {
			t.Errorf("%s: %d of %d entries had the later value, want %d of %d", c.name, changed, seen, c.changed, keys)
		}
	}
}
