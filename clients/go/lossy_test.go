package kvstore

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"math/big"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"
	"uuid"

	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

type opaque struct{ count int }

type withError struct{ Err error }

type selfEmbedding struct {
	*selfEmbedding
	Name string
}

type alwaysZero struct{ count int }

func (*alwaysZero) IsZero() bool { return true }

// stamped has the methods of time.Time, which ignore its other field.
type stamped struct {
	time.Time
	Name string
}

// shade reads an unknown name as 0.
type shade int

func (s shade) MarshalText() ([]byte, error) { return []byte(map[shade]string{1: "dark"}[s]), nil }

func (s *shade) UnmarshalText(text []byte) error {
	*s = map[string]shade{"dark": 1}[string(text)]
	return nil
}

// day chooses its own precision.
type day struct{ time.Time }

func (d day) MarshalJSON() ([]byte, error) { return json.Marshal(d.Format(time.DateOnly)) }

func (d *day) UnmarshalJSON(text []byte) (err error) {
	d.Time, err = time.Parse(`"`+time.DateOnly+`"`, string(text))
	return err
}

// report is only written, with a computed member.
type report struct{ parts []int }

func (r report) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]int{"count": len(r.parts)})
}

// event has a default that replaces an empty kind, and a derived field that is a cycle.
type event struct {
	Kind    string `json:",omitempty"`
	At      time.Time
	Details any
	self    *event
}

func (e *event) UnmarshalJSON(text []byte) error {
	type plain event
	*e = event{Kind: "default", self: e}
	return json.Unmarshal(text, (*plain)(e))
}

func TestValuesThatWouldReadBackChangedAreRejected(t *testing.T) {
	for want, value := range map[string]any{
		"value.Name would read back changed":    stamped{time.Now(), "a"},
		"value[2] would read back changed":      []shade{1, 1, 7},
		"value.Kind would read back changed":    event{},
		"value.Details would read back changed": event{Kind: "a", Details: ErrClosed},
	} {
		if failure := mustBe(t, OpPut("k", value).err, ErrInvalidArgument); !strings.Contains(failure.Message, want) {
			t.Errorf("got %v, want %q", failure, want)
		}
	}

	if err := MergePatch(event{}).err; err != nil {
		t.Error("a merge patch is not read back: ", err)
	}
}

func TestLossyValuesAreRejectedWithTheirPath(t *testing.T) {
	lost := errors.New("lost")
	var table sync.Map
	table.Store(1, 2)

	for want, value := range map[string]any{
		"value is an error":         context.DeadlineExceeded,
		`value["a"][1] is an error`: map[string][]any{"a": {1, lost}},
		"value.Err is an error":     struct{ *withError }{&withError{lost}},
		"value[0].Err is an error":  []error{&fs.PathError{Err: lost}},
		"export its fields":         &opaque{1},
		"struct { kvstore.opaque }": struct{ opaque }{opaque{1}},
		"sync.Map":                  &table,
		"value.count is set but unexported": struct {
			opaque
			Name string
		}{opaque{1}, ""},
		`another field has the JSON name "Err"`: struct {
			withError
			Message string `json:"Err"`
		}{withError{ErrClosed}, "hides the error"},
		"use a pointer":         *big.NewInt(1),
		"value[0] is not UTF-8": []string{"\xff"},
		`["\xff"] is not UTF-8`: map[string]int{"\xff": 1},
	} {
		for _, err := range []error{OpPut("k", value).err, MergePatch(value).err, Field("").Equal(value).err} {
			if !errors.Is(err, ErrInvalidArgument) || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	}
}

func TestEncodedTextMustBeUTF8(t *testing.T) {
	mustBe(t, errorOf(encode(json.RawMessage("\"\xff\""))), ErrInvalidArgument)
}

func TestOrdinaryTypeNeedsNoCheckPerValue(t *testing.T) {
	type tree struct {
		ID       uuid.UUID
		At       *time.Time
		Raw      json.RawMessage
		Children map[string][]tree
		mutex    sync.Mutex
	}
	if jsonTypeOf(reflect.TypeFor[tree]()).mayLose() {
		t.Fatal("every value would be inspected")
	}
}

func TestValuesWithoutLossAreAccepted(t *testing.T) {
	var locked sync.Mutex
	locked.Lock()
	cycle := &selfEmbedding{}
	cycle.selfEmbedding = cycle
	emptyMessage := &pb.StatsRequest{}
	proto.Size(emptyMessage)
	sentMessage := &pb.Item{Key: "a", Content: &pb.Item_Value{Value: "1"}}
	proto.Size(sentMessage)
	linked := &event{Kind: "a", At: time.Now(), Details: cartLine{SKU: "a"}}
	linked.self = linked

	for i, value := range []any{
		nil, opaque{}, withError{}, struct{ *withError }{}, cycle, emptyMessage, sentMessage,
		linked, event{Kind: "a", Details: 1}, day{time.Now()}, report{[]int{1}}, tagSet{"a": true, "b": true}, map[shade]uuid.UUID{1: uuid.New()},
		struct{ *sync.Mutex }{&locked},
		time.Now(), big.NewInt(1), []big.Int{*big.NewInt(1)}, []byte("\xff"), "\ufffd",
		map[string]struct{}{"a": {}},
		struct{ Mutex *sync.Mutex }{&locked},
		struct{ mutex *sync.Mutex }{&locked},
		struct {
			opaque
			err  error
			Name string `json:",omitempty"`
		}{opaque{}, nil, "a"},
		struct {
			Err error `json:"-"`
		}{ErrClosed},
		struct {
			Optional alwaysZero `json:",omitzero"`
		}{alwaysZero{1}},
	} {
		if _, err := encode(value); err != nil {
			t.Errorf("value %d: %v", i, err)
		}
	}
}
