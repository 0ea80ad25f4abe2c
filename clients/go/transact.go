package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Bounds for the random backoff between runs of the function. The bound doubles from the first value up to
// the second.
const (
	runWaitFirst = 5 * time.Millisecond
	runWaitMax   = 500 * time.Millisecond
)

// Transaction is an optimistic read-write transaction. [Client.Transact] creates one for each run of its
// function. It is safe for concurrent use, but the function must wait for the goroutines that use it.
//
// The transaction ends when the function returns. A later Get fails with [ErrInvalidArgument]. A later write has no
// error result, so it panics rather than be lost silently, unless the run has already failed.
type Transaction struct {
	ctx    context.Context
	client *Client

	mutex        sync.Mutex        // guards what follows
	found        map[string]*Entry // what was read; nil: the key was missing
	writes       map[string]Operation
	adds         map[string][]Operation // for keys that are not in writes
	bases        map[string]*Entry      // the entry that a Put of the key updates
	jobs         []Operation            // enqueues and finishes
	comment      *string
	failed       error // the first read or write that could not be done
	pendingReads int
	ended        bool // the function has returned, so found and writes are immutable
	aborted      bool // Transact returns an error for this run, so no write is lost silently
}

func newTransaction(ctx context.Context, client *Client) *Transaction {
	return &Transaction{
		ctx: ctx, client: client, found: map[string]*Entry{}, bases: map[string]*Entry{},
		writes: map[string]Operation{}, adds: map[string][]Operation{},
	}
}

// Transact runs function in an optimistic transaction, so that its reads and writes are atomic.
//
// The function may run several times: it is rerun whenever another client has changed a key that it read. It
// must therefore have no other side effects. It sees its own writes, which are committed when it returns nil.
// If it returns an error, nothing is written. If it returns nil while another goroutine is still reading, nothing is
// written either, and the error is [ErrInvalidArgument].
//
// The deadline covers all runs. If conflicts persist until then, the error is an [ErrVersionMismatch] that names the
// contended keys.
func (c *Client) Transact(ctx context.Context, function func(*Transaction) error) error {
	return c.transact(ctx, nil, function)
}

// transact commits only while lock is held, unless lock is nil.
func (c *Client) transact(ctx context.Context, lock *Lock, function func(*Transaction) error) error {
	ctx, cancel := deadline(ctx, c.timeout)
	defer cancel()
	until, _ := ctx.Deadline()
	conflicts := conflictCounts{}
	ranOutOfTime := func(err error) bool {
		return len(conflicts) > 0 && errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrOutcomeUnknown)
	}

	for window := runWaitFirst; ; window = min(2*window, runWaitMax) {
		t := newTransaction(ctx, c)
		outcome := function(t)

		// A forgotten goroutine has usually not started yet. Yielding lets it begin its read, which prevents the commit.
		runtime.Gosched()
		if err := t.end(outcome); ranOutOfTime(err) {
			return conflicts.failure()
		} else if err != nil {
			// The function may have ignored the failure, so a nil outcome is not valid.
			return cmp.Or(outcome, err)
		}

		valid, err := t.commit(outcome == nil, lock, conflicts)
		if ranOutOfTime(err) {
			return conflicts.failure()
		}
		if err != nil {
			return err
		}
		if valid {
			return outcome
		}

		wait := c.random(window)
		if time.Until(until) <= wait {
			return conflicts.failure()
		}
		t.supersede()
		c.sleep(ctx, wait)
	}
}

// Get reads one key. It returns nil and no error if the key does not exist. A value written by this
// transaction has version 0. After an Add to the key, the transaction fails with [ErrInvalidArgument].
func (t *Transaction) Get(key string) (*Entry, error) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.ended {
		return nil, usedAfterEnd(key)
	}

	if len(t.adds[key]) > 0 {
		err := invalid(reasonInvalidRequest, "cannot read %q after adding to it, because only the server knows the sum; read it first", key)
		t.fail(err)
		return nil, err
	}
	if written, ok := t.writes[key]; ok {
		entry := written.entry()
		if entry != nil {
			entry.inheritReads(t.bases[key])
		}
		t.bases[key] = entry
		return entry, written.err
	}
	if found, ok := t.found[key]; ok {
		return found, nil
	}

	found, err := t.fetch(key)
	if t.ended {
		return nil, usedAfterEnd(key)
	}
	if err != nil {
		t.fail(err)
		return nil, err
	}

	// If reads of one key run concurrently, all return the first response.
	if _, ok := t.found[key]; !ok {
		t.found[key] = found
		if _, isWritten := t.writes[key]; !isWritten {
			t.bases[key] = found
		}
	}
	return t.found[key], nil
}

// fetch reads a key from the cluster. The caller holds the mutex, which is released during the request.
func (t *Transaction) fetch(key string) (*Entry, error) {
	t.pendingReads++
	t.mutex.Unlock()
	defer func() {
		t.mutex.Lock()
		t.pendingReads--
	}()

	return t.client.Get(t.ctx, key)
}

// Put encodes value as JSON and stores it on commit. If value cannot be stored whole, the transaction fails with
// [ErrInvalidArgument]. If the function has decoded the key's entry, Put is an update, as with [WithIfUnchanged]; call
// Delete first to replace the document. Options: [WithTTL], [WithKeepTTL], [WithLease].
func (t *Transaction) Put(key string, value any, options ...Option) {
	t.mutex.Lock()
	base := t.bases[key]
	t.mutex.Unlock()

	text, err := encodeUpdate(base, value)
	t.write(key, opPut(key, &pb.PutOperation{Content: &pb.PutOperation_Value{Value: text}}, err, options), base)
}

// PutText is like Put, but stores already encoded JSON text byte for byte.
func (t *Transaction) PutText(key, text string, options ...Option) {
	t.write(key, OpPutText(key, text, options...), nil)
}

// PutRaw is like Put, but stores arbitrary bytes.
func (t *Transaction) PutRaw(key string, raw []byte, options ...Option) {
	t.write(key, OpPutRaw(key, raw, options...), nil)
}

// Delete deletes one key on commit.
func (t *Transaction) Delete(key string) {
	t.write(key, OpDelete(key), nil)
}

// Add adds to an integer on commit, like [OpAdd]. It reads nothing, so adds to a busy key do not conflict. Several adds
// may change fields of one document, and a later put or delete replaces them. After a put or delete of the key, the
// transaction fails with [ErrInvalidArgument]. Options: [WithPointer], [WithTTL].
func (t *Transaction) Add(key string, by int64, options ...Option) {
	operation := OpAdd(key, by, options...)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if !t.acceptsWrite(key) {
		return
	}

	t.fail(operation.err)
	if _, ok := t.writes[key]; ok {
		t.fail(invalid(reasonInvalidRequest, "cannot add to %q after the transaction has put or deleted it; put the sum instead", key))
		return
	}

	// The server accepts only one add to a whole value.
	if earlier := t.adds[key]; len(earlier) > 0 {
		if first := earlier[0].message.GetAdd(); first.GetPointer() == "" && operation.message.GetAdd().GetPointer() == "" {
			if sum := first.By + by; (sum > first.By) != (by > 0) {
				t.fail(invalid(reasonInvalidValue, "the sum of the adds to %q does not fit a 64-bit integer", key))
			}
			first.By += by
			return
		}
	}
	t.adds[key] = append(t.adds[key], operation)
}

// SetComment sets the comment of the transaction's writes; see [WithComment].
func (t *Transaction) SetComment(comment string) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.aborted {
		return
	}
	if t.ended {
		panic(misuse("the transaction's comment was set after it had ended"))
	}

	t.comment = &comment
}

// acceptsWrite reports whether the run can still commit, and panics if a write would be lost silently. The caller holds
// the mutex.
func (t *Transaction) acceptsWrite(key string) bool {
	if t.ended && !t.aborted {
		panic(usedAfterEnd(key))
	}
	return !t.aborted
}

// write buffers a put or a delete. A later Put of the key updates base, which may be nil.
func (t *Transaction) write(key string, operation Operation, base *Entry) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if !t.acceptsWrite(key) {
		return
	}

	t.fail(operation.err)
	put := operation.message.GetPut()
	if earlier, ok := t.writes[key]; ok && put.GetKeepTtl() && put.Ttl == nil && put.Lease == nil {
		kept := earlier.message.GetPut()
		if kept == nil {
			message := fmt.Sprintf("cannot keep the TTL of %q, because the transaction has deleted the key", key)
			t.fail(&Error{Code: codes.NotFound, Reason: reasonKeyNotFound, Message: message})
			return
		}

		// Only the last write is sent, so it must carry the TTL or lease that the earlier write would have left.
		put.Ttl, put.KeepTtl, put.Lease = kept.Ttl, kept.KeepTtl, kept.Lease
	}
	t.writes[key], t.bases[key] = operation, base
	delete(t.adds, key)
}

func (t *Transaction) fail(err error) {
	if t.failed == nil {
		t.failed = err
	}
}

// end rejects further use, given the function's result. It returns the error of a failed or unfinished operation.
func (t *Transaction) end(outcome error) error {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	if t.pendingReads > 0 && outcome == nil {
		t.fail(misuse("the transaction was still reading when its function returned, so nothing was written"))
	}
	t.ended = true
	t.aborted = outcome != nil || t.failed != nil
	return t.failed
}

// supersede records that another run follows. That run may succeed, so a late write to this run would be lost silently.
func (t *Transaction) supersede() {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.aborted = false
}

func usedAfterEnd(key string) error {
	return misuse(fmt.Sprintf("the transaction was used for %q after it had ended", key))
}

func misuse(problem string) error {
	return invalid(reasonInvalidRequest, "%s; wait for every goroutine that uses it before the function returns", problem)
}

// commit reports whether the run's reads are still current, and counts the keys that have changed. If the reads are
// current, and withWrites is true, it also commits the writes.
func (t *Transaction) commit(withWrites bool, lock *Lock, conflicts conflictCounts) (bool, error) {
	keys := slices.Collect(maps.Keys(t.found))
	var conditions []Condition
	for _, key := range keys {
		conditions = append(conditions, HasVersion(key, versionOf(t.found[key])))
	}

	var operations []Operation
	if withWrites {
		operations = slices.Collect(maps.Values(t.writes))
		for _, adds := range t.adds {
			operations = append(operations, adds...)
		}
		operations = append(operations, t.jobs...)
	}

	if lock != nil {
		conditions = append(conditions, lock.Guard())
	} else if len(operations) == 0 && len(conditions) < 2 {
		return true, nil // A single read is consistent without validation.
	}

	options := []Option{When(conditions...), Do(operations...)}
	if t.comment != nil && len(operations) > 0 {
		options = append(options, WithComment(*t.comment))
	}
	result, err := t.client.Txn(t.ctx, options...)
	if err != nil {
		return false, err
	}

	for _, position := range result.FailedConditions {
		if position < len(keys) {
			conflicts[keys[position]]++
		} else if lock != nil {
			return false, lock.lostError("nothing was written")
		}
	}
	return result.Succeeded, nil
}

// entry returns the entry that a write will store, or nil for a delete.
func (o Operation) entry() *Entry {
	put := o.message.GetPut()
	if put == nil {
		return nil
	}
	item := &pb.Item{Key: put.GetKey(), Ttl: put.Ttl, Lease: put.Lease}
	switch content := put.GetContent().(type) {
	case *pb.PutOperation_Value:
		item.Content = &pb.Item_Value{Value: content.Value}
	case *pb.PutOperation_Raw:
		item.Content = &pb.Item_Raw{Raw: content.Raw}
	}
	return entryOf(item)
}
