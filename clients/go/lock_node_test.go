package kvstore_test

import (
	"context"
	"errors"
	"testing"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func TestHoldReportsWhetherTheLockLasted(t *testing.T) {
	ctx, client, name := serveKey(t)
	own := errors.New("own")
	evict := func(lock *kvstore.Lock) { succeeds(client.RevokeLease(ctx, lock.Lease().ID()))(t) }

	for label, c := range map[string]struct {
		function func(context.Context, *kvstore.Lock) error
		want     error
	}{
		"held":      {func(context.Context, *kvstore.Lock) error { return nil }, nil},
		"failed":    {func(context.Context, *kvstore.Lock) error { return own }, own},
		"released":  {func(_ context.Context, lock *kvstore.Lock) error { evict(lock); return lock.Release() }, nil},
		"own error": {func(_ context.Context, lock *kvstore.Lock) error { evict(lock); return own }, own},
		"second holder": {func(_ context.Context, lock *kvstore.Lock) error {
			evict(lock)
			return succeeds(client.Lock(ctx, name))(t).Release()
		}, kvstore.ErrLockLost},
		"cancelled": {func(ctx context.Context, lock *kvstore.Lock) error {
			evict(lock)
			<-ctx.Done()
			return ctx.Err()
		}, kvstore.ErrLockLost},
	} {
		lock := succeeds(client.Lock(ctx, name))(t)
		err := lock.Hold(ctx, func(ctx context.Context) error { return c.function(ctx, lock) })
		if !errors.Is(err, c.want) || lock.Release() != nil || succeeds(client.Get(ctx, name))(t) != nil {
			t.Errorf("%s: got %v, want %v and a released lock", label, err, c.want)
		}
		if err := lock.Hold(ctx, func(context.Context) error { return own }); !errors.Is(err, kvstore.ErrLockLost) {
			t.Errorf("%s: a released lock was held again: %v", label, err)
		}
	}

	leadership := succeeds(client.Election(name).Campaign(ctx, "me"))(t)
	if err := leadership.Hold(ctx, func(ctx context.Context) error { evict(leadership.Lock); <-ctx.Done(); return nil }); err != nil {
		t.Error("a leader's term must end normally: ", err)
	}
}

func TestLockTransactFailsOnceTheLockIsGone(t *testing.T) {
	ctx, client, key := serveKey(t)
	lock := succeeds(client.Lock(ctx, key+"/lock"))(t)
	defer lock.Release()
	add := func(tx *kvstore.Transaction) error { tx.Add(key, 1); return nil }
	if err := lock.Transact(ctx, add); err != nil {
		t.Fatal(err)
	}

	succeeds(client.Delete(ctx, key+"/lock"))(t)
	for _, function := range []func(*kvstore.Transaction) error{add, func(*kvstore.Transaction) error { return nil }} {
		err := lock.Transact(ctx, function)
		if failure, _ := errors.AsType[*kvstore.Error](err); !errors.Is(err, kvstore.ErrLockLost) || failure.Metadata["key"] != key+"/lock" {
			t.Error(err)
		}
	}
	if text := succeeds(client.Get(ctx, key))(t).Text; text != "1" {
		t.Fatal(text)
	}
}
