package kvstore

import (
	"context"
	"errors"
	"io/fs"
	"math/big"
	"strings"
	"sync"
	"testing"
	"time"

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
		"use a pointer":             *big.NewInt(1),
		"value[0] is not UTF-8":     []string{"\xff"},
		`["\xff"] is not UTF-8`:     map[string]int{"\xff": 1},
	} {
		for _, err := range []error{OpPut("k", value).err, MergePatch(value).err, Field("").Equal(value).err} {
			if !errors.Is(err, ErrInvalidArgument) || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	}
}

func TestValuesWithoutLossAreAccepted(t *testing.T) {
	var locked sync.Mutex
	locked.Lock()
	cycle := &selfEmbedding{}
	cycle.selfEmbedding = cycle
	emptyMessage := &pb.StatsRequest{}
	proto.Size(emptyMessage)

	for i, value := range []any{
		nil, opaque{}, withError{}, struct{ *withError }{}, cycle, emptyMessage,
		time.Now(), big.NewInt(1), []big.Int{*big.NewInt(1)}, []byte("\xff"), "\ufffd",
		map[string]struct{}{"a": {}},
		struct{ Mutex *sync.Mutex }{&locked},
		struct{ mutex *sync.Mutex }{&locked},
		struct {
			opaque
			err  error
			Name string `json:",omitempty"`
		}{opaque{1}, ErrClosed, ""},
		struct {
			Err error `json:"-"`
		}{ErrClosed},
		struct {
			withError
			Message string `json:"Err"`
		}{withError{ErrClosed}, "hides the error"},
		struct {
			Optional alwaysZero `json:",omitzero"`
		}{alwaysZero{1}},
	} {
		// The empty object makes the client inspect the value.
		if _, err := encode([]any{value, struct{}{}}); err != nil {
			t.Errorf("value %d: %v", i, err)
		}
	}
}
