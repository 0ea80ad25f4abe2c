package kvstore

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strings"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Range iterates over a key range in order, fetching pages on demand. Each page is a separate call with its
// own deadline and retries. The loop ends after an error. Iterating again restarts from the beginning.
// By default, later pages see later writes; [Client.Scan] reads one state of the store.
// Options: [WithPrefix], [WithStart], [WithEnd], [WithLimit], [WithReverse], [WithKeysOnly], [WithPageSize],
// [WithFilter], [WithMembership], [WithFields], [WithConsistency].
func (c *Client) Range(ctx context.Context, given ...Option) iter.Seq2[*Entry, error] {
	return func(yield func(*Entry, error) bool) {
		o, err := rangeOptions(callRange, given)
		if err != nil {
			yield(nil, err)
			return
		}
		entryPager(ctx, c, o).yieldAll(ctx, c, yield)
	}
}

// Scan is like Range, but reads one state of the store, for example for an export. A result of more than one page
// comes from a snapshot, which lasts while the loop takes at least one entry every 40 seconds. If the snapshot is lost,
// the loop ends with the reason SNAPSHOT_GONE; use Range to continue in a newer state instead. With [Stale] or [Lease],
// Scan takes no snapshot and behaves like Range.
//
// A deadline of ctx covers the whole scan. Without a deadline, [Config.Timeout] applies to each page.
// Options: those of Range, except [WithPageSize].
func (c *Client) Scan(ctx context.Context, given ...Option) iter.Seq2[*Entry, error] {
	return func(yield func(*Entry, error) bool) {
		o, err := rangeOptions(callScan, given)
		if err != nil {
			yield(nil, err)
			return
		}

		pages := entryPager(ctx, c, o)
		if o.consistency == pb.Consistency_CONSISTENCY_UNSPECIFIED || o.consistency == Linearizable {
			// A single page is atomic, so try without a snapshot first: a cross-shard snapshot briefly pauses all writes.
			if err := pages.read(nil); err != nil {
				yield(nil, err)
				return
			}
			if !pages.done {
				o.consistency = Snapshot
				pages = entryPager(ctx, c, o)
			}
		}

		pages.renewsSnapshot = o.consistency == Snapshot
		pages.yieldAll(ctx, c, yield)
	}
}

// entryPager uses Query calls if there is a membership test, which a Range request cannot carry.
func entryPager(ctx context.Context, c *Client, o options) *pager[Entry] {
	if len(o.membership) > 0 {
		return queryPager(ctx, c, o)
	}
	return rangePager(ctx, c, o, func(page *pb.RangeResponse) []*Entry { return entriesOf(page.GetItems()) })
}

// FolderItem is a key or a subfolder in the result of [Client.ListFolder].
type FolderItem struct {
	// Name is the full key, or the subfolder's prefix up to and including the delimiter.
	Name string
	// Entry is nil for a subfolder.
	Entry *Entry
}

// ListFolder is like Range, but lists one folder level: keys that contain the delimiter after the prefix are grouped
// into subfolders. Keys and subfolders arrive in key order, and both count towards [WithLimit]. [WithFilter] applies
// only to the keys. Options: those of Range, except [WithMembership].
func (c *Client) ListFolder(ctx context.Context, delimiter string, given ...Option) iter.Seq2[*FolderItem, error] {
	return func(yield func(*FolderItem, error) bool) {
		o, err := rangeOptions(callListFolder, given)
		if delimiter == "" {
			err = invalid(reasonInvalidOption, "the delimiter is empty; use Range to list all keys")
		}
		if err = cmp.Or(err, checkText(reasonInvalidKey, "the delimiter", delimiter)); err != nil {
			yield(nil, err)
			return
		}
		o.delimiter = delimiter
		itemsOf := func(page *pb.RangeResponse) []*FolderItem { return folderItemsOf(page, o.reverse) }
		rangePager(ctx, c, o, itemsOf).yieldAll(ctx, c, yield)
	}
}

func folderItemsOf(page *pb.RangeResponse, reverse bool) (items []*FolderItem) {
	for _, item := range page.GetItems() {
		items = append(items, &FolderItem{Name: item.GetKey(), Entry: entryOf(item)})
	}
	for _, prefix := range page.GetPrefixes() {
		items = append(items, &FolderItem{Name: prefix})
	}
	slices.SortFunc(items, func(a, b *FolderItem) int { return cmp.Compare(a.Name, b.Name) })
	if reverse {
		slices.Reverse(items)
	}
	return items
}

// rangePager returns a pager over Range calls.
func rangePager[T any](ctx context.Context, c *Client, o options, itemsOf func(*pb.RangeResponse) []*T) *pager[T] {
	request := &pb.RangeRequest{
		StartKey: o.start, EndKey: o.end, Prefix: o.prefix, Reverse: o.reverse, KeysOnly: o.keysOnly, Consistency: o.consistency,
		Filter: o.filter, Fields: o.fields, Delimiter: o.delimiter,
	}
	return newPager(o, func(limit *uint32, token string) ([]*T, string, error) {
		request.Limit, request.PageToken = limit, token
		page, err := invoke(ctx, c, read, request, stubs.Range)
		return itemsOf(page), page.GetNextPageToken(), err
	})
}

// Count returns the number of keys in a range. A large range takes several calls, each with its own deadline and
// retries. Options: [WithPrefix], [WithStart], [WithEnd], [WithFilter], [WithMembership], [WithConsistency].
func (c *Client) Count(ctx context.Context, given ...Option) (int, error) {
	o, err := rangeOptions(callCount, given)
	if err != nil {
		return 0, err
	}
	if len(o.membership) > 0 {
		return countByQuery(ctx, c, o)
	}

	request := &pb.CountRequest{StartKey: o.start, EndKey: o.end, Prefix: o.prefix, Filter: o.filter, Consistency: o.consistency}
	return sumPages(func(token string) (*pb.CountResponse, error) {
		request.PageToken = token
		return invoke(ctx, c, read, request, stubs.Count)
	})
}

// DeleteRange deletes the keys in a range that exist when the call starts, and returns how many it deleted.
// A key written at the start of the call may be deleted too. It requires a prefix, or both bounds, or [WithAll].
// A bound is a whole key, and must start with the prefix.
//
// It is not atomic: readers may see a partly deleted range. If the deadline expires partway, it fails with
// [ErrOutcomeUnknown], and a retry deletes the rest. Keys deleted by a failed attempt are not counted.
// Options: [WithPrefix], [WithStart], [WithEnd], [WithAll], [WithComment].
func (c *Client) DeleteRange(ctx context.Context, given ...Option) (int, error) {
	o, err := rangeOptions(callDeleteRange, given)
	if err != nil {
		return 0, err
	}

	err = cmp.Or(
		checkNarrowing("WithPrefix", o.prefixes, strings.HasPrefix),
		checkNarrowing("WithStart", o.starts, func(last, earlier string) bool { return last >= earlier }),
		checkNarrowing("WithEnd", o.ends, func(last, earlier string) bool { return earlier == "" || last != "" && last <= earlier }),
	)
	if err != nil {
		return 0, err
	}

	request := &pb.DeleteRangeRequest{StartKey: o.start, EndKey: o.end, Prefix: o.prefix, All: o.all, Comment: o.comment}
	answer, err := invoke(ctx, c, write, request, stubs.DeleteRange)
	return int(answer.GetDeleted()), err
}

// rangeOptions validates the options of a call that takes a key range.
func rangeOptions(call calls, given []Option) (options, error) {
	o, err := collect(call, given)
	if err != nil {
		return o, err
	}
	prefix := ""
	if o.prefix != nil {
		prefix = *o.prefix
	}
	return o, checkText(reasonInvalidKey, "a bound of the range", o.start, o.end, prefix)
}

// checkNarrowing rejects a repeated bound of DeleteRange whose last value would delete keys that an earlier value excludes.
func checkNarrowing(name string, values []string, narrows func(last, earlier string) bool) error {
	for _, earlier := range values {
		if last := values[len(values)-1]; !narrows(last, earlier) {
			return invalid(reasonInvalidOption, "%s(%q) would delete keys that the earlier %[1]s(%[3]q) excludes; call DeleteRange once for each range",
				name, last, earlier)
		}
	}
	return nil
}
