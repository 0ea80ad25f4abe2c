package kvstore

import (
	"cmp"
	"context"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Patch is a change to part of a JSON document. See [MergePatch] and [JSONPatch].
type Patch struct {
	text  string
	merge bool
	err   error // why it cannot be sent
}

// PatchOp is one operation of a JSON Patch.
type PatchOp struct {
	// Op is "add", "remove", "replace", "move", "copy" or "test".
	Op string `json:"op"`
	// Path is the JSON Pointer to the target, such as "/tags/0".
	Path string `json:"path"`
	// From is the JSON Pointer to the source, for "move" and "copy".
	From string `json:"from"`
	// Value is the operand of "add", "replace" and "test". Nil means null.
	Value any `json:"value"`
}

// MergePatch encodes changes as a JSON Merge Patch (RFC 7396). Objects are merged recursively, a null removes its
// member, and any other value replaces the stored value.
func MergePatch(changes any) Patch {
	text, err := encodePartial(changes)
	return Patch{text, true, err}
}

// MergePatchText is like MergePatch, but takes already encoded JSON text.
func MergePatchText(text string) Patch { return Patch{text: text, merge: true} }

// JSONPatch returns a JSON Patch (RFC 6902) of at most 1,000 operations.
func JSONPatch(operations ...PatchOp) Patch {
	text, err := encode(append([]PatchOp{}, operations...)) // A nil slice would become null.
	return Patch{text, false, err}
}

// JSONPatchText is like JSONPatch, but takes already encoded JSON text.
func JSONPatchText(text string) Patch { return Patch{text: text} }

// WithCreate treats a missing key as {}. For Patch and OpPatch.
func WithCreate() Option {
	return option("WithCreate", callPatch|callOpPatch, func(o *options) { o.create = true })
}

// Patch changes part of a document atomically, and returns the key's new version. All other bytes are preserved, and
// the key keeps its TTL or lease. A missing key is [ErrKeyNotFound], and a patch that does not apply is
// [ErrPatchFailed]. Options: [WithCreate], [WithIfUnchanged], [WithIfVersion], [WithRequestID], [WithComment].
func (c *Client) Patch(ctx context.Context, key string, patch Patch, options ...Option) (uint64, error) {
	request, err := patch.request(key, options)
	return patchMethod.call(ctx, c, request, err)
}

// Patch is the pipelined form of [Client.Patch].
func (s *Session) Patch(ctx context.Context, key string, patch Patch, options ...Option) *Pending[uint64] {
	request, err := patch.request(key, options)
	return patchMethod.start(ctx, s, request, err)
}

// OpPatch changes part of a document, like [Client.Patch]. An error fails the whole transaction. Options: [WithCreate].
func OpPatch(key string, patch Patch, options ...Option) Operation {
	o, err := single(callOpPatch, key, options)
	message := &pb.PatchOperation{Key: key, Create: o.create}
	if patch.merge {
		message.Patch = &pb.PatchOperation_Merge{Merge: patch.text}
	} else {
		message.Patch = &pb.PatchOperation_JsonPatch{JsonPatch: patch.text}
	}
	return Operation{message: &pb.Operation{Kind: &pb.Operation_Patch{Patch: message}}, err: cmp.Or(err, patch.check())}
}

func (p Patch) request(key string, given []Option) (*pb.PatchRequest, error) {
	o, err := single(callPatch, key, given)
	request := &pb.PatchRequest{Key: key, Create: o.create, IfVersion: o.ifVersion, RequestId: o.requestID, Comment: o.comment}
	if p.merge {
		request.Patch = &pb.PatchRequest_Merge{Merge: p.text}
	} else {
		request.Patch = &pb.PatchRequest_JsonPatch{JsonPatch: p.text}
	}
	return request, cmp.Or(err, p.check())
}

func (p Patch) check() error {
	return cmp.Or(p.err, checkText(reasonInvalidPatch, "the patch", p.text))
}

var patchMethod = method[*pb.PatchRequest, pb.PatchResponse, uint64]{
	kind:   write,
	unary:  stubs.Patch,
	result: func(answer *pb.PatchResponse, err error) (uint64, error) { return answer.GetVersion(), err },
}
