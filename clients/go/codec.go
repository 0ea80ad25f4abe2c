package kvstore

// Converts between Go values and JSON text with the rules of encoding/json, but without changing data.

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"reflect"
	"unsafe"
)

var (
	// By default, encoding/json replaces invalid UTF-8.
	marshalOptions = jsonv2.JoinOptions(json.DefaultOptionsV1(), jsontext.EscapeForHTML(false), jsontext.AllowInvalidUTF8(false))
	// By default, encoding/json truncates or pads an array to the length of its Go type.
	unmarshalOptions = jsonv2.JoinOptions(json.DefaultOptionsV1(), json.UnmarshalArrayFromAnyLength(false))
)

// encode returns the JSON text of a value that will be stored, or an error if the value would not read back from it.
func encode(value any) (string, error) { return encodeChecked(value, true) }

// encodePartial is like encode, for an operand or a merge patch, which is never decoded as the type of value.
func encodePartial(value any) (string, error) { return encodeChecked(value, false) }

func encodeChecked(value any, readsBack bool) (string, error) {
	finder := lossFinder{readsBack: readsBack}
	text, err := marshal(value)
	if err != nil {
		// If invalid UTF-8 is the only problem, the finder can name the string.
		if _, other := json.Marshal(value); other != nil {
			return "", invalid(reasonInvalidJSON, "the value cannot be written as JSON: %v", other)
		}
		finder.checksStrings = true
	}

	if found := finder.find(reflect.ValueOf(value)); found != nil {
		return "", invalid(reasonInvalidJSON, "the value cannot be written as JSON: value%s %s", found.path, found.problem)
	}
	if err != nil {
		return "", invalid(reasonInvalidJSON, "the value cannot be written as JSON: %v", err)
	}
	return text, nil
}

// marshal is like json.Marshal, but rejects invalid UTF-8, and does not escape <, > and & for HTML.
func marshal(value any) (string, error) {
	text, err := jsonv2.Marshal(value, marshalOptions)
	return stringOf(text), err
}

// stringOf converts without a copy, so the caller must own text and never modify it.
func stringOf(text []byte) string { return unsafe.String(unsafe.SliceData(text), len(text)) }

// unmarshal is like json.Unmarshal, but gives an interface a json.Number if a float64 would change the number.
func unmarshal(text string, pointer any, options ...jsonv2.Options) error {
	options = append([]jsonv2.Options{unmarshalOptions}, options...)
	if !allNumbersFitFloat(text) {
		return unmarshalLargeNumbers(text, pointer, options)
	}
	return jsonv2.Unmarshal([]byte(text), pointer, options...)
}

func unmarshalLargeNumbers(text string, pointer any, options []jsonv2.Options) error {
	if err := jsonv2.Unmarshal([]byte(text), pointer, append(options, exactNumbers)...); err != nil {
		return err
	}

	// An UnmarshalJSON method does not receive the option, so it may have rounded an integer.
	if jsonTypeOf(reflect.TypeOf(pointer)).mayRoundInMethod() {
		return checkNumbers(text, pointer, isInteger)
	}
	return nil
}

// unmarshalAs decodes text into a new value of the type t, which is addressable.
func unmarshalAs(t reflect.Type, text string) (reflect.Value, error) {
	pointer := reflect.New(t)
	return pointer.Elem(), unmarshal(text, pointer.Interface())
}

// marshalValue is like marshal, and applies methods with a pointer receiver if value is addressable.
func marshalValue(value reflect.Value) (string, error) {
	if value.CanAddr() {
		value = value.Addr()
	}
	return marshal(value.Interface())
}
