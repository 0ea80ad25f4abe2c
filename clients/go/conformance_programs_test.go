package kvstore_test

// The steps that are small programs rather than single calls: mistakes and typed reads.

import (
	"context"
	"errors"
	"fmt"
	"math"

	"google.golang.org/grpc"

	kvstore "github.com/kvstore/kvstore/clients/go"
	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

func rejected(err error) (map[string]any, error) {
	if errors.Is(err, kvstore.ErrInvalidArgument) {
		return map[string]any{"rejected": true}, nil
	}
	return map[string]any{"rejected": false}, err
}

func (r *caseRun) putLossy(ctx context.Context, key string, content any) error {
	values := map[any]any{"nan": math.NaN(), "opaque": errors.New("lost")}
	_, err := r.client.Put(ctx, key, map[string]any{"nested": []any{values[content]}})
	return err
}

func (r *caseRun) misuse(ctx context.Context, mistake any, key, otherKey string) (err error) {
	if mistake == "pending_read" {
		return r.returnDuringARead(ctx, key, otherKey)
	}

	var ended *kvstore.Transaction
	if err := r.client.Transact(ctx, func(t *kvstore.Transaction) error {
		ended = t
		t.Put(key, 1)
		return nil
	}); err != nil {
		r.t.Fatal(err)
	}

	switch mistake {
	case "late_read":
		_, err = ended.Get(otherKey)
	case "late_write":
		defer func() { err, _ = recover().(error) }()
		ended.Put(otherKey, 1)
	default:
		r.t.Fatalf("unknown mistake %v", mistake)
	}
	return err
}

func (r *caseRun) returnDuringARead(ctx context.Context, key, otherKey string) error {
	reading, markReading := context.WithCancel(ctx)
	defer markReading()
	holdReads := func(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		if _, isGet := request.(*pb.GetRequest); isGet {
			markReading()
			<-ctx.Done()
		}
		return invoke(ctx, method, request, reply, connection, options...)
	}
	config := conformanceConfig(r.t)
	config.DialOptions = []grpc.DialOption{grpc.WithChainUnaryInterceptor(holdReads)}
	config.WithoutPipelining = true

	finished := make(chan struct{})
	err := newClient(r.t, config).Transact(ctx, func(t *kvstore.Transaction) error {
		t.Put(key, 1)
		go func() {
			defer close(finished)
			defer markReading()
			_, _ = t.Get(otherKey)
			t.Put(otherKey, 1)
		}()
		<-reading.Done()
		return nil
	})
	<-finished
	return err
}

func (r *caseRun) incrementIfUnchanged(ctx context.Context, key string, callers, times uint64) (err error) {
	counts := make([]kvstore.Typed[int], callers)
	for i := range counts {
		counts[i] = succeeds(kvstore.As[int](r.client.Get(ctx, key)))(r.t)
	}

	outcomes := make(chan error, callers)
	for _, count := range counts {
		go func() { outcomes <- r.incrementFrom(ctx, key, count, times) }()
	}
	for range callers {
		err = errors.Join(err, <-outcomes)
	}
	return err
}

func (r *caseRun) incrementFrom(ctx context.Context, key string, count kvstore.Typed[int], times uint64) error {
	// Each conflict is another worker's increment, so the loop is bounded.
	for times > 0 {
		_, err := r.client.Put(ctx, key, count.Value+1, kvstore.WithIfUnchanged(count.Entry))
		if err == nil {
			times--
		} else if !errors.Is(err, kvstore.ErrVersionMismatch) {
			return err
		}

		if count, err = kvstore.As[int](r.client.Get(ctx, key)); err != nil {
			return err
		}
	}
	return nil
}

type person struct {
	Name string `json:"name"`
	Age  int    `json:"age"`
}

func (r *caseRun) readTyped(ctx context.Context, key string, through any) (person, error) {
	switch through {
	case "get":
		found, err := kvstore.As[person](r.client.Get(ctx, key))
		return found.Value, err
	case "query":
		for found, err := range kvstore.AsSeq[person](r.client.Query(ctx, kvstore.WithPrefix(key))) {
			return found.Value, err
		}
	case "watch":
		for change, err := range kvstore.AsChanges[person](r.client.Watch(ctx, kvstore.WithKeys(key), kvstore.WithState())) {
			return change.Value, err
		}
	case "transaction":
		var found kvstore.Typed[person]
		err := r.client.Transact(ctx, func(t *kvstore.Transaction) (err error) {
			found, err = kvstore.As[person](t.Get(key))
			return err
		})
		return found.Value, err
	}
	return person{}, fmt.Errorf("no result through %v", through)
}

func shapeOfPerson(found person, err error) (map[string]any, error) {
	var failure *kvstore.Error
	if errors.Is(err, kvstore.ErrDecode) && errors.As(err, &failure) {
		return map[string]any{"mismatch": failure.Metadata["key"]}, nil
	}
	return map[string]any{"name": found.Name, "age": number(found.Age)}, err
}
