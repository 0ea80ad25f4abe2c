package kvstore

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// The lowest stream limit that RFC 9113 recommends, and the default of many proxies.
	streamsPerConnection = 100
	// grpc closes a connection that has carried no stream for this long, and reopens it on the next use.
	streamIdleTimeout = 30 * time.Second
	// How often a stream that has not opened yet checks whether its connection is full.
	fullCheckInterval = 100 * time.Millisecond
	// How long a detected limit applies. It expires because a slow interceptor looks like a full connection.
	detectedLimitKept = time.Minute
)

var errConnectionFull = errors.New("the connection is at the server's stream limit")

// connectionPool holds the connections to one endpoint.
//
// A server limits the concurrent streams of an HTTP/2 connection, and grpc queues further calls without an error.
// Watches, sessions and long polls therefore have their own connections, so that other calls never wait behind them,
// and each connection carries at most streamsPerConnection of them.
//
// grpc does not expose the server's limit, so the pool detects a lower one: opening a stream on a ready connection
// needs no round trip, and blocks only at the limit. Nothing was sent then, so the stream can move to another
// connection.
type connectionPool struct {
	unary *renewingConnection
	dial  func() (*renewingConnection, error)

	mutex         sync.Mutex // guards what follows
	streaming     []*streamConnection
	detectedLimit int32
	detectedUntil time.Time
	closed        bool
}

// streamConnection is a connection for streams.
type streamConnection struct {
	*renewingConnection
	reserved atomic.Int32 // streams that are open or being opened
	open     atomic.Int32
}

// Invoke implements [grpc.ClientConnInterface].
func (p *connectionPool) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	if method != pb.QueueService_ClaimJobs_FullMethodName && method != pb.FeedService_ReadFeed_FullMethodName {
		return p.unary.Invoke(ctx, method, request, response, options...)
	}

	connection, err := p.reserve()
	if err != nil {
		return err
	}
	defer connection.reserved.Add(-1)
	connection.open.Add(1)
	defer connection.open.Add(-1)
	return connection.Invoke(ctx, method, request, response, options...)
}

// NewStream implements [grpc.ClientConnInterface].
func (p *connectionPool) NewStream(
	ctx context.Context, description *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	for {
		connection, err := p.reserve()
		if err != nil {
			return nil, err
		}
		attempt, cancel := context.WithCancelCause(ctx)
		returned := make(chan struct{})
		go p.cancelIfFull(connection, returned, cancel)
		stream, err := connection.NewStream(attempt, description, method, options...)
		close(returned)
		if err == nil {
			connection.open.Add(1)
			context.AfterFunc(attempt, func() {
				connection.open.Add(-1)
				connection.reserved.Add(-1)
			})
			return pooledStream{stream, cancel}, nil
		}
		cancel(nil)
		connection.reserved.Add(-1)
		if !errors.Is(context.Cause(attempt), errConnectionFull) {
			return nil, err
		}
	}
}

// reserve counts a stream on the first connection with capacity, so that later connections become idle, or on a new
// connection.
func (p *connectionPool) reserve() (*streamConnection, error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.closed {
		return nil, status.Error(codes.Canceled, "the client is closed")
	}
	limit := int32(streamsPerConnection)
	if time.Now().Before(p.detectedUntil) {
		limit = p.detectedLimit
	}
	for _, connection := range p.streaming {
		if connection.reserved.Load() < limit {
			connection.reserved.Add(1)
			return connection, nil
		}
	}
	dialed, err := p.dial()
	if err != nil {
		return nil, err
	}
	connection := &streamConnection{renewingConnection: dialed}
	connection.reserved.Add(1)
	p.streaming = append(p.streaming, connection)
	return connection, nil
}

// cancelIfFull cancels the opening of a stream, and records the server's limit, if the connection stays ready with the
// same number of open streams from one check to the next. It ends when returned is closed.
func (p *connectionPool) cancelIfFull(connection *streamConnection, returned <-chan struct{}, cancel context.CancelCauseFunc) {
	for before := int32(0); ; {
		select {
		case <-returned:
			return
		case <-time.After(fullCheckInterval):
		}
		open := connection.open.Load()
		if connection.GetState() != connectivity.Ready {
			open = 0
		}
		if open > 0 && open == before {
			p.mutex.Lock()
			p.detectedLimit, p.detectedUntil = open, time.Now().Add(detectedLimitKept)
			p.mutex.Unlock()
			cancel(errConnectionFull)
			return
		}
		before = open
	}
}

// all returns the pool's connections.
func (p *connectionPool) all() []*renewingConnection {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	connections := []*renewingConnection{p.unary}
	for _, connection := range p.streaming {
		connections = append(connections, connection.renewingConnection)
	}
	return connections
}

// close closes all connections, which ends their calls and streams.
func (p *connectionPool) close() error {
	p.mutex.Lock()
	p.closed = true
	p.mutex.Unlock()

	var failures []error
	for _, connection := range p.all() {
		failures = append(failures, connection.Close())
	}
	return errors.Join(failures...)
}

// pooledStream releases its reservation when it ends.
type pooledStream struct {
	grpc.ClientStream
	cancel context.CancelCauseFunc
}

func (s pooledStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err != nil {
		s.cancel(nil)
	}
	return err
}
