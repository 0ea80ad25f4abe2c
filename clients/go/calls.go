package kvstore

import (
	"context"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Put stores value as encoding/json encodes it, and returns the key's new version. A value that would not be stored
// whole, such as a struct with an unexported field that is set, is an [ErrInvalidArgument].
// Options: [WithTTL], [WithKeepTTL], [WithLease], [WithIfUnchanged], [WithIfVersion], [WithIfExists], [WithRequestID],
// [WithComment].
func (c *Client) Put(ctx context.Context, key string, value any, options ...Option) (uint64, error) {
	request, err := putJSON(key, value, options)
	return putMethod.call(ctx, c, request, err)
}

// PutText is like Put, but stores already encoded JSON text byte for byte.
func (c *Client) PutText(ctx context.Context, key, text string, options ...Option) (uint64, error) {
	request, err := putText(key, text, options)
	return putMethod.call(ctx, c, request, err)
}

// PutRaw is like Put, but stores arbitrary bytes.
func (c *Client) PutRaw(ctx context.Context, key string, raw []byte, options ...Option) (uint64, error) {
	request, err := putRaw(key, raw, options)
	return putMethod.call(ctx, c, request, err)
}

// Get reads one key. It returns nil and no error if the key does not exist. Options: [WithPointer], [WithConsistency].
func (c *Client) Get(ctx context.Context, key string, options ...Option) (*Entry, error) {
	request, err := get(key, options)
	return getMethod.call(ctx, c, request, err)
}

// Delete deletes one key and reports whether it existed. Options: [WithIfUnchanged], [WithIfVersion], [WithRequestID],
// [WithComment].
func (c *Client) Delete(ctx context.Context, key string, options ...Option) (bool, error) {
	request, err := remove(key, options)
	return deleteMethod.call(ctx, c, request, err)
}

// BatchPut encodes multiple values as JSON, stores them atomically and returns the number stored. Options:
// [WithTTL], [WithRequestID], [WithPerShard], [WithComment].
func (c *Client) BatchPut(ctx context.Context, entries map[string]any, options ...Option) (int, error) {
	request, err := batchPutJSON(entries, options)
	return batchPutMethod.call(ctx, c, request, err)
}

// BatchPutText is like BatchPut, but stores already encoded JSON texts byte for byte.
func (c *Client) BatchPutText(ctx context.Context, entries map[string]string, options ...Option) (int, error) {
	request, err := batchPutText(entries, options)
	return batchPutMethod.call(ctx, c, request, err)
}

// BatchGet reads multiple keys. Entries are in request order, and missing keys are omitted. Options:
// [WithConsistency].
func (c *Client) BatchGet(ctx context.Context, keys []string, options ...Option) ([]*Entry, error) {
	request, err := batchGet(keys, options)
	return batchGetMethod.call(ctx, c, request, err)
}

// Stats returns the storage and operation statistics of the responding node.
func (c *Client) Stats(ctx context.Context) (*pb.StatsResponse, error) {
	return invoke(ctx, c, read, &pb.StatsRequest{}, stubs.Stats)
}

// Put is the pipelined form of [Client.Put].
func (s *Session) Put(ctx context.Context, key string, value any, options ...Option) *Pending[uint64] {
	request, err := putJSON(key, value, options)
	return putMethod.start(ctx, s, request, err)
}

// PutText is the pipelined form of [Client.PutText].
func (s *Session) PutText(ctx context.Context, key, text string, options ...Option) *Pending[uint64] {
	request, err := putText(key, text, options)
	return putMethod.start(ctx, s, request, err)
}

// PutRaw is the pipelined form of [Client.PutRaw]. The caller may modify raw once PutRaw has returned.
func (s *Session) PutRaw(ctx context.Context, key string, raw []byte, options ...Option) *Pending[uint64] {
	request, err := putRaw(key, raw, options)
	return putMethod.start(ctx, s, request, err)
}

// Get is the pipelined form of [Client.Get].
func (s *Session) Get(ctx context.Context, key string, options ...Option) *Pending[*Entry] {
	request, err := get(key, options)
	return getMethod.start(ctx, s, request, err)
}

// Delete is the pipelined form of [Client.Delete].
func (s *Session) Delete(ctx context.Context, key string, options ...Option) *Pending[bool] {
	request, err := remove(key, options)
	return deleteMethod.start(ctx, s, request, err)
}

// BatchPut is the pipelined form of [Client.BatchPut].
func (s *Session) BatchPut(ctx context.Context, entries map[string]any, options ...Option) *Pending[int] {
	request, err := batchPutJSON(entries, options)
	return batchPutMethod.start(ctx, s, request, err)
}

// BatchPutText is the pipelined form of [Client.BatchPutText].
func (s *Session) BatchPutText(ctx context.Context, entries map[string]string, options ...Option) *Pending[int] {
	request, err := batchPutText(entries, options)
	return batchPutMethod.start(ctx, s, request, err)
}

// BatchGet is the pipelined form of [Client.BatchGet].
func (s *Session) BatchGet(ctx context.Context, keys []string, options ...Option) *Pending[[]*Entry] {
	request, err := batchGet(keys, options)
	return batchGetMethod.start(ctx, s, request, err)
}
