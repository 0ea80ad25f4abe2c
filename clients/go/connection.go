package kvstore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

// A connection without a response for this long is suspect once a call times out.
const connectionSilenceMax = time.Second

// renewingConnection is a connection that is replaced when the client's certificate is renewed, or when it seems dead.
// Calls in flight stay on the old connection, which closes after the last of them.
type renewingConnection struct {
	security *security // nil without a directory
	dial     func() (*grpc.ClientConn, error)

	replacements atomic.Uint64 // how often current has changed
	// The time of the last response, or else of the creation of current, in Unix nanoseconds. The wall clock includes the
	// time for which the machine was suspended.
	activeAt atomic.Int64

	mutex    sync.Mutex // guards what follows
	current  *grpc.ClientConn
	renewals uint64                   // the security directory's count just before current was created
	calls    map[*grpc.ClientConn]int // the calls in flight on each open connection
	closed   bool
}

func newRenewingConnection(security *security, dial func() (*grpc.ClientConn, error)) (*renewingConnection, error) {
	renewals := security.renewalCount()
	first, err := dial()
	if err != nil {
		return nil, err
	}

	calls := map[*grpc.ClientConn]int{first: 0}
	r := &renewingConnection{security: security, dial: dial, current: first, renewals: renewals, calls: calls}
	r.markActive()
	return r, nil
}

// Invoke implements [grpc.ClientConnInterface].
func (r *renewingConnection) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	connection, err := r.acquire()
	if err != nil {
		return err
	}
	defer r.release(connection)

	err = connection.Invoke(ctx, method, request, response, options...)
	if code := status.Code(err); code != codes.DeadlineExceeded && code != codes.Canceled {
		r.markActive()
	}
	return err
}

// NewStream implements [grpc.ClientConnInterface]. The caller must cancel ctx when the stream has ended.
func (r *renewingConnection) NewStream(
	ctx context.Context, description *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	connection, err := r.acquire()
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { r.release(connection) })

	stream, err := connection.NewStream(ctx, description, method, options...)
	if err != nil {
		return nil, err
	}
	return monitoredStream{stream, r}, nil
}

// monitoredStream marks its connection as active with each response.
type monitoredStream struct {
	grpc.ClientStream
	connection *renewingConnection
}

func (s monitoredStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err == nil {
		s.connection.markActive()
	}
	return err
}

func (r *renewingConnection) markActive() { r.activeAt.Store(time.Now().UnixNano()) }

func (r *renewingConnection) isSilent() bool {
	return time.Since(time.Unix(0, r.activeAt.Load())) >= connectionSilenceMax
}

// replaceIfSilent replaces an established connection that has had no recent response.
func (r *renewingConnection) replaceIfSilent() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.isSilent() && r.current.GetState() == connectivity.Ready && !r.closed {
		_ = r.replace() // After an error, the old connection stays in use.
	}
}

// replace requires the mutex. The new connection opens on first use.
func (r *renewingConnection) replace() error {
	next, err := r.dial()
	if err != nil {
		return err
	}

	previous := r.current
	r.current, r.calls[next] = next, 0
	r.replacements.Add(1)
	r.markActive()
	r.closeIfUnused(previous)
	return nil
}

// replaceSilentConnections follows a timeout on a silent connection, which keepalives would need 40 s to close. Until then,
// grpc would retain every request that it cannot write to a frozen node, and a connection that a gateway has forgotten would
// fail every call. The gateway has then usually forgotten the client's other connections too.
func (c *Client) replaceSilentConnections() {
	for _, endpoint := range c.endpoints {
		for _, connection := range endpoint.connections.all() {
			connection.replaceIfSilent()
		}
	}
	for _, member := range c.router.ringMembers() {
		member.connection.replaceIfSilent()
	}
}

// acquire counts a call on a connection with the current certificate.
func (r *renewingConnection) acquire() (*grpc.ClientConn, error) {
	renewals := r.security.renewalCount()
	r.mutex.Lock()
	defer r.mutex.Unlock()

	if renewals > r.renewals && !r.closed {
		if err := r.replace(); err != nil {
			return nil, err
		}
		r.renewals = renewals
	}

	r.calls[r.current]++
	return r.current, nil
}

func (r *renewingConnection) release(connection *grpc.ClientConn) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.calls[connection]--
	r.closeIfUnused(connection)
}

func (r *renewingConnection) closeIfUnused(connection *grpc.ClientConn) {
	if connection != r.current && r.calls[connection] == 0 {
		delete(r.calls, connection)
		// In the background, because closing waits for a write to the node, which may be frozen.
		go connection.Close()
	}
}

// Target returns the gRPC target.
func (r *renewingConnection) Target() string {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.current.Target()
}

// GetState returns the state of the current connection.
func (r *renewingConnection) GetState() connectivity.State {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.current.GetState()
}

// Close ends all calls and streams. Closing twice is harmless.
func (r *renewingConnection) Close() error {
	r.mutex.Lock()
	r.closed = true
	connections := slices.Collect(maps.Keys(r.calls))
	r.mutex.Unlock()

	var failures []error
	for _, connection := range connections {
		if err := connection.Close(); !errors.Is(err, grpc.ErrClientConnClosing) {
			failures = append(failures, err)
		}
	}
	return errors.Join(failures...)
}
