package kvstore

import (
	"context"
	"reflect"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// txnScript returns scripted responses in order, repeating the last. It records the requests.
type txnScript struct {
	answers  []any // *pb.TxnResponse or error
	requests []*pb.TxnRequest
}

func (s *txnScript) next(_ context.Context, request *pb.TxnRequest) (*pb.TxnResponse, error) {
	s.requests = append(s.requests, request)
	answer := s.answers[min(len(s.requests), len(s.answers))-1]
	if err, failed := answer.(error); failed {
		return nil, err
	}
	return answer.(*pb.TxnResponse), nil
}

var (
	held    = &pb.TxnResponse{Succeeded: true}
	notHeld = &pb.TxnResponse{FailedConditions: []uint32{0}}
)

func TestTxnSendsConditionsAndBothLists(t *testing.T) {
	script := &txnScript{answers: []any{&pb.TxnResponse{FailedConditions: []uint32{1, 4}, Results: []*pb.OperationResult{
		{Kind: &pb.OperationResult_Put{Put: &pb.PutResponse{Version: 7}}},
		{Kind: &pb.OperationResult_Delete{Delete: &pb.DeleteResponse{Deleted: true}}},
		{Kind: &pb.OperationResult_Get{Get: &pb.GetResult{Item: item("c")}}},
		{Kind: &pb.OperationResult_Get{Get: &pb.GetResult{}}},
		{Kind: &pb.OperationResult_Add{Add: &pb.AddResult{Sum: -3, Version: 8}}},
	}}}}
	client, _ := connect(t, Config{}, (&fake{onTxn: script.next}).start(t))
	result, err := client.Txn(context.Background(),
		When(Absent("a"), Exists("b"), HasVersion("c", 2), HasValue("d", []int{1}), HasText("d", "[1]"), HasRaw("e", nil)),
		Do(OpPut("a", "me", WithTTL(time.Minute)), OpPutText("b", " 1"), OpPutRaw("c", nil)),
		Otherwise(OpDelete("a"), OpGet("b"), OpAdd("c", -3)),
		WithRequestID("mine"),
	)
	if err != nil {
		t.Fatal(err)
	}
	minute, mine := uint32(60), "mine"
	want := &pb.TxnRequest{
		Conditions: []*pb.Condition{
			{Key: "a", Test: &pb.Condition_Exists{}},
			{Key: "b", Test: &pb.Condition_Exists{Exists: true}},
			{Key: "c", Test: &pb.Condition_Version{Version: 2}},
			{Key: "d", Test: &pb.Condition_Value{Value: "[1]"}},
			{Key: "d", Test: &pb.Condition_Value{Value: "[1]"}},
			{Key: "e", Test: &pb.Condition_Raw{}},
		},
		Operations: []*pb.Operation{
			{Kind: &pb.Operation_Put{Put: &pb.PutOperation{Key: "a", Content: &pb.PutOperation_Value{Value: `"me"`}, Ttl: &minute}}},
			{Kind: &pb.Operation_Put{Put: &pb.PutOperation{Key: "b", Content: &pb.PutOperation_Value{Value: " 1"}}}},
			{Kind: &pb.Operation_Put{Put: &pb.PutOperation{Key: "c", Content: &pb.PutOperation_Raw{}}}},
		},
		Otherwise: []*pb.Operation{
			{Kind: &pb.Operation_Delete{Delete: &pb.DeleteOperation{Key: "a"}}},
			{Kind: &pb.Operation_Get{Get: &pb.GetOperation{Key: "b"}}},
			{Kind: &pb.Operation_Add{Add: &pb.AddOperation{Key: "c", By: -3}}},
		},
		RequestId: &mine,
	}
	if !proto.Equal(script.requests[0], want) {
		t.Fatalf("sent %v, want %v", script.requests[0], want)
	}
	expected := &TxnResult{FailedConditions: []int{1, 4}, Results: []OperationResult{
		{Version: 7}, {Deleted: true}, {Entry: &Entry{Key: "c", Version: 1, Text: "1"}}, {}, {Sum: -3, Version: 8},
	}}
	if !reflect.DeepEqual(result, expected) {
		t.Fatalf("got %+v, want %+v", result, expected)
	}
}

func TestTxnWithoutAnswerIsRepeatedAsItWas(t *testing.T) {
	script := &txnScript{answers: []any{bareUnavailable, outcomeUnknown, held}}
	client, _ := connect(t, Config{}, (&fake{onTxn: script.next}).start(t))
	for range 2 {
		if result, err := client.Txn(context.Background(), Do(OpAdd("a", 1))); err != nil || !result.Succeeded {
			t.Fatalf("got %v, %v", result, err)
		}
	}
	sent := script.requests
	if len(sent) != 4 || !proto.Equal(sent[0], sent[1]) || !proto.Equal(sent[0], sent[2]) || len(sent[0].GetRequestId()) != 32 {
		t.Fatalf("sent %v", sent)
	}
	if sent[0].GetRequestId() == sent[3].GetRequestId() {
		t.Fatal("two transactions have one id")
	}
}

func TestTxnThatCannotBeSentIsRefused(t *testing.T) {
	client, _ := connect(t, Config{Endpoints: []string{unusedAddress(t)}})
	for name, option := range map[string]Option{
		"value":             Do(OpPut("a", func() {})),
		"text":              Do(OpPutText("a", "\xff")),
		"ttl":               Otherwise(OpPut("a", 1, WithTTL(0))),
		"key":               Do(OpGet("\xff")),
		"option of Put":     Do(OpPut("a", 1, WithIfVersion(1))),
		"key of condition":  When(Absent("\xff")),
		"text of condition": When(HasText("a", "\xff")),
		"option of Get":     WithConsistency(Stale),
	} {
		_, err := client.Txn(context.Background(), option)
		t.Log(name, err)
		mustBe(t, err, ErrInvalidArgument)
	}
	_, err := client.Put(context.Background(), "a", 1, Do(OpDelete("a")))
	mustBe(t, err, ErrInvalidArgument)
}

func TestTxnIsRoutedByAnyOfItsKeys(t *testing.T) {
	for _, options := range [][]Option{
		{When(Absent("k")), Do(OpGet("k"))}, {Do(OpPut("k", 1))}, {Do(OpDelete("k"))}, {Otherwise(OpAdd("k", 1))}, {Otherwise(OpGet("k"))},
	} {
		o, err := checked(callTxn, options)
		if err != nil {
			t.Fatal(err)
		}
		request, err := txnRequest(o)
		if err != nil {
			t.Fatal(err)
		}
		if key, keyed := routingKey(request); key != "k" || !keyed {
			t.Fatalf("%v: got %q, %v", request, key, keyed)
		}
	}
	if _, keyed := routingKey(&pb.TxnRequest{}); keyed {
		t.Fatal("a transaction without keys has one")
	}
}

func TestTxnRefusedForItsShardsIsFinal(t *testing.T) {
	script := &txnScript{answers: []any{refusal(codes.FailedPrecondition, "FAILED_PRECONDITION")}}
	client, _ := connect(t, Config{}, (&fake{onTxn: script.next}).start(t))
	_, err := client.Txn(context.Background(), Do(OpDelete("a"), OpDelete("b")))
	if failure := mustBe(t, err, nil); failure.Code != codes.FailedPrecondition || len(script.requests) != 1 {
		t.Fatalf("%v after %d requests", err, len(script.requests))
	}
}
