package kvstore

import (
	"cmp"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Builds the requests for single operations, shared by clients and sessions.

func putJSON(key string, value any, given []Option) (*pb.PutRequest, error) {
	o, err := single(callPut, key, given)
	if err != nil {
		return nil, err
	}

	text, err := encodeUpdate(o.unchanged, value)
	return put(key, o, &pb.PutRequest{Content: &pb.PutRequest_Value{Value: text}}), err
}

func putText(key, text string, given []Option) (*pb.PutRequest, error) {
	o, err := single(callPut, key, given)
	err = cmp.Or(checkText(reasonInvalidJSON, "the value", text), err)
	return put(key, o, &pb.PutRequest{Content: &pb.PutRequest_Value{Value: text}}), err
}

func putRaw(key string, raw []byte, given []Option) (*pb.PutRequest, error) {
	o, err := single(callPut, key, given)
	return put(key, o, &pb.PutRequest{Content: &pb.PutRequest_Raw{Raw: raw}}), err
}

// put completes a request that has only its content.
func put(key string, o options, request *pb.PutRequest) *pb.PutRequest {
	request.Key, request.Ttl, request.KeepTtl, request.Lease = key, o.ttl, o.keepTTL, o.lease
	request.IfVersion, request.IfExists, request.RequestId, request.Comment = o.ifVersion, o.ifExists, o.requestID, o.comment
	return request
}

func get(key string, given []Option) (*pb.GetRequest, error) {
	o, err := single(callGet, key, given)
	return &pb.GetRequest{Key: key, Pointer: o.pointer, Consistency: o.consistency}, err
}

func remove(key string, given []Option) (*pb.DeleteRequest, error) {
	o, err := single(callDelete, key, given)
	return &pb.DeleteRequest{Key: key, IfVersion: o.ifVersion, RequestId: o.requestID, Comment: o.comment}, err
}

func batchPutJSON(entries map[string]any, given []Option) (*pb.BatchPutRequest, error) {
	texts := make(map[string]string, len(entries))
	for key, value := range entries {
		text, err := encode(value)
		if err != nil {
			return nil, err
		}
		texts[key] = text
	}
	return batchPutText(texts, given)
}

func batchPutText(entries map[string]string, given []Option) (*pb.BatchPutRequest, error) {
	for key, text := range entries {
		if err := checkText(reasonInvalidJSON, "the value", text); err != nil {
			return nil, err
		}
		if err := checkText(reasonInvalidKey, "the key", key); err != nil {
			return nil, err
		}
	}
	o, err := checked(callBatchPut, given)
	return &pb.BatchPutRequest{Entries: entries, Ttl: o.ttl, RequestId: o.requestID, PerShard: o.perShard, Comment: o.comment}, err
}

func batchGet(keys []string, given []Option) (*pb.BatchGetRequest, error) {
	if err := checkText(reasonInvalidKey, "the key", keys...); err != nil {
		return nil, err
	}
	o, err := checked(callBatchGet, given)
	return &pb.BatchGetRequest{Keys: keys, Consistency: o.consistency}, err
}

// single validates the key and options of a single-key operation.
func single(call calls, key string, given []Option) (options, error) {
	if err := checkText(reasonInvalidKey, "the key", key); err != nil {
		return options{}, err
	}

	o, err := checked(call, given)
	return o, cmp.Or(err, checkReadOf(key, o.unchanged))
}

// checked validates an operation's options, and generates a write's request id. Puts and deletes get theirs from the
// slotPool when they are sent.
func checked(call calls, given []Option) (options, error) {
	o, err := collect(call, given)
	switch {
	case err != nil || call&writes == 0:
		return o, err
	case o.requestID != nil:
		return o, checkText(reasonInvalidRequestID, "the request id", *o.requestID)
	case call != callPut && call != callDelete:
		o.requestID = new(newRequestID())
	}
	return o, nil
}
