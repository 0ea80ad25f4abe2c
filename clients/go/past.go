package kvstore

import (
	"cmp"
	"context"
	"iter"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// GetAt reads a key as it was at a past time. It returns nil and no error if the key did not exist. The entry's TTL is the
// full lifetime that the key had then, and not the time that was left. It needs a history policy.
func (c *Client) GetAt(ctx context.Context, key string, at time.Time) (*Entry, error) {
	if err := cmp.Or(checkText(reasonInvalidKey, "the key", key), checkTime(at)); err != nil {
		return nil, err
	}

	page, err := invoke(ctx, c, read, &pb.ReadAtRequest{Key: &key, TimeMs: uint64(at.UnixMilli())}, stubs.ReadAt)
	if err != nil || len(page.GetVersions()) == 0 {
		return nil, err
	}
	return pastEntryOf(page.GetVersions()[0]), nil
}

// RangeAt is like GetAt, for all keys under a prefix, in key order. One policy must cover the entire prefix. It fetches
// pages on demand, and an error ends the iteration. Options: [WithStart], [WithEnd], [WithKeysOnly], [WithPageSize].
//
// All reads of one time see the same state, which has each transaction whole or not at all.
func (c *Client) RangeAt(ctx context.Context, prefix string, at time.Time, given ...Option) iter.Seq2[*Entry, error] {
	return func(yield func(*Entry, error) bool) {
		o, err := collect(callRangeAt, given)
		if err = cmp.Or(err, checkText(reasonInvalidKey, "a bound of the range", prefix, o.start, o.end), checkTime(at)); err != nil {
			yield(nil, err)
			return
		}

		request := &pb.ReadAtRequest{
			Prefix: &prefix, TimeMs: uint64(at.UnixMilli()), StartKey: o.start, EndKey: o.end, OmitValues: o.keysOnly, Limit: o.pageSize,
		}
		for {
			page, err := invoke(ctx, c, read, request, stubs.ReadAt)
			if err != nil {
				yield(nil, err)
				return
			}

			for _, version := range page.GetVersions() {
				if !yield(pastEntryOf(version), nil) {
					return
				}
			}
			if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
				return
			}
		}
	}
}

func checkTime(at time.Time) error {
	if at.UnixMilli() < 0 {
		return invalid(reasonInvalidRequest, "the time is %v; it must be in 1970 or later", at)
	}
	return nil
}

func pastEntryOf(message *pb.KeyVersion) *Entry {
	entry := entryOf(message)
	if message.TouchedTtl != nil {
		entry.TTL, entry.Lease = durationOf(message.GetTouchedTtl()), 0
	}
	return entry
}
