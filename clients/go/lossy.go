package kvstore

// Detects content that encoding/json drops without an error.

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
)

// loss describes the part of a value that its JSON text does not hold.
type loss struct {
	path    string // in Go syntax, such as .Items[2]
	problem string
}

// checkLossless rejects a value whose encoding, text, has lost content.
func checkLossless(value any, text string) error {
	// Each kind of loss leaves a mark in the text, so most values need no inspection.
	if !strings.Contains(text, "{}") && !strings.Contains(text, `\ufffd`) && !strings.Contains(text, "\ufffd") {
		return nil
	}

	if found := findLoss(reflect.ValueOf(value)); found != nil {
		return invalid(reasonInvalidJSON, "the value cannot be written as JSON: value%s %s", found.path, found.problem)
	}
	return nil
}

// findLoss visits only what the encoder has visited. It terminates because the encoder rejects cycles.
func findLoss(value reflect.Value) *loss {
	if !value.IsValid() || implements[json.Marshaler](value) || implements[encoding.TextMarshaler](value) {
		return nil
	}

	switch value.Kind() {
	case reflect.String:
		if !utf8.ValidString(value.String()) {
			return &loss{problem: "is not UTF-8, so bytes would be replaced; use []byte or strings.ToValidUTF8"}
		}
	case reflect.Pointer, reflect.Interface:
		return findLoss(value.Elem())
	case reflect.Slice, reflect.Array:
		return findLossInList(value)
	case reflect.Map:
		return findLossInMap(value)
	case reflect.Struct:
		return findLossInStruct(value)
	}
	return nil
}

func findLossInList(list reflect.Value) *loss {
	if list.Type().Elem().Kind() == reflect.Uint8 {
		return nil
	}

	for i := range list.Len() {
		if found := findLoss(list.Index(i)); found != nil {
			return &loss{fmt.Sprintf("[%d]%s", i, found.path), found.problem}
		}
	}
	return nil
}

func findLossInMap(members reflect.Value) *loss {
	for key, member := range members.Seq2() {
		if found := cmp.Or(findLoss(key), findLoss(member)); found != nil {
			return &loss{fmt.Sprintf("[%#v]%s", key, found.path), found.problem}
		}
	}
	return nil
}

func findLossInStruct(value reflect.Value) *loss {
	fields := jsonFieldsOf(value.Type())
	if len(fields) == 0 && implements[error](value) {
		return &loss{problem: "is an error, which would be stored as {}; store the result of its Error method"}
	}
	if len(fields) == 0 && hasState(value) {
		remedy := `export its fields, give it a MarshalJSON method, or omit it with the tag json:"-"`
		if pointer := reflect.New(value.Type()); implements[json.Marshaler](pointer) || implements[encoding.TextMarshaler](pointer) {
			remedy = "use a pointer to it, because its marshaling method has a pointer receiver"
		}
		return &loss{problem: fmt.Sprintf("has the type %v, which would be stored as {}; %s", value.Type(), remedy)}
	}

	for _, field := range fields {
		// The lookup fails at a nil embedded pointer, which the encoder skips too.
		member, err := value.FieldByIndexErr(field.index)
		if err != nil || field.omitZero && isZero(member) {
			continue
		}
		if found := findLoss(member); found != nil {
			return &loss{"." + field.goName + found.path, found.problem}
		}
	}
	return nil
}

// hasState reports whether value differs from the zero value, which is what {} decodes to. Locks, fields with the tag
// json:"-" and the bookkeeping of an empty protobuf message do not count.
func hasState(value reflect.Value) bool {
	if isSynchronization(value.Type()) {
		return false
	}
	if value.Kind() != reflect.Struct {
		return !value.IsZero()
	}
	if value.CanAddr() && value.CanInterface() {
		if message, ok := value.Addr().Interface().(proto.Message); ok {
			return proto.Size(message) > 0
		}
	}

	for i := range value.NumField() {
		if value.Type().Field(i).Tag.Get("json") != "-" && hasState(value.Field(i)) {
			return true
		}
	}
	return false
}

func isSynchronization(t reflect.Type) bool {
	t = pointee(t)
	return t.PkgPath() == "sync" && t != reflect.TypeFor[sync.Map]()
}

// isZero reports whether the tag omitzero omits value.
func isZero(value reflect.Value) bool {
	if value.IsZero() || !value.CanInterface() {
		return value.IsZero()
	}

	receiver := value
	if value.Kind() == reflect.Interface {
		if value.Elem().Kind() == reflect.Pointer && value.Elem().IsNil() {
			return true
		}
	} else if value.Kind() != reflect.Pointer {
		// The method may have a pointer receiver.
		receiver = reflect.New(value.Type())
		receiver.Elem().Set(value)
	}

	custom, ok := receiver.Interface().(interface{ IsZero() bool })
	return ok && custom.IsZero()
}

// implements reports whether value has the methods of I. Methods with a pointer receiver need an addressable value.
func implements[I any](value reflect.Value) bool {
	methods := reflect.TypeFor[I]()
	return value.Type().Implements(methods) || value.CanAddr() && value.Addr().Type().Implements(methods)
}
