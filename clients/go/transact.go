package kvstore

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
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
	comment      *string
	failed       error // the first read or write that could not be done
	pendingReads int
	ended        bool // the function has returned, so found and writes are immutable
	aborted      bool // Transact returns an error for this run, so no write is lost silently
}

// Transact runs function in an optimistic transaction, so that its reads and writes are atomic.
//
// The function may run several times: it is rerun whenever another client has changed a key that it read. It
// must therefore have no other side effects. It sees its own writes, which are committed when it returns nil.
// If it returns an error, nothing is written. If it returns nil while another goroutine is still reading, nothing is
// written either, and the error is [ErrInvalidArgument].
//
// The deadline covers all runs. If conflicts persist until then, the error is [ErrVersionMismatch].
func (c *Client) Transact(ctx context.Context, function func(*Transaction) error) error {
	ctx, cancel := deadline(ctx, c.timeout)
	defer cancel()
	until, _ := ctx.Deadline()
	for window := runWaitFirst; ; window = min(2*window, runWaitMax) {
		t := &Transaction{ctx: ctx, client: c, found: map[string]*Entry{}, writes: map[string]Operation{}}
		outcome := function(t)

		// A forgotten goroutine has usually not started yet. Yielding lets it begin its read, which prevents the commit.
		runtime.Gosched()
		if err := t.end(outcome); err != nil {
			// The function may have ignored the failure, so a nil outcome is not valid.
			return cmp.Or(outcome, err)
		}

		valid, err := t.commit(outcome == nil)
		if err != nil {
			return err
		}
		if valid {
			return outcome
		}

		wait := c.random(window)
		if time.Until(until) <= wait {
			return &Error{
				Code: codes.Aborted, Reason: reasonVersionMismatch,
				Message: "the transaction kept conflicting with other writers until its deadline; nothing was written",
			}
		}
		t.supersede()
		c.sleep(ctx, wait)
	}
}

// Get reads one key. It returns nil and no error if the key does not exist. A value written by this
// transaction has version 0.
func (t *Transaction) Get(key string) (*Entry, error) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.ended {
		return nil, usedAfterEnd(key)
	}

	if written, ok := t.writes[key]; ok {
		return written.entry(), written.err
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

// Put encodes value as JSON and stores it on commit. If value cannot be encoded, the transaction fails with
// [ErrInvalidArgument]. Options: [WithTTL], [WithKeepTTL], [WithLease].
func (t *Transaction) Put(key string, value any, options ...Option) {
	t.write(key, OpPut(key, value, options...))
}

// PutText is like Put, but stores already encoded JSON text byte for byte.
func (t *Transaction) PutText(key, text string, options ...Option) {
	t.write(key, OpPutText(key, text, options...))
}

// PutRaw is like Put, but stores arbitrary bytes.
func (t *Transaction) PutRaw(key string, raw []byte, options ...Option) {
	t.write(key, OpPutRaw(key, raw, options...))
}

// Delete deletes one key on commit.
func (t *Transaction) Delete(key string) {
	t.write(key, OpDelete(key))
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

func (t *Transaction) write(key string, operation Operation) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.aborted {
		return
	}
	if t.ended {
		panic(usedAfterEnd(key))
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
	t.writes[key] = operation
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

// commit reports whether the run's reads are still current. If they are, and withWrites is true, it also commits the
// writes.
func (t *Transaction) commit(withWrites bool) (bool, error) {
	var conditions []Condition
	for key, found := range t.found {
		conditions = append(conditions, HasVersion(key, versionOf(found)))
	}
	var operations []Operation
	if withWrites {
		for _, operation := range t.writes {
			operations = append(operations, operation)
		}
	}
	// A single read is consistent without validation.
	if len(operations) == 0 && len(conditions) < 2 {
		return true, nil
	}

	options := []Option{When(conditions...), Do(operations...)}
	if t.comment != nil && len(operations) > 0 {
		options = append(options, WithComment(*t.comment))
	}
	result, err := t.client.Txn(t.ctx, options...)
	return err == nil && result.Succeeded, err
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
