package kvstore

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// HistoryOperation is the operation that created a version.
type HistoryOperation string

// HistoryExisting is a value from before the policy, and HistoryUnknown is an operation of a newer server.
const (
	HistoryUnknown  HistoryOperation = "unknown"
	HistoryExisting HistoryOperation = "existing"
	HistoryPut      HistoryOperation = "put"
	HistoryPatch    HistoryOperation = "patch"
	HistoryAdd      HistoryOperation = "add"
	HistoryDelete   HistoryOperation = "delete"
	HistoryExpire   HistoryOperation = "expire"
	HistoryLeaseEnd HistoryOperation = "lease_end"
	HistoryRollback HistoryOperation = "rollback"
)

var historyOperations = map[pb.HistoryOperation]HistoryOperation{
	pb.HistoryOperation_HISTORY_OPERATION_EXISTING:  HistoryExisting,
	pb.HistoryOperation_HISTORY_OPERATION_PUT:       HistoryPut,
	pb.HistoryOperation_HISTORY_OPERATION_PATCH:     HistoryPatch,
	pb.HistoryOperation_HISTORY_OPERATION_ADD:       HistoryAdd,
	pb.HistoryOperation_HISTORY_OPERATION_DELETE:    HistoryDelete,
	pb.HistoryOperation_HISTORY_OPERATION_EXPIRE:    HistoryExpire,
	pb.HistoryOperation_HISTORY_OPERATION_LEASE_END: HistoryLeaseEnd,
	pb.HistoryOperation_HISTORY_OPERATION_ROLLBACK:  HistoryRollback,
}

// KeyVersion is one change of a key.
type KeyVersion struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	Key string
	// Version orders the key's changes. A removal has a version too.
	Version uint64
	// Entry is what the change stored, with the TTL that it had then. It is nil if the change removed the key.
	Entry     *Entry
	Operation HistoryOperation
	// Time is the time of the change. All changes of a transaction have one time.
	Time time.Time
	// User is the authenticated user. It is empty without authentication, and if no user made the change.
	User    string
	Comment string
	// PreviousVersion is the version before this one, or 0 if the history does not have it.
	PreviousVersion uint64
	// RestoredVersion is the version that a rollback of one key has restored, or 0.
	RestoredVersion uint64
	// Truncated is true for the oldest retained version, if earlier versions were trimmed or purged.
	Truncated bool
	// TouchedTTL is the TTL that the last Touch gave the value, or 0 after Persist. It is nil if the value was not touched.
	TouchedTTL *time.Duration
}

// WithComment records a comment of 1 to 256 bytes in the key history. The write fails if no history policy covers any
// of its keys. For Put, BatchPut and their variants, Patch, Delete, DeleteRange, Txn, Rollback and ApplyRollback.
func WithComment(comment string) Option {
	return Option{"WithComment", commentedWrites, func(o *options) error {
		if comment == "" {
			return invalid(reasonInvalidRequest, "the comment is empty; it must have 1 to 256 bytes")
		}

		o.comment = &comment
		return checkText(reasonInvalidRequest, "the comment", comment)
	}}
}

// WithSince omits the changes before a time. For History and HistoryPrefix.
func WithSince(since time.Time) Option {
	sinceMs := uint64(max(since.UnixMilli(), 0))
	return option("WithSince", callHistory, func(o *options) { o.sinceMs = &sinceMs })
}

// WithDeletedOnly returns only the newest version of each key, and only if that version removed the key. For History
// and HistoryPrefix.
func WithDeletedOnly() Option {
	return option("WithDeletedOnly", callHistory, func(o *options) { o.deletedOnly = true })
}

// History iterates over the versions of a key, newest first, fetching pages on demand. An error ends the iteration.
// Options: [WithSince], [WithDeletedOnly], [WithKeysOnly], [WithPageSize].
func (c *Client) History(ctx context.Context, key string, options ...Option) iter.Seq2[*KeyVersion, error] {
	return c.listVersions(ctx, &key, nil, options)
}

// HistoryPrefix is like History, for all keys under a prefix, in key order.
func (c *Client) HistoryPrefix(ctx context.Context, prefix string, options ...Option) iter.Seq2[*KeyVersion, error] {
	return c.listVersions(ctx, nil, &prefix, options)
}

func (c *Client) listVersions(ctx context.Context, key, prefix *string, given []Option) iter.Seq2[*KeyVersion, error] {
	return func(yield func(*KeyVersion, error) bool) {
		o, err := single(callHistory, *cmp.Or(key, prefix), given)
		if err != nil {
			yield(nil, err)
			return
		}

		request := &pb.ListVersionsRequest{
			Key: key, Prefix: prefix, SinceMs: o.sinceMs, DeletedOnly: o.deletedOnly, OmitValues: o.keysOnly, Limit: o.pageSize,
		}
		for {
			page, err := invoke(ctx, c, read, request, stubs.ListVersions)
			if err != nil {
				yield(nil, err)
				return
			}

			for _, version := range page.GetVersions() {
				if !yield(keyVersionOf(version), nil) {
					return
				}
			}
			if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
				return
			}
		}
	}
}

// GetVersion reads one version of a key. It returns nil and no error if the history does not have that version.
func (c *Client) GetVersion(ctx context.Context, key string, version uint64) (*KeyVersion, error) {
	if err := checkText(reasonInvalidKey, "the key", key); err != nil {
		return nil, err
	}

	response, err := invoke(ctx, c, read, &pb.GetVersionRequest{Key: key, Version: version}, stubs.GetVersion)
	if errors.Is(err, ErrKeyNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return keyVersionOf(response.GetVersion()), nil
}

// PurgeHistory deletes the past versions of a key, and returns how many it deleted. A deleted key
// loses its entire history. It needs the admin permission.
func (c *Client) PurgeHistory(ctx context.Context, key string) (int, error) {
	if err := checkText(reasonInvalidKey, "the key", key); err != nil {
		return 0, err
	}

	response, err := invoke(ctx, c, write, &pb.PurgeHistoryRequest{Key: key}, stubs.PurgeHistory)
	return int(response.GetPurged()), err
}

// PurgeHistoryPrefix is like PurgeHistory, for all keys under a prefix. The purge is not atomic, so repeat it after an
// error. An empty prefix needs [WithAll].
func (c *Client) PurgeHistoryPrefix(ctx context.Context, prefix string, given ...Option) (int, error) {
	o, err := collect(callPurgeHistoryPrefix, given)
	if err = cmp.Or(err, checkText(reasonInvalidKey, "the prefix", prefix)); err != nil {
		return 0, err
	}
	if prefix == "" && !o.all {
		return 0, invalid(reasonInvalidRequest, "the prefix is empty; use WithAll to purge the history of every key")
	}

	request := &pb.PurgeHistoryRequest{Prefix: &prefix}
	for purged := 0; ; {
		page, err := invoke(ctx, c, write, request, stubs.PurgeHistory)
		if err != nil {
			return purged, err
		}

		purged += int(page.GetPurged())
		if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
			return purged, nil
		}
	}
}

func optionalDuration(seconds *uint32) *time.Duration {
	if seconds == nil {
		return nil
	}
	duration := durationOf(*seconds)
	return &duration
}

func keyVersionOf(message *pb.KeyVersion) *KeyVersion {
	version := &KeyVersion{
		Key: message.GetKey(), Version: message.GetVersion(), Operation: cmp.Or(historyOperations[message.GetOperation()], HistoryUnknown),
		Time: time.UnixMilli(int64(message.GetTimeMs())), User: message.GetUser(), Comment: message.GetComment(),
		PreviousVersion: message.GetPreviousVersion(), RestoredVersion: message.GetRestoredVersion(), Truncated: message.GetTruncated(),
	}
	if message != nil {
		version.TouchedTTL = optionalDuration(message.TouchedTtl)
	}
	if !message.GetDeleted() {
		version.Entry = entryOf(message)
	}
	return version
}
