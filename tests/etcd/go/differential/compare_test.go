package differential

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
)

const (
	// The servers started a lease's countdown at different times, so its remaining seconds may differ by this much.
	ttlTolerance = 30
	printLimit   = 1500
)

// An outcome is a response or an error.
type outcome struct {
	response proto.Message
	err      error
}

func (o outcome) String() string {
	if o.err != nil {
		return fmt.Sprintf("%.*s", printLimit, o.err.Error())
	}
	return describe(o.response)
}

func describe(message proto.Message) string {
	return fmt.Sprintf("{%.*s}", printLimit, prototext.MarshalOptions{}.Format(message))
}

// difference names the kind of the first difference, so that repetitions are reported once. It is empty for equal outcomes.
func difference(want, got outcome) string {
	if want.err != nil || got.err != nil {
		wanted := status.Convert(want.err)
		actual := status.Convert(got.err)
		if wanted.Code() == actual.Code() && wanted.Message() == actual.Message() {
			return ""
		}
		return fmt.Sprintf("%v %.70q instead of %v %.70q", actual.Code(), actual.Message(), wanted.Code(), wanted.Message())
	}

	normalize(want.response)
	normalize(got.response)
	if wanted, ok := want.response.(*pb.LeaseTimeToLiveResponse); ok {
		actual := got.response.(*pb.LeaseTimeToLiveResponse)
		if min(wanted.TTL, actual.TTL) > 0 && max(wanted.TTL-actual.TTL, actual.TTL-wanted.TTL) <= ttlTolerance {
			actual.TTL = wanted.TTL
		}
	}

	if proto.Equal(want.response, got.response) {
		return ""
	}
	return "field " + differingField(want.response.ProtoReflect(), got.response.ProtoReflect())
}

// normalize removes what two etcd servers would not agree on either: ids, terms, and the order of unordered lists.
func normalize(response proto.Message) {
	_ = protorange.Range(response.ProtoReflect(), func(path protopath.Values) error { // The visitor never fails.
		message, ok := path.Index(-1).Value.Interface().(protoreflect.Message)
		if !ok {
			return nil
		}

		switch message := message.Interface().(type) {
		case *pb.ResponseHeader:
			message.ClusterId, message.MemberId, message.RaftTerm = 0, 0, 0
		case *pb.LeaseTimeToLiveResponse:
			slices.SortFunc(message.Keys, bytes.Compare)
		case *pb.LeaseLeasesResponse:
			slices.SortFunc(message.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
		}
		return nil
	})
}

// differingField returns the innermost field in which two unequal messages first differ.
func differingField(want, got protoreflect.Message) string {
	fields := want.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		wanted := want.Get(field)
		actual := got.Get(field)
		switch {
		case want.Has(field) != got.Has(field):
			return string(field.FullName())
		case wanted.Equal(actual):
			continue
		case field.Message() != nil && !field.IsList():
			return differingField(wanted.Message(), actual.Message())
		case field.Message() != nil && wanted.List().Len() == actual.List().Len():
			for j := range wanted.List().Len() {
				if a, b := wanted.List().Get(j), actual.List().Get(j); !a.Equal(b) {
					return differingField(a.Message(), b.Message())
				}
			}
		}
		return string(field.FullName())
	}
	return "unknown to etcd"
}

func TestComparisonDetectsDifferences(t *testing.T) {
	read := func(term uint64, revision int64, value string) outcome {
		header := &pb.ResponseHeader{RaftTerm: term, Revision: revision}
		return outcome{response: &pb.RangeResponse{Header: header, Kvs: []*mvccpb.KeyValue{{Value: []byte(value)}}}}
	}
	failure := func(code codes.Code, message string) outcome { return outcome{err: status.Error(code, message)} }
	remaining := func(ttl int64) outcome { return outcome{response: &pb.LeaseTimeToLiveResponse{TTL: ttl}} }

	for name, c := range map[string]struct {
		want, got outcome
		equal     bool
	}{
		"term":          {read(1, 2, "{}"), read(9, 2, "{}"), true},
		"revision":      {read(1, 2, "{}"), read(1, 3, "{}"), false},
		"whitespace":    {read(1, 2, "{}"), read(1, 2, "{ }"), false},
		"error":         {read(1, 2, "{}"), failure(codes.NotFound, "a"), false},
		"error code":    {failure(codes.Unknown, "a"), failure(codes.NotFound, "a"), false},
		"error message": {failure(codes.NotFound, "a"), failure(codes.NotFound, "a."), false},
		"countdown":     {remaining(600), remaining(599), true},
		"unknown lease": {remaining(-1), remaining(0), false},
	} {
		if kind := difference(c.want, c.got); (kind == "") != c.equal {
			t.Errorf("%s: the comparison returned %q", name, kind)
		}
	}

	for _, text := range []string{`{"count":1}`, `{"more":false}`, `{"kvs":[{"modRevision":"1"}]}`} {
		if decodeExactly([]byte(text), &pb.RangeResponse{}) == nil {
			t.Errorf("%s was accepted as etcd's JSON", text)
		}
	}
}
