package kvstore

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
)

// sent detects whether an attempt may have sent anything. grpc reports the peer only after it has opened a
// stream.
type sent struct {
	node  peer.Peer
	asked bool // grpc was asked for the node
	// A second node may have received the request, so an error of either node leaves a write's outcome unknown.
	isHedged bool
}

// option returns a call option that records the stream's peer.
func (s *sent) option() grpc.CallOption {
	s.asked = true
	return grpc.Peer(&s.node)
}

// nothing reports whether the peer was requested but never set, which means that nothing was sent.
func (s *sent) nothing() bool { return s.asked && s.node.Addr == nil }

type sentKey struct{}

// note returns a context that makes a unary call record its peer.
func (s *sent) note(ctx context.Context) context.Context {
	return context.WithValue(ctx, sentKey{}, s)
}

// innermost runs after the caller's interceptors, because those may drop call options or respond themselves.
var innermost = grpc.WithChainUnaryInterceptor(func(
	ctx context.Context, method string, request, answer any, connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	if sent, ok := ctx.Value(sentKey{}).(*sent); ok {
		options = append(options, sent.option())
	}
	return invoke(ctx, method, request, answer, connection, options...)
})
