package kvstore

import pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"

// WithIfUnchanged writes only if the key is as a Get returned it: at the entry's version, or still missing if entry is
// nil. Otherwise the call fails with [ErrVersionMismatch]. For Put, PutText, PutRaw, Delete, Touch, Persist, Patch
// and Rollback.
//
// If the entry has been decoded, with [As] or [Entry.JSON], Put is an update: it keeps the stored members that the type
// does not know, and the exact value of each unchanged number. Where it cannot, it fails with [ErrInvalidArgument]. To
// replace the document, use [WithIfVersion].
func WithIfUnchanged(entry *Entry) Option {
	return option("WithIfUnchanged", conditionalWrites, func(o *options) {
		version := versionOf(entry)
		o.ifVersion = &version
		o.unchanged = entry
	})
}

// Unchanged holds if the key is as a Get returned it: at the entry's version, or still missing if entry is nil. As with
// [WithIfUnchanged], an [OpPut] of the key is then an update.
func Unchanged(key string, entry *Entry) Condition {
	test := &pb.Condition_Version{Version: versionOf(entry)}
	unchanged := condition(key, &pb.Condition{Test: test}, checkReadOf(key, entry))
	unchanged.entry = entry
	return unchanged
}

func versionOf(entry *Entry) uint64 {
	if entry == nil {
		return 0
	}
	return entry.Version
}

// checkReadOf rejects an entry that cannot be the stored state of key.
func checkReadOf(key string, entry *Entry) error {
	switch {
	case entry == nil:
		return nil
	case entry.Key != key:
		return invalid(reasonInvalidRequest, "the condition's entry belongs to %q; pass the result of a Get of %q", entry.Key, key)
	case entry.Version == 0:
		return invalid(reasonInvalidRequest, "the condition's entry is an uncommitted write; pass the result of a Get of %q", key)
	}
	return nil
}
