package kvstore

import (
	"context"
	"errors"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// transactor returns a client for a store in which every key except "none" holds 1, with a version that increases on
// every read.
func transactor(t *testing.T, answers ...any) (*Client, *txnScript, *fake, *waits) {
	t.Helper()
	script, version := &txnScript{answers: answers}, uint64(0)
	server := &fake{onTxn: script.next, onGet: func(_ context.Context, request *pb.GetRequest) (*pb.GetResponse, error) {
		if request.GetKey() == "none" {
			return nil, refusal(codes.NotFound, reasonKeyNotFound)
		}
		version++
		return &pb.GetResponse{Key: request.GetKey(), Version: version, Content: &pb.GetResponse_Value{Value: "1"}}, nil
	}}
	client, waits := connect(t, Config{}, server.start(t))
	return client, script, server, waits
}

// versionsOf returns the versions that a transaction expects, by key.
func versionsOf(request *pb.TxnRequest) map[string]uint64 {
	versions := map[string]uint64{}
	for _, condition := range request.GetConditions() {
		versions[condition.GetKey()] = condition.GetVersion()
	}
	return versions
}

func TestFunctionRunsAgainWhenAKeyHasChanged(t *testing.T) {
	client, script, _, waits := transactor(t, notHeld, notHeld, held)
	err := client.Transact(context.Background(), func(t *Transaction) error {
		var count int
		entry, err := t.Get("a")
		if err != nil {
			return err
		}
		if err := entry.JSON(&count); err != nil {
			return err
		}
		missing, err := t.Get("none")
		if missing != nil {
			return errors.New("a missing key was found")
		}
		t.Put("a", count+1)
		return err
	})
	if err != nil || len(script.requests) != 3 {
		t.Fatalf("%v after %d transactions", err, len(script.requests))
	}
	for i, request := range script.requests {
		versions := versionsOf(request)
		if len(versions) != 2 || versions["a"] != uint64(i+1) || versions["none"] != 0 {
			t.Fatalf("run %d expects the versions %v", i+1, versions)
		}
		if put := request.GetOperations()[0].GetPut(); put.GetKey() != "a" || put.GetValue() != "2" {
			t.Fatalf("run %d writes %v", i+1, put)
		}
	}
	if bounds, _ := waits.all(); !slices.Equal(bounds, []time.Duration{runWaitFirst, 2 * runWaitFirst}) {
		t.Fatalf("waits of at most %v", bounds)
	}
}

func TestFunctionSeesItsOwnWrites(t *testing.T) {
	client, _, server, _ := transactor(t, held)
	err := client.Transact(context.Background(), func(tx *Transaction) error {
		tx.Put("a", []int{1}, WithTTL(time.Minute))
		tx.PutRaw("b", nil)
		tx.PutText("c", "1")
		tx.Delete("c")
		a, _ := tx.Get("a")
		b, _ := tx.Get("b")
		c, _ := tx.Get("c")
		if a.Text != "[1]" || a.TTL != time.Minute || a.Version != 0 || b.Raw == nil || b.Text != "" || c != nil {
			t.Errorf("got %+v, %+v, %+v", a, b, c)
		}
		first, _ := tx.Get("d")
		if again, _ := tx.Get("d"); first != again {
			t.Error("two reads of a key differ")
		}
		return nil
	})
	if err != nil || server.calls.Load() != 2 {
		t.Fatalf("%v after %d calls", err, server.calls.Load())
	}
}

func TestFunctionThatFailsWritesNothing(t *testing.T) {
	client, script, _, _ := transactor(t, held)
	poor := errors.New("no money")
	err := client.Transact(context.Background(), func(t *Transaction) error {
		_, err := t.Get("a")
		t.Put("b", 1)
		return errors.Join(err, poor)
	})
	if !errors.Is(err, poor) || len(script.requests) != 0 {
		t.Fatalf("%v after %d transactions", err, len(script.requests))
	}
	err = client.Transact(context.Background(), func(t *Transaction) error {
		t.Put("a", func() {})
		t.Put("a", 1)
		return nil
	})
	mustBe(t, err, ErrInvalidArgument)
	if len(script.requests) != 0 {
		t.Fatal("a value that cannot be written was passed over")
	}
}

func TestFunctionThatSawHalfAChangeMayFail(t *testing.T) {
	client, script, _, _ := transactor(t, notHeld, held)
	runs, odd := 0, errors.New("the sum is wrong")
	err := client.Transact(context.Background(), func(t *Transaction) error {
		runs++
		_, first := t.Get("a")
		_, second := t.Get("b")
		t.Put("c", 1)
		return errors.Join(first, second, odd)
	})
	if !errors.Is(err, odd) || runs != 2 || len(script.requests[0].GetOperations()) != 0 {
		t.Fatalf("%v after %d runs; sent %v", err, runs, script.requests)
	}
}

func TestReadThatFailedEndsTheTransaction(t *testing.T) {
	client, script, server, _ := transactor(t, held)
	server.onGet = func(context.Context, *pb.GetRequest) (*pb.GetResponse, error) {
		return nil, refusal(codes.DataLoss, "CORRUPTION")
	}
	err := client.Transact(context.Background(), func(t *Transaction) error {
		_, _ = t.Get("a")
		t.Put("a", 1)
		return nil
	})
	mustBe(t, err, ErrCorruption)
	if len(script.requests) != 0 {
		t.Fatal("a key that was not read was written")
	}
}

func TestFailedTransactionDoesNotRunAgain(t *testing.T) {
	for sentinel, answer := range map[error]error{
		ErrOutcomeUnknown:  bareUnavailable,
		ErrInvalidArgument: refusal(codes.InvalidArgument, "INVALID_VALUE"),
	} {
		client, _, _, _ := transactor(t, answer)
		runs := 0
		err := client.Transact(context.Background(), func(t *Transaction) error {
			runs++
			t.Put("a", 1)
			return nil
		})
		mustBe(t, err, sentinel)
		if runs != 1 {
			t.Fatalf("%v: %d runs", sentinel, runs)
		}
	}
}

func TestKeyThatAlwaysChangesEndsAtTheDeadline(t *testing.T) {
	client, script, _, _ := transactor(t, notHeld)
	client.random = func(bound time.Duration) time.Duration {
		if bound == runWaitMax {
			return time.Hour
		}
		return 0
	}
	err := client.Transact(context.Background(), func(t *Transaction) error {
		_, err := t.Get("a")
		t.Put("a", 1)
		return err
	})
	if failure := mustBe(t, err, ErrVersionMismatch); !strings.Contains(failure.Message, `most conflicts are "a" (8)`) {
		t.Fatal(err)
	}
	if len(script.requests) != 8 {
		t.Fatalf("%d runs; want 7 whose wait doubles, and one with the longest", len(script.requests))
	}
}

func TestSingleReadNeedsNoTransaction(t *testing.T) {
	client, script, _, _ := transactor(t, held)
	err := client.Transact(context.Background(), func(t *Transaction) error {
		_, err := t.Get("a")
		return err
	})
	if err != nil || len(script.requests) != 0 {
		t.Fatalf("%v after %d transactions", err, len(script.requests))
	}
}

func TestWriteToAnEarlierRunPanics(t *testing.T) {
	client, _, _, _ := transactor(t, notHeld, held)
	defer func() {
		err, _ := recover().(error)
		mustBe(t, err, ErrInvalidArgument)
	}()

	var first *Transaction
	_ = client.Transact(context.Background(), func(current *Transaction) error {
		if first == nil {
			first = current
		}
		first.Put("a", 1)
		return nil
	})
}

func TestGoroutineThatHasNotStartedPreventsTheCommit(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	server := &fake{onGet: func(ctx context.Context, _ *pb.GetRequest) (*pb.GetResponse, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}}
	client, _ := connect(t, Config{}, server.start(t))

	// The scheduler guarantees no order, so a few runs may miss the goroutine.
	rejected := 0
	for range 40 {
		finished := make(chan error)
		err := client.Transact(context.Background(), func(txn *Transaction) error {
			go func() { finished <- errorOf(txn.Get("a")) }()
			return nil
		})

		mustBe(t, <-finished, ErrInvalidArgument)
		if errors.Is(err, ErrInvalidArgument) {
			rejected++
		}
	}
	if rejected < 10 {
		t.Errorf("%d of 40 runs were rejected", rejected)
	}
}

func TestAddsAreBufferedWithoutARead(t *testing.T) {
	client, script, _, _ := transactor(t, held)
	err := client.Transact(context.Background(), func(tx *Transaction) error {
		tx.Add("a", 2)
		tx.Add("a", -5)
		tx.Add("b", 1)
		tx.Delete("b")
		return nil
	})
	if request := script.requests[0]; err != nil || len(request.Conditions) != 0 || len(request.Operations) != 2 ||
		request.Operations[0].GetDelete().GetKey() != "b" || request.Operations[1].GetAdd().GetBy() != -3 {
		t.Fatal(request, err)
	}

	for _, misuse := range []func(*Transaction){
		func(tx *Transaction) { tx.Add("a", 1); _, _ = tx.Get("a") },
		func(tx *Transaction) { tx.Put("a", 1); tx.Add("a", 1) },
		func(tx *Transaction) { tx.Delete("a"); tx.Add("a", 1) },
		func(tx *Transaction) { tx.Add("a", math.MaxInt64); tx.Add("a", 1) },
	} {
		mustBe(t, client.Transact(context.Background(), func(tx *Transaction) error { misuse(tx); return nil }), ErrInvalidArgument)
	}
}

func TestDeadlineDuringAReadAfterAConflictNamesTheKey(t *testing.T) {
	client, _, server, _ := transactor(t, notHeld)
	get := server.onGet
	server.onGet = func(ctx context.Context, request *pb.GetRequest) (*pb.GetResponse, error) {
		if server.calls.Load() > 1 {
			return nil, refusal(codes.DeadlineExceeded, "DEADLINE_EXCEEDED")
		}
		return get(ctx, request)
	}

	err := client.Transact(context.Background(), func(tx *Transaction) error {
		_, err := tx.Get("hot")
		tx.Put("b", 1)
		return err
	})
	if failure := mustBe(t, err, ErrVersionMismatch); failure.Metadata["key"] != "hot" {
		t.Fatal(err)
	}
}

func TestConflictErrorNamesTheFiveMostContendedKeys(t *testing.T) {
	failure := conflictCounts{"a": 1, "b": 6, "c": 2, "d": 2, "e": 3, "f": 4}.failure()
	if !strings.HasSuffix(failure.Message, `are "b" (6), "f" (4), "e" (3), "c" (2), "d" (2)`) || failure.Metadata["key"] != "b" {
		t.Fatal(failure)
	}
}
