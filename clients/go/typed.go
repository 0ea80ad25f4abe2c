package kvstore

import (
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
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
// and missing or null members leave zero values. However:
//   - An interface receives a json.Number instead of a float64 that would change the number.
//   - A float does not accept an integer that a float64 would round, and an array needs the exact length.
//   - A projection fits only a map, or a struct whose tags are its JSON Pointers.
//
// The entry remembers T, so that an update keeps the members that T does not know; see [WithIfUnchanged].
func As[T any](entry *Entry, err error) (Typed[T], error) {
	if err != nil || entry == nil {
		return Typed[T]{}, err
	}

	value, err := decodeAs[T](entry)
	if err != nil {
		return Typed[T]{Entry: entry}, err
	}
	entry.rememberRead(jsonTypeOf(reflect.TypeFor[T]()))
	return Typed[T]{entry, value}, nil
}

func decodeAs[T any](entry *Entry) (value T, err error) {
	if isProjection(entry.Text) && isWholeDocument(jsonTypeOf(reflect.TypeFor[T]())) {
		err = errors.New(`it is a projection from WithFields, so every field would be zero; use tags such as json:"/name"`)
	} else {
		err = entry.decode(&value)
	}

	if err != nil {
		return value, decodeError(entry.Key, reflect.TypeFor[T](), err)
	}
	return value, nil
}

// AsStrict is like [As], but also fails if a T would drop a member, change a number, or differ between two reads. Use
// it to find misspelled members.
func AsStrict[T any](entry *Entry, err error) (Typed[T], error) {
	typed, err := As[T](entry, err)
	if err != nil || entry == nil {
		return typed, err
	}

	if err := checkStrictly(entry.Text, &typed.Value); err != nil {
		return Typed[T]{Entry: entry}, decodeError(entry.Key, reflect.TypeFor[T](), err)
	}
	return typed, nil
}

// checkStrictly compares value, which was decoded from text, with the text and with a second result.
func checkStrictly[T any](text string, value *T) error {
	var again T
	if err := unmarshal(text, &again, jsonv2.RejectUnknownMembers(true)); err != nil {
		return err
	}
	if path, differs := findDifference(reflect.ValueOf(value).Elem(), reflect.ValueOf(&again).Elem()); differs {
		return fmt.Errorf("value%s differs on each read; store the member", path)
	}
	return checkNumbers(text, value, func(string) bool { return true })
}

// isProjection reports whether text has members, all of which are named by JSON Pointers.
func isProjection(text string) bool {
	// The server writes projections without white space, so the first name rules out most documents.
	if !strings.HasPrefix(text, `{"/`) && !strings.HasPrefix(text, `{""`) {
		return false
	}

	return !slices.ContainsFunc(parseJSON(text).children, func(member jsonNode) bool { return !isPointer(member.name()) })
}

// isWholeDocument reports whether t is a struct with fields, none of which is named by a JSON Pointer.
func isWholeDocument(t *jsonType) bool {
	return !t.hasUnmarshaler && len(t.fields) > 0 &&
		!slices.ContainsFunc(t.fields, func(field jsonField) bool { return isPointer(field.jsonName) })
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
