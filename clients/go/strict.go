package kvstore

// Strict reads and writes, which fail instead of changing a value. See clients/SPECIFICATION.md.

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
)

// Strict wraps the value of any write, which then fails unless the value would read back equal as a T:
//
//	_, err := client.Put(ctx, "user/ada", kvstore.Strict(user))
//
// That detects unexported and shadowed fields, a struct in an interface, and marshalers that lose content. Fields with
// the tag json:"-" are exempt, a nil slice or map equals an empty one, and a type's Equal method is used.
func Strict[T any](value T) json.Marshaler {
	return strictValue[T]{value}
}

type strictValue[T any] struct{ value T }

func (s strictValue[T]) MarshalJSON() ([]byte, error) {
	// The pointer makes marshaling methods with a pointer receiver apply, as they do when the value is decoded.
	text, err := encode(&s.value)
	if err != nil {
		return nil, err
	}

	var decoded T
	if err := json.Unmarshal([]byte(text), &decoded); err != nil {
		return nil, fmt.Errorf("it would not read back: %w", err)
	}
	if path, differs := findDifference(reflect.ValueOf(&s.value).Elem(), reflect.ValueOf(&decoded).Elem()); differs {
		return nil, fmt.Errorf(`value%s would read back changed; export it, give it a concrete type, or tag it json:"-"`, path)
	}
	return []byte(text), nil
}

// AsStrict is like [As], but also fails if a T would drop a member, change a number, or differ between two reads.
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
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.DisallowUnknownFields()

	var again T
	if err := decoder.Decode(&again); err != nil {
		return err
	}
	if path, differs := findDifference(reflect.ValueOf(value).Elem(), reflect.ValueOf(&again).Elem()); differs {
		return fmt.Errorf("value%s differs on each read; store the member", path)
	}
	return checkNumbers(text, value, true)
}

// findDifference returns the path, in Go syntax, of a part in which two values of one type differ. It terminates
// because it also descends into b, which was decoded and so has no cycles.
func findDifference(a, b reflect.Value) (path string, differs bool) {
	if equal, ok := compareByMethod(a, b); ok {
		return "", !equal
	}

	switch a.Kind() {
	case reflect.Pointer, reflect.Interface:
		if a.IsNil() || b.IsNil() {
			return "", a.IsNil() != b.IsNil()
		}
		if a.Elem().Type() != b.Elem().Type() {
			return "", !isSameNumber(a.Elem(), b.Elem())
		}
		return findDifference(a.Elem(), b.Elem())
	case reflect.Slice, reflect.Array:
		return findDifferenceInList(a, b)
	case reflect.Map:
		return findDifferenceInMap(a, b)
	case reflect.Struct:
		return findDifferenceInStruct(a, b)
	case reflect.Func:
		return "", a.IsNil() != b.IsNil()
	default:
		return "", !a.Equal(b)
	}
}

// compareByMethod compares values whose fields may differ although they are equal, such as time.Time and big.Int.
func compareByMethod(a, b reflect.Value) (equal, ok bool) {
	if !a.CanInterface() || a.Kind() == reflect.Interface || a.Kind() == reflect.Pointer && (a.IsNil() || b.IsNil()) {
		return false, false
	}

	for _, name := range []string{"Equal", "Cmp"} {
		method := a.MethodByName(name)
		if !method.IsValid() || method.Type().NumIn() != 1 || method.Type().NumOut() != 1 || method.Type().In(0) != a.Type() {
			continue
		}
		result := method.Call([]reflect.Value{b})[0].Interface()
		return result == true || result == 0, true
	}
	return false, false
}

// isSameNumber accepts an integer in an interface, which reads back as a float64.
func isSameNumber(a, b reflect.Value) bool {
	return b.Kind() == reflect.Float64 && (a.CanInt() || a.CanUint()) && fmt.Sprint(a) == fmt.Sprintf("%.0f", b.Float())
}

func findDifferenceInList(a, b reflect.Value) (string, bool) {
	if a.Len() != b.Len() {
		return "", true
	}

	for i := range a.Len() {
		if path, differs := findDifference(a.Index(i), b.Index(i)); differs {
			return fmt.Sprintf("[%d]%s", i, path), true
		}
	}
	return "", false
}

func findDifferenceInMap(a, b reflect.Value) (string, bool) {
	for key, member := range a.Seq2() {
		path, differs := "", true
		if other := b.MapIndex(key); other.IsValid() {
			path, differs = findDifference(member, other)
		}
		if differs {
			return fmt.Sprintf("[%#v]%s", key, path), true
		}
	}
	return "", a.Len() != b.Len()
}

func findDifferenceInStruct(a, b reflect.Value) (string, bool) {
	for i := range a.NumField() {
		field := a.Type().Field(i)
		if field.Tag.Get("json") == "-" || isSynchronization(field.Type) {
			continue
		}
		if path, differs := findDifference(a.Field(i), b.Field(i)); differs {
			return "." + field.Name + path, true
		}
	}
	return "", false
}
