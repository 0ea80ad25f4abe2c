package kvstore

import (
	"context"
	"fmt"
	"iter"
	"testing"

	"google.golang.org/grpc/codes"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// connectWithRing starts servers that respond to GetRing, which a lock needs, and returns their client.
func connectWithRing(t *testing.T, servers ...*fake) *Client {
	t.Helper()
	for _, server := range servers {
		server.onRing = func(context.Context) (*pb.GetRingResponse, error) {
			return &pb.GetRingResponse{}, nil
		}
		server.start(t)
	}
	client, _ := connect(t, Config{WithoutRouting: true}, servers...)
	return client
}

func errorOf[T any](_ T, err error) error { return err }

func firstErrorOf[T any](items iter.Seq2[T, error]) error {
	for _, err := range items {
		return err
	}
	return nil
}

func TestQueriesContinueAfterAnEmptyPage(t *testing.T) {
	next := map[string]string{"": "1", "1": "2"}
	client := connectWithRing(t, &fake{
		onCount: func(request *pb.CountRequest) *pb.CountResponse {
			return &pb.CountResponse{Count: uint64(len(request.PageToken)), NextPageToken: next[request.PageToken]}
		},
		onRange: func(request *pb.RangeRequest) (*pb.RangeResponse, error) {
			if token := next[request.PageToken]; token != "" {
				return &pb.RangeResponse{NextPageToken: token}, nil
			}
			return &pb.RangeResponse{Items: []*pb.Item{item("c"), item("a")}, Prefixes: []string{"d/", "b/"}}, nil
		},
	})
	if count, err := client.Count(context.Background()); count != 2 || err != nil {
		t.Fatal(count, err)
	}
	var names []string
	for item, err := range client.ListFolder(context.Background(), "/", WithReverse(), WithLimit(3)) {
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, item.Name)
	}
	if fmt.Sprint(names) != "[d/ c b/]" {
		t.Fatal(names)
	}
}

func TestNotFoundResolvesAnUnknownOutcome(t *testing.T) {
	server := &fake{}
	server.onPut = func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		if server.calls.Load() == 1 {
			return nil, refusal(codes.DeadlineExceeded, reasonOutcomeUnknown)
		}
		return nil, refusal(codes.NotFound, reasonLeaseNotFound)
	}
	mustBe(t, errorOf(connectWithRing(t, server).Put(context.Background(), "a", 1, WithLease(1))), ErrLeaseNotFound)
}

func TestKeepTTLFollowsEarlierWritesOfATransaction(t *testing.T) {
	txn := newTransaction(t.Context(), nil)
	txn.Put("leased", 1, WithLease(7))
	for key, lease := range map[string]uint64{"leased": 7, "stored": 0} {
		txn.Put(key, 2, WithKeepTTL())
		if put := txn.writes[key].message.GetPut(); put.GetLease() != lease || put.KeepTtl != (key == "stored") {
			t.Error(put)
		}
	}

	txn.Delete("deleted")
	txn.Put("deleted", 2, WithKeepTTL())
	mustBe(t, txn.failed, ErrKeyNotFound)
}
