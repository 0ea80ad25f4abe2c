package kvstore

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

func TestUntypedReadUsesAFloatUnlessItChangesTheNumber(t *testing.T) {
	type named interface{}
	for text, want := range map[string]any{
		"1":                      1.0,
		"-0.10":                  -0.1,
		"1E3":                    1000.0,
		"0.30000000000000004":    0.30000000000000004,
		"1000000000000000000000": 1e21,
		"0e-999":                 0.0,
		`"1234567890123456789"`:  "1234567890123456789",
		"9007199254740993":       json.Number("9007199254740993"),
		"-1234567890123456789":   json.Number("-1234567890123456789"),
		"0.1234567890123456789":  json.Number("0.1234567890123456789"),
		"1e400":                  json.Number("1e400"),
		"1e-400":                 json.Number("1e-400"),
		"1e99999999999999999999": json.Number("1e99999999999999999999"),
	} {
		var read struct {
			Named  named
			Nested map[string]any
		}
		entry := &Entry{Text: `{"a":"\"\\", "Named" : ` + text + `,"Nested":{"b":[0.5,` + text + `]}}`}
		if err := entry.JSON(&read); err != nil || read.Named != want || !reflect.DeepEqual(read.Nested["b"], []any{0.5, want}) {
			t.Errorf("%s: got %#v, %v", text, read, err)
		}
		if alone, err := AsStrict[any](&Entry{Text: text}, nil); err != nil || alone.Value != want {
			t.Errorf("%s: got %#v, %v", text, alone.Value, err)
		}
	}
}

// attributes decodes with encoding/json, which rounds.
type attributes map[string]any

func (a *attributes) UnmarshalJSON(text []byte) error {
	return json.Unmarshal(text, (*map[string]any)(a))
}

func TestTypedReadRejectsCoercions(t *testing.T) {
	for want, err := range map[string]error{
		"19.99":              errorOf(As[int](&Entry{Text: "19.99"}, nil)),
		"array":              errorOf(As[[2]int](&Entry{Text: "[1,2,3]"}, nil)),
		`"/1" would change`:  errorOf(As[[]float64](&Entry{Text: "[0.1234567890123456789,1234567890123456789]"}, nil)),
		`"/id" would change`: errorOf(As[attributes](&Entry{Text: `{"id":1234567890123456789}`}, nil)),
	} {
		if failure := mustBe(t, err, ErrDecode); !strings.Contains(failure.Message, want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestMalformedTextIsADecodingError(t *testing.T) {
	for _, text := range []string{`{"/`, `{"/a"`, `{"/a":[}`, `{"/a":1,b`, `"\`, `-`, `[12345678901234567890`} {
		mustBe(t, errorOf(As[cart](&Entry{Text: text}, nil)), ErrDecode)
	}
}
