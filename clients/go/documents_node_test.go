package kvstore_test

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// succeeds returns a function that yields value, or fails the test with err.
func succeeds[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

// serveKey returns a client, a key that no other test uses, and a context that ends a hanging test.
func serveKey(t *testing.T) (context.Context, *kvstore.Client, string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	return ctx, serve(t), "p" + randomHex()
}

func TestSessionOrdersLeasedPutsPatchesAndTouches(t *testing.T) {
	ctx, client, key := serveKey(t)
	session := succeeds(client.Session(ctx))(t)
	defer session.Close()
	id := succeeds(session.GrantLease(ctx, time.Minute).Wait(ctx))(t)
	session.PutText(ctx, key, `{"a": 1.0}`, kvstore.WithLease(id))
	session.Patch(ctx, key, kvstore.JSONPatch(kvstore.PatchOp{Op: "add", Path: "/b"}, kvstore.PatchOp{Op: "copy", Path: "/c"}))
	if entry := succeeds(session.Get(ctx, key, kvstore.WithPointer("/c")).Wait(ctx))(t); entry.Text != `{"a": 1.0,"b":null}` || entry.Lease != id {
		t.Fatal(entry)
	}
	if info := succeeds(session.GetLease(ctx, id, kvstore.WithAttachedKeys()).Wait(ctx))(t); info.ID != id || !slices.Equal(info.Keys, []string{key}) {
		t.Fatal(info)
	}
	succeeds(session.Touch(ctx, key, time.Minute).Wait(ctx))(t)
	if !succeeds(session.RevokeLease(ctx, id).Wait(ctx))(t) || len(succeeds(session.RenewLeases(ctx, id).Wait(ctx))(t)) != 1 {
		t.Fatal("the lease was not revoked")
	}
	if _, err := session.Get(ctx, key, kvstore.WithPointer("/x")).Wait(ctx); !errors.Is(err, kvstore.ErrFieldNotFound) {
		t.Fatal(err)
	}
	if _, err := session.Patch(ctx, key, kvstore.JSONPatch(kvstore.PatchOp{Op: "remove", Path: "/x"})).Wait(ctx); !errors.Is(err, kvstore.ErrPatchFailed) {
		t.Fatal(err)
	}
	if _, err := session.Persist(ctx, key+"/missing").Wait(ctx); !errors.Is(err, kvstore.ErrKeyNotFound) {
		t.Fatal(err)
	}
}

func TestFilteredWatchReportsUnmatchedPuts(t *testing.T) {
	ctx, client, key := serveKey(t)
	succeeds(client.PutText(ctx, key, `{"name":"Ada","age":36}`))(t)
	adults := kvstore.WithFilter(kvstore.Field("/age").GreaterOrEqual(18))
	next, stop := iter.Pull2(client.Watch(ctx, kvstore.WithKeys(key), kvstore.WithState(), adults, kvstore.WithFields("/name")))
	defer stop()
	if change, err, _ := next(); err != nil || change.Entry.Text != `{"/name":"Ada"}` {
		t.Fatal(change, err)
	}
	succeeds(client.Patch(ctx, key, kvstore.MergePatch(map[string]int{"age": 7})))(t)
	if change, err, _ := next(); err != nil || change.Kind != kvstore.ChangeUnmatched || change.Entry != nil {
		t.Fatal(change, err)
	}
}

func TestLockHoldersExcludeEachOther(t *testing.T) {
	ctx, client, key := serveKey(t)
	var token atomic.Uint64
	hold := func() error {
		lock, err := client.Lock(ctx, key)
		if err != nil {
			return err
		}
		previous := token.Swap(lock.Token())
		result, err := client.Txn(ctx, kvstore.When(lock.Guard()), kvstore.Do(kvstore.OpAdd(key+"/count", 1)))
		if err == nil && (!result.Succeeded || previous >= lock.Token() || token.Load() != lock.Token()) {
			err = errors.New("two holders overlapped")
		}
		return errors.Join(err, lock.Release())
	}
	outcomes := make(chan error, 12)
	for range cap(outcomes) {
		go func() { outcomes <- hold() }()
	}
	for range cap(outcomes) {
		if err := <-outcomes; err != nil {
			t.Error(err)
		}
	}
}

func TestEvictedHolderCannotWriteOrReleaseItsSuccessor(t *testing.T) {
	ctx, client, key := serveKey(t)
	evicted := succeeds(client.Lock(ctx, key))(t)
	succeeds(client.RevokeLease(ctx, evicted.Lease().ID()))(t)
	successor := succeeds(client.Election(key).Campaign(ctx, "n2"))(t)
	defer successor.Resign()
	if err := evicted.Release(); err != nil {
		t.Fatal(err)
	}
	result := succeeds(client.Txn(ctx, kvstore.When(evicted.Guard(), successor.Guard())))(t)
	if !slices.Equal(result.FailedConditions, []int{0}) {
		t.Fatal(result)
	}
}

func TestRevocationIsSignalledBeforeTheNextRenewal(t *testing.T) {
	ctx, client, key := serveKey(t)
	lock := succeeds(client.Lock(ctx, key, kvstore.WithTTL(10*time.Minute)))(t)

	// Overwriting the key causes an early renewal, but no loss.
	granted := lock.Lease().Deadline()
	succeeds(client.Put(ctx, key, 1, kvstore.WithKeepTTL()))(t)
	for ctx.Err() == nil && lock.Lease().Deadline().Equal(granted) {
		time.Sleep(10 * time.Millisecond)
	}
	if err := errors.Join(ctx.Err(), lock.Lease().Err()); err != nil {
		t.Fatal(err)
	}

	succeeds(client.RevokeLease(ctx, lock.Lease().ID()))(t)
	select {
	case <-lock.Lease().Context().Done():
	case <-ctx.Done():
		t.Fatal("the loss was not signalled")
	}
}

func TestTransactionCommitsTheWritesOfAwaitedGoroutines(t *testing.T) {
	client := serve(t)
	keys := []string{randomHex(), randomHex(), randomHex()}

	err := client.Transact(context.Background(), func(txn *kvstore.Transaction) error {
		outcomes := make(chan error, len(keys))
		for _, key := range keys {
			go func() {
				count, err := kvstore.As[int](txn.Get(key))
				txn.Put(key, count.Value+1)
				outcomes <- err
			}()
		}
		return errors.Join(<-outcomes, <-outcomes, <-outcomes)
	})

	if stored := succeeds(client.BatchGet(context.Background(), keys))(t); err != nil || len(stored) != len(keys) {
		t.Fatal(stored, err)
	}
}

func TestTransactAddsToSeveralFields(t *testing.T) {
	ctx, client, key := serveKey(t)
	err := client.Transact(ctx, func(tx *kvstore.Transaction) error {
		tx.Add(key, 2, kvstore.WithPointer("/a"))
		tx.Add(key, 3, kvstore.WithPointer("/b"))
		tx.Add(key, 4, kvstore.WithPointer("/a"))
		return nil
	})
	if err != nil || succeeds(client.Get(ctx, key))(t).Text != `{"a":6,"b":3}` {
		t.Fatal(err)
	}
}
