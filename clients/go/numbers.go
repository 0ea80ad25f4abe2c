package kvstore

// Finds the numbers that a float64 would change, and decodes them exactly.

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
)

// A float64 holds any decimal with this many digits.
const floatDigits = 15

// decimal is a JSON number in a form that is equal for equal values.
type decimal struct {
	isNegative bool
	digits     string // without leading and trailing zeros
	exponent   int64
}

func parseDecimal(number string) decimal {
	mantissa, exponent := number, int64(0)
	if at := strings.IndexAny(number, "eE"); at >= 0 {
		var err error
		if exponent, err = strconv.ParseInt(number[at+1:], 10, 32); err != nil {
			return decimal{digits: number}
		}
		mantissa = number[:at]
	}

	mantissa, isNegative := strings.CutPrefix(mantissa, "-")
	whole, fraction, _ := strings.Cut(mantissa, ".")
	padded := strings.TrimLeft(whole+fraction, "0")
	digits := strings.TrimRight(padded, "0")
	if digits == "" {
		return decimal{}
	}
	return decimal{isNegative, digits, exponent + int64(len(padded)-len(digits)-len(fraction))}
}

func startsNumber(first byte) bool { return first == '-' || '0' <= first && first <= '9' }

func isInteger(number string) bool { return !strings.ContainsAny(number, ".eE") }

// fitsFloat reports whether number has the same value after it is decoded as a float64 and encoded again.
func fitsFloat(number string) bool {
	if len(number) <= floatDigits && strings.IndexByte(number, 'e') < 0 && strings.IndexByte(number, 'E') < 0 {
		return true
	}

	value, err := strconv.ParseFloat(number, 64)
	if err != nil {
		return false
	}
	written := jsontext.AppendFloat(make([]byte, 0, 32), value, 64)
	return string(written) == number || parseDecimal(string(written)) == parseDecimal(number)
}

// allNumbersFitFloat skips strings, because the digits in an id or a time are no number.
func allNumbersFitFloat(text string) bool {
	for offset := 0; offset < len(text); {
		start := offset
		switch {
		case text[start] == '"':
			offset = stringEnd(text, start)
		case startsNumber(text[start]):
			if offset = literalEnd(text, start); !fitsFloat(text[start:offset]) {
				return false
			}
		default:
			offset++
		}
	}
	return true
}

// exactNumbers is the option for a text with a number that a float64 would change. It slows every value down.
var exactNumbers = jsonv2.WithUnmarshalers(jsonv2.UnmarshalFromFunc(decodeLargeNumber))

// decodeLargeNumber stores such a number in an interface as a json.Number. A float may round a decimal, which is what a
// float is for, but not an integer. The result errors.ErrUnsupported selects the default decoding.
func decodeLargeNumber(decoder *jsontext.Decoder, pointer any) error {
	if decoder.PeekKind() != '0' {
		return errors.ErrUnsupported
	}

	target := reflect.ValueOf(pointer).Elem()
	isUntyped := target.Kind() == reflect.Interface && target.NumMethod() == 0 && target.Elem().Kind() != reflect.Pointer
	if !isUntyped && (!target.CanFloat() || jsonTypeOf(target.Type()).hasUnmarshaler) {
		return errors.ErrUnsupported
	}

	unread := bytes.TrimLeft(decoder.UnreadBuffer(), " \t\r\n,:")
	number := string(unread[:len(unread)-len(bytes.TrimLeft(unread, "0123456789+-.eE"))])
	if fitsFloat(number) || !isUntyped && !isInteger(number) {
		return errors.ErrUnsupported
	}

	if err := decoder.SkipValue(); err != nil {
		return err
	}
	if !isUntyped {
		return changedNumberError(string(decoder.StackPointer()))
	}
	target.Set(reflect.ValueOf(json.Number(number)))
	return nil
}

// checkNumbers fails if the value at pointer, which was decoded from text, has changed a number that isChecked selects.
func checkNumbers(text string, pointer any, isChecked func(number string) bool) error {
	// A type that cannot be encoded cannot write a changed number back.
	written, err := marshal(pointer)
	if err != nil {
		return nil
	}

	isChanged := func(stored, written *jsonNode) bool { return written != nil && isChecked(stored.text) }
	if place, found := findDropped(jsonTypeOf(reflect.TypeOf(pointer)), parseJSON(text), parseJSON(written), isChanged); found {
		return changedNumberError(place)
	}
	return nil
}

func changedNumberError(pointer string) error {
	return fmt.Errorf("the number at %q would change; decode it into an integer type or a json.Number", pointer)
}
