package kvstore

import (
	"encoding/json"
	"errors"
	"iter"
	"reflect"
	"slices"
	"strings"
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
// and missing or null members leave zero values. However, an integer that a float64 would round does not fit, and a
// projection fits only a map, or a struct whose tags are its JSON Pointers. [AsStrict] checks more.
func As[T any](entry *Entry, err error) (Typed[T], error) {
	if err != nil || entry == nil {
		return Typed[T]{}, err
	}

	var value T
	if err := decodeInto(entry, &value); err != nil {
		return Typed[T]{Entry: entry}, decodeError(entry.Key, reflect.TypeFor[T](), err)
	}
	return Typed[T]{entry, value}, nil
}

func decodeInto[T any](entry *Entry, value *T) error {
	if isProjection(entry.Text) && isWholeDocument(pointee(reflect.TypeFor[T]())) {
		return errors.New(`it is a projection from WithFields, so every field would be zero; use tags such as json:"/name"`)
	}
	if err := entry.JSON(value); err != nil {
		return err
	}
	return checkNumbers(entry.Text, value, false)
}

// isProjection reports whether text has members, all of which are named by JSON Pointers.
func isProjection(text string) bool {
	// The server writes projections without white space, so the first name rules out most documents.
	if !strings.HasPrefix(text, `{"/`) && !strings.HasPrefix(text, `{""`) {
		return false
	}

	members, _ := withNumbers(text).(map[string]any)
	for name := range members {
		if !isPointer(name) {
			return false
		}
	}
	return true
}

// isWholeDocument reports whether t is a struct with fields, none of which is named by a JSON Pointer.
func isWholeDocument(t reflect.Type) bool {
	if t.Kind() != reflect.Struct || reflect.PointerTo(t).Implements(reflect.TypeFor[json.Unmarshaler]()) {
		return false
	}

	fields := jsonFieldsOf(t)
	return len(fields) > 0 && !slices.ContainsFunc(fields, func(field jsonField) bool { return isPointer(field.jsonName) })
}

func isPointer(name string) bool { return name == "" || name[0] == '/' }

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
