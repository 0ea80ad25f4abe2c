package kvstore

import (
	"iter"
	"reflect"
)

// Typed is an entry with its decoded document. For a missing key, Entry is nil and Value is the zero value.
type Typed[T any] struct {
	*Entry
	Value T
}

// TypedChange is a change with its decoded document. Value is the zero value unless the kind is [ChangePut].
type TypedChange[T any] struct {
	*Change
	Value T
}

// As decodes the result of a Get of a client, transaction, cache or session, and passes its error on:
//
//	user, err := kvstore.As[User](client.Get(ctx, "user/ada"))
//
// A value that does not fit is an [ErrDecode]. The rules are those of json.Unmarshal, so unknown members are ignored,
// and missing or null members leave zero values.
func As[T any](entry *Entry, err error) (Typed[T], error) {
	if err != nil || entry == nil {
		return Typed[T]{}, err
	}

	var value T
	if err := entry.JSON(&value); err != nil {
		return Typed[T]{Entry: entry}, decodeError(entry.Key, reflect.TypeFor[T](), err)
	}
	return Typed[T]{entry, value}, nil
}

// AsSlice is like [As], for the result of [Client.BatchGet] or [Cache.Entries].
func AsSlice[T any](entries []*Entry, err error) ([]Typed[T], error) {
	if err != nil {
		return nil, err
	}

	decoded := make([]Typed[T], len(entries))
	for i, entry := range entries {
		if decoded[i], err = As[T](entry, nil); err != nil {
			return nil, err
		}
	}
	return decoded, nil
}

// AsSeq is like [As], for [Client.Range], [Client.Scan] and [Client.Query]. An [ErrDecode] comes with its entry, and
// the loop may continue after it.
func AsSeq[T any](entries iter.Seq2[*Entry, error]) iter.Seq2[Typed[T], error] {
	return func(yield func(Typed[T], error) bool) {
		for entry, err := range entries {
			if !yield(As[T](entry, err)) {
				return
			}
		}
	}
}

// AsChanges is like [AsSeq], for [Client.Watch].
func AsChanges[T any](changes iter.Seq2[*Change, error]) iter.Seq2[TypedChange[T], error] {
	return func(yield func(TypedChange[T], error) bool) {
		for change, err := range changes {
			var decoded Typed[T]
			if err == nil {
				decoded, err = As[T](change.Entry, nil)
			}

			if !yield(TypedChange[T]{change, decoded.Value}, err) {
				return
			}
		}
	}
}

func decodeError(key string, target reflect.Type, cause error) error {
	failure := invalid(reasonInvalidValue, "cannot decode the value of %q as %v: %v", key, target, cause)
	failure.Metadata = map[string]string{"key": key}
	failure.undecodable = true
	failure.cause = cause
	return failure
}
