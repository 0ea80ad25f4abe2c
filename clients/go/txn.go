package kvstore

import (
	"context"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
	"google.golang.org/protobuf/proto"
)

// Condition is a transaction condition. See [Absent], [Exists], [Unchanged], [HasVersion], [HasValue], [HasText],
// [HasRaw], [HasLease] and [Matches].
type Condition struct {
	message *pb.Condition
	entry   *Entry // for Unchanged
	err     error  // why it cannot be sent
}

// Operation is a transaction operation. See [OpPut], [OpPutText], [OpPutRaw], [OpGet], [OpDelete],
// [OpAdd], [OpPatch], [OpTouch], [OpPersist], [OpEnqueue], [OpEnqueueText] and [OpFinish].
type Operation struct {
	message  *pb.Operation
	value    *any         // for OpPut, because an update needs the type
	finishes *finishState // for OpFinish of a job that Work has claimed
	err      error        // why it cannot be sent
}

// TxnResult is the outcome of a transaction.
type TxnResult struct {
	// Succeeded is true if all conditions held and [Do] ran, and false if [Otherwise] ran.
	Succeeded bool
	// FailedConditions holds the indexes of the conditions that failed.
	FailedConditions []int
	// Results holds one result for each executed operation, in order.
	Results []OperationResult
}

// OperationResult is the result of one operation. Only the fields of its kind are set.
type OperationResult struct {
	// Version is the key's version after a put, an add, a patch or a touch.
	Version uint64
	// Deleted reports whether the key existed, for OpDelete.
	Deleted bool
	// Entry is the key's entry before the transaction, for OpGet. It is nil if the key did not exist.
	Entry *Entry
	// Sum is the new value, for OpAdd.
	Sum int64
	// JobID is the new job's id, for OpEnqueue.
	JobID string
}

// Absent holds if the key is missing.
func Absent(key string) Condition {
	return condition(key, &pb.Condition{Test: &pb.Condition_Exists{Exists: false}}, nil)
}

// Exists holds if the key exists.
func Exists(key string) Condition {
	return condition(key, &pb.Condition{Test: &pb.Condition_Exists{Exists: true}}, nil)
}

// HasVersion holds if the key has this version; 0 means that the key does not exist.
func HasVersion(key string, version uint64) Condition {
	return condition(key, &pb.Condition{Test: &pb.Condition_Version{Version: version}}, nil)
}

// HasValue holds if the stored text equals this client's JSON encoding of value. The comparison is bytewise,
// so differently formatted JSON does not match.
func HasValue(key string, value any) Condition {
	text, err := encode(value)
	return condition(key, &pb.Condition{Test: &pb.Condition_Value{Value: text}}, err)
}

// HasText holds if the key has this JSON text, byte for byte.
func HasText(key, text string) Condition {
	return condition(key, &pb.Condition{Test: &pb.Condition_Value{Value: text}}, checkText(reasonInvalidJSON, "the value", text))
}

// HasRaw holds if the key has these bytes.
func HasRaw(key string, raw []byte) Condition {
	return condition(key, &pb.Condition{Test: &pb.Condition_Raw{Raw: copied(raw)}}, nil)
}

func condition(key string, message *pb.Condition, err error) Condition {
	message.Key = key
	if err == nil {
		err = checkText(reasonInvalidKey, "the key", key)
	}
	return Condition{message: message, err: err}
}

// OpPut stores a value, like [Client.Put]. Options: [WithTTL], [WithKeepTTL], [WithLease].
func OpPut(key string, value any, options ...Option) Operation {
	text, err := encode(value)
	operation := opPut(key, &pb.PutOperation{Content: &pb.PutOperation_Value{Value: text}}, err, options)
	operation.value = &value
	return operation
}

// OpPutText is like OpPut, but stores already encoded JSON text byte for byte.
func OpPutText(key, text string, options ...Option) Operation {
	err := checkText(reasonInvalidJSON, "the value", text)
	return opPut(key, &pb.PutOperation{Content: &pb.PutOperation_Value{Value: text}}, err, options)
}

// OpPutRaw is like OpPut, but stores arbitrary bytes.
func OpPutRaw(key string, raw []byte, options ...Option) Operation {
	return opPut(key, &pb.PutOperation{Content: &pb.PutOperation_Raw{Raw: copied(raw)}}, nil, options)
}

func opPut(key string, put *pb.PutOperation, err error, given []Option) Operation {
	if err == nil {
		var o options
		o, err = single(callOpPut, key, given)
		put.Key, put.Ttl, put.KeepTtl, put.Lease = key, o.ttl, o.keepTTL, o.lease
	}
	return Operation{message: &pb.Operation{Kind: &pb.Operation_Put{Put: put}}, err: err}
}

// OpGet reads a key as it was before the transaction.
func OpGet(key string) Operation {
	return Operation{
		message: &pb.Operation{Kind: &pb.Operation_Get{Get: &pb.GetOperation{Key: key}}},
		err:     checkText(reasonInvalidKey, "the key", key),
	}
}

// OpDelete deletes a key if it exists.
func OpDelete(key string) Operation {
	return Operation{
		message: &pb.Operation{Kind: &pb.Operation_Delete{Delete: &pb.DeleteOperation{Key: key}}},
		err:     checkText(reasonInvalidKey, "the key", key),
	}
}

// OpAdd adds to a 64-bit integer. A missing key counts as 0, and an existing key keeps its TTL.
// [WithTTL] applies only if the operation creates the key. [WithPointer] adds to an integer within a document, where a
// missing key counts as {} and a missing member as 0.
func OpAdd(key string, by int64, options ...Option) Operation {
	o, err := single(callOpAdd, key, options)
	add := &pb.AddOperation{Key: key, By: by, Pointer: o.pointer, Ttl: o.ttl}
	return Operation{message: &pb.Operation{Kind: &pb.Operation_Add{Add: add}}, err: err}
}

// When sets the conditions. Without conditions, the operations in [Do] always run. For Txn.
func When(conditions ...Condition) Option {
	return Option{"When", callTxn, func(o *options) error {
		for _, condition := range conditions {
			if condition.err != nil {
				return condition.err
			}
			o.conditions = append(o.conditions, condition.message)
			if condition.entry != nil {
				if o.unchangedEntries == nil {
					o.unchangedEntries = map[string]*Entry{}
				}
				o.unchangedEntries[condition.entry.Key] = condition.entry
			}
		}
		return nil
	}}
}

// Do sets the operations to run if all conditions hold. For Txn.
func Do(operations ...Operation) Option {
	return Option{"Do", callTxn, func(o *options) error { return appendTo(&o.operations, operations) }}
}

// Otherwise sets the operations to run if any condition fails. For Txn.
func Otherwise(operations ...Operation) Option {
	return Option{"Otherwise", callTxn, func(o *options) error { return appendTo(&o.otherwise, operations) }}
}

func appendTo(list *[]Operation, operations []Operation) error {
	for _, operation := range operations {
		if operation.err != nil {
			return operation.err
		}
		*list = append(*list, operation)
	}
	return nil
}

func txnRequest(o options) (*pb.TxnRequest, error) {
	operations, err := messagesOf(o.operations, o.unchangedEntries)
	if err != nil {
		return nil, err
	}
	otherwise, err := messagesOf(o.otherwise, nil)
	return &pb.TxnRequest{
		Conditions: o.conditions, Operations: operations, Otherwise: otherwise, RequestId: o.requestID, Comment: o.comment,
	}, err
}

// messagesOf makes each put an update if unchanged has an entry for its key.
func messagesOf(operations []Operation, unchanged map[string]*Entry) ([]*pb.Operation, error) {
	messages := make([]*pb.Operation, len(operations))
	for i, operation := range operations {
		messages[i] = operation.message
		put := operation.message.GetPut()
		if entry := unchanged[put.GetKey()]; entry != nil && operation.value != nil {
			text, err := mergeUpdate(entry, *operation.value, put.GetValue())
			if err != nil {
				return nil, err
			}

			// The application may use the operation again.
			messages[i] = proto.CloneOf(operation.message)
			messages[i].GetPut().Content = &pb.PutOperation_Value{Value: text}
		}
	}
	return messages, nil
}

// Txn atomically checks conditions and runs operations on any keys:
//
//	client.Txn(ctx, kvstore.When(kvstore.Absent("lock")), kvstore.Do(kvstore.OpPut("lock", me)), kvstore.Otherwise(kvstore.OpGet("lock")))
//
// A failed condition is not an error; see [TxnResult]. Options: [When], [Do], [Otherwise], [WithRequestID], [WithComment].
func (c *Client) Txn(ctx context.Context, options ...Option) (*TxnResult, error) {
	o, err := checked(callTxn, options)
	if err != nil {
		return nil, err
	}
	request, err := txnRequest(o)
	if err != nil {
		return nil, err
	}

	endFinishes := beginFinishes(o.operations)
	answer, err := invoke(ctx, c, write, request, stubs.Txn)
	endFinishes(answer.GetSucceeded())
	if err != nil {
		return nil, err
	}
	result := &TxnResult{Succeeded: answer.GetSucceeded(), Results: make([]OperationResult, len(answer.GetResults()))}
	for _, position := range answer.GetFailedConditions() {
		result.FailedConditions = append(result.FailedConditions, int(position))
	}
	for i, each := range answer.GetResults() {
		result.Results[i] = operationResultOf(each)
	}
	return result, nil
}

func operationResultOf(message *pb.OperationResult) OperationResult {
	switch kind := message.GetKind().(type) {
	case *pb.OperationResult_Put:
		return OperationResult{Version: kind.Put.GetVersion()}
	case *pb.OperationResult_Delete:
		return OperationResult{Deleted: kind.Delete.GetDeleted()}
	case *pb.OperationResult_Add:
		return OperationResult{Version: kind.Add.GetVersion(), Sum: kind.Add.GetSum()}
	case *pb.OperationResult_Patch:
		return OperationResult{Version: kind.Patch.GetVersion()}
	case *pb.OperationResult_Touch:
		return OperationResult{Version: kind.Touch.GetVersion()}
	case *pb.OperationResult_Enqueue:
		return OperationResult{JobID: kind.Enqueue.GetId()}
	}
	if item := message.GetGet().GetItem(); item != nil {
		return OperationResult{Entry: entryOf(item)}
	}
	return OperationResult{}
}

// copied returns a non-nil copy of raw.
func copied(raw []byte) []byte {
	return append([]byte{}, raw...)
}
