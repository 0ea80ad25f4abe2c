package kvstore

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strings"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// The server's default page size, unless its operator has changed it.
const pageSizeUsual = 1000

// Range iterates over a key range in order, fetching pages on demand. Each page is a separate call with its
// own deadline and retries. The loop ends after an error. Iterating again restarts from the beginning.
// Options: [WithPrefix], [WithStart], [WithEnd], [WithLimit], [WithReverse], [WithKeysOnly], [WithPageSize],
// [WithFilter], [WithFields], [WithConsistency].
func (c *Client) Range(ctx context.Context, given ...Option) iter.Seq2[*Entry, error] {
	return func(yield func(*Entry, error) bool) {
		o, err := rangeOptions(callRange, given)
		if err != nil {
			yield(nil, err)
			return
		}
		readPages(ctx, c, o, func(page *pb.RangeResponse) []*Entry { return entriesOf(page.GetItems()) }, yield)
	}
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
// only to the keys. Options: those of Range.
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
		readPages(ctx, c, o, func(page *pb.RangeResponse) []*FolderItem { return folderItemsOf(page, o.reverse) }, yield)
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

// readPages yields the items of a range up to its limit.
func readPages[T any](ctx context.Context, c *Client, o options, itemsOf func(*pb.RangeResponse) []*T, yield func(*T, error) bool) {
	request := &pb.RangeRequest{
		StartKey: o.start, EndKey: o.end, Prefix: o.prefix, Reverse: o.reverse, KeysOnly: o.keysOnly, Consistency: o.consistency,
		Filter: o.filter, Fields: o.fields, Delimiter: o.delimiter,
	}
	yieldPages(ctx, c, o, yield, func(limit *uint32, token string) ([]*T, string, error) {
		request.Limit, request.PageToken = limit, token
		page, err := invoke(ctx, c, read, request, stubs.Range)
		return itemsOf(page), page.GetNextPageToken(), err
	})
}

// yieldPages yields the items that fetch returns, up to the limit. An empty page does not end the loop, because a
// filter may have rejected all of its keys.
func yieldPages[T any](
	ctx context.Context, c *Client, o options, yield func(*T, error) bool,
	fetch func(limit *uint32, token string) (items []*T, next string, err error),
) {
	for left, token := o.limit, ""; ; {
		items, next, err := fetch(pageLimit(left, o.pageSize), token)
		if err != nil {
			yield(nil, err)
			return
		}
		if left != nil {
			items = items[:min(*left, uint64(len(items)))]
		}
		for _, item := range items {
			if err := c.mayBegin(ctx); err != nil {
				yield(nil, err)
				return
			}
			if !yield(item, nil) {
				return
			}
		}
		token = next
		if left = leftAfter(left, len(items)); token == "" || left != nil && *left == 0 {
			return
		}
	}
}

// Count returns the number of keys in a range. A large range takes several calls, each with its own deadline and
// retries. Options: [WithPrefix], [WithStart], [WithEnd], [WithFilter], [WithConsistency].
func (c *Client) Count(ctx context.Context, given ...Option) (int, error) {
	o, err := rangeOptions(callCount, given)
	if err != nil {
		return 0, err
	}
	request := &pb.CountRequest{StartKey: o.start, EndKey: o.end, Prefix: o.prefix, Filter: o.filter, Consistency: o.consistency}
	for total := 0; ; {
		page, err := invoke(ctx, c, read, request, stubs.Count)
		if err != nil {
			return 0, err
		}
		total += int(page.GetCount())
		if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
			return total, nil
		}
	}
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

// pageLimit returns the limit for the next page: the smaller of the remaining limit and the page size. Nil
// selects the server's default, which the operator may have changed.
func pageLimit(left *uint64, pageSize *uint32) *uint32 {
	size := uint32(pageSizeUsual)
	if pageSize != nil {
		size = *pageSize
	}
	if left == nil || *left >= uint64(size) {
		return pageSize
	}
	limit := uint32(*left)
	return &limit
}

func leftAfter(left *uint64, taken int) *uint64 {
	if left == nil {
		return nil
	}
	rest := *left - uint64(taken)
	return &rest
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
