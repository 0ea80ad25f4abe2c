package kvstore

import (
	"cmp"
	"context"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Touch makes a key expire after ttl, which must be positive and is rounded up to whole seconds. It detaches the key
// from its lease, and returns the unchanged version. Watchers receive no event. A missing key is [ErrKeyNotFound].
// Options: [WithIfUnchanged], [WithIfVersion], [WithRequestID].
func (c *Client) Touch(ctx context.Context, key string, ttl time.Duration, options ...Option) (uint64, error) {
	request, err := touch(key, ttl, options)
	return touchMethod.call(ctx, c, request, err)
}

// Persist is like Touch, but the key no longer expires.
func (c *Client) Persist(ctx context.Context, key string, options ...Option) (uint64, error) {
	request, err := persist(key, options)
	return touchMethod.call(ctx, c, request, err)
}

// Touch is the pipelined form of [Client.Touch].
func (s *Session) Touch(ctx context.Context, key string, ttl time.Duration, options ...Option) *Pending[uint64] {
	request, err := touch(key, ttl, options)
	return touchMethod.start(ctx, s, request, err)
}

// Persist is the pipelined form of [Client.Persist].
func (s *Session) Persist(ctx context.Context, key string, options ...Option) *Pending[uint64] {
	request, err := persist(key, options)
	return touchMethod.start(ctx, s, request, err)
}

// OpTouch sets a key's TTL, like [Client.Touch]. A missing key fails the whole transaction.
func OpTouch(key string, ttl time.Duration) Operation {
	seconds, err := ttlSeconds(ttl)
	return opTouch(&pb.TouchOperation{Key: key, Ttl: &seconds}, err)
}

// OpPersist is like OpTouch, but the key no longer expires.
func OpPersist(key string) Operation {
	return opTouch(&pb.TouchOperation{Key: key}, nil)
}

func opTouch(touch *pb.TouchOperation, err error) Operation {
	err = cmp.Or(err, checkText(reasonInvalidKey, "the key", touch.Key))
	return Operation{message: &pb.Operation{Kind: &pb.Operation_Touch{Touch: touch}}, err: err}
}

func touch(key string, ttl time.Duration, given []Option) (*pb.TouchRequest, error) {
	seconds, err := ttlSeconds(ttl)
	if err != nil {
		return nil, err
	}
	request, err := persist(key, given)
	request.Ttl = &seconds
	return request, err
}

func persist(key string, given []Option) (*pb.TouchRequest, error) {
	o, err := single(callTouch, key, given)
	return &pb.TouchRequest{Key: key, IfVersion: o.ifVersion, RequestId: o.requestID}, err
}

var touchMethod = method[*pb.TouchRequest, pb.TouchResponse, uint64]{
	kind:   write,
	unary:  stubs.Touch,
	result: func(answer *pb.TouchResponse, err error) (uint64, error) { return answer.GetVersion(), err },
}
