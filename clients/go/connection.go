package kvstore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// renewingConnection is a connection that is replaced when the client's certificate is renewed. Calls in flight stay on
// the old connection, which closes after the last of them.
type renewingConnection struct {
	security *security // nil without a directory
	dial     func() (*grpc.ClientConn, error)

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
	return &renewingConnection{security: security, dial: dial, current: first, renewals: renewals, calls: calls}, nil
}

// Invoke implements [grpc.ClientConnInterface].
func (r *renewingConnection) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	connection, err := r.acquire()
	if err != nil {
		return err
	}
	defer r.release(connection)
	return connection.Invoke(ctx, method, request, response, options...)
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
	return connection.NewStream(ctx, description, method, options...)
}

// acquire counts a call on a connection with the current certificate.
func (r *renewingConnection) acquire() (*grpc.ClientConn, error) {
	renewals := r.security.renewalCount()
	r.mutex.Lock()
	defer r.mutex.Unlock()

	if renewals > r.renewals && !r.closed {
		next, err := r.dial()
		if err != nil {
			return nil, err
		}
		previous := r.current
		r.current, r.renewals = next, renewals
		r.closeIfUnused(previous)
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
