package kvstore

import (
	"context"
	"strings"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

const (
	traceParentKey, traceStateKey = "traceparent", "tracestate"
	// W3C Trace Context requires the propagation of this many characters of a tracestate.
	traceHeaderBytesMax = 512
)

// CallHook runs around each call with all its attempts, whether the call is unary or shares a stream. Each page of a
// range is a call, and so is each operation of a [Session]. Watches are not.
//
// The hook runs on the caller's goroutine before the first attempt, with the caller's context and the name of the RPC,
// such as "Put". It returns the call's trace context, which may be empty, and a function end, which may be nil. The client
// calls end once, with the call's error or nil. In a session, end runs on the goroutine that receives the results, so it
// must not wait for another operation.
type CallHook func(ctx context.Context, method string) (trace TraceContext, end func(error))

// TraceContext holds the W3C Trace Context headers of a call, with which nodes add their spans to the caller's trace.
// A value is omitted unless it is printable ASCII of at most 512 bytes.
type TraceContext struct {
	// Parent is the header traceparent. If it is set, it replaces the trace headers in the context's gRPC metadata.
	Parent string
	// State is the header tracestate.
	State string
}

// beginCall runs the hook, if there is one. The caller must call end.
func (c *Client) beginCall(ctx context.Context, request proto.Message) (trace TraceContext, end func(error)) {
	if c.hook != nil {
		trace, end = c.hook(ctx, methodOf(request))
	}
	if end == nil {
		end = func(error) {}
	}
	return trace.sanitized(), end
}

// methodOf returns the name of the RPC that takes a request.
func methodOf(request proto.Message) string {
	return strings.TrimSuffix(string(request.ProtoReflect().Descriptor().Name()), "Request")
}

// sanitized drops invalid values, because one of them would fail all calls on its stream.
func (t TraceContext) sanitized() TraceContext {
	isValid := func(value string) bool {
		return len(value) <= traceHeaderBytesMax && !strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r > '~' })
	}
	if t.Parent == "" || !isValid(t.Parent) {
		return TraceContext{}
	}
	if !isValid(t.State) {
		t.State = ""
	}
	return t
}

// orFrom returns t, or the trace context in a call's headers if t is empty.
func (t TraceContext) orFrom(headers metadata.MD) TraceContext {
	parents := headers[traceParentKey]
	if t.Parent != "" || len(parents) == 0 {
		return t
	}
	return TraceContext{parents[0], strings.Join(headers[traceStateKey], ",")}.sanitized()
}

// outgoing sets the trace headers of a unary RPC.
func (t TraceContext) outgoing(ctx context.Context) context.Context {
	if t.Parent == "" {
		return ctx
	}

	headers, _ := metadata.FromOutgoingContext(ctx)
	headers = headers.Copy() // Unlike the original, a copy is never nil.
	headers.Delete(traceStateKey)
	headers.Set(traceParentKey, t.Parent)
	if t.State != "" {
		headers.Set(traceStateKey, t.State)
	}
	return metadata.NewOutgoingContext(ctx, headers)
}

func hasOtherThanTraceHeaders(headers metadata.MD) bool {
	for name := range headers {
		if name != traceParentKey && name != traceStateKey {
			return true
		}
	}
	return false
}
