package main

import (
	"testing"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func TestCacheAfterResetKeepsEntriesUntilComplete(t *testing.T) {
	put := func(key string) kvstore.Change {
		return kvstore.Change{Kind: kvstore.ChangePut, Key: prefix + key, Entry: &kvstore.Entry{}}
	}
	reset := kvstore.Change{Kind: kvstore.ChangeReset}
	progress := kvstore.Change{Kind: kvstore.ChangeProgress}
	settings := newCache()
	for number, step := range []struct {
		change kvstore.Change
		want   string
	}{
		{put("a"), ""}, {progress, "a"},
		{reset, "a"}, {put("b"), "a"}, {progress, "b"},
		{put("c"), "bc"},
	} {
		settings.apply(&step.change)
		seen := ""
		for _, key := range []string{"a", "b", "c"} {
			if settings.get(key) != nil {
				seen += key
			}
		}
		if seen != step.want {
			t.Fatalf("after change %d readers see %q, want %q", number, seen, step.want)
		}
	}
}
