// Package kvstore is the Go client for kvstore, a distributed JSON key/value store.
//
//	client, err := kvstore.New(kvstore.Config{Endpoints: []string{"http://127.0.0.1:9090"}})
//	defer client.Close()
//	version, err := client.Put(ctx, "user/1", user, kvstore.WithTTL(time.Hour))
//	entry, err := client.Get(ctx, "user/1") // nil if the key does not exist
//	for entry, err := range client.Range(ctx, kvstore.WithPrefix("user/")) { ... }
//
// Every call has a deadline that covers all its retries: the context's deadline, or else [Config.Timeout]. A
// write keeps the same request id across retries, so it is applied only once. Errors are of type [*Error].
package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	plainScheme, secureScheme = "http://", "https://"
	// The default endpoint, without its scheme.
	defaultEndpoint = "127.0.0.1:9090"
	defaultTimeout  = 5 * time.Second
	keepAlive       = 20 * time.Second
	// Shorter than the default deadline, so that an endpoint that drops packets leaves time to try the next one.
	connectTimeout = 2 * time.Second
	// With no other endpoint to try, giving up on a slow handshake would only restart it.
	onlyEndpointConnectTimeout = 10 * time.Second
	// A restarted server is reconnected within about this time. It is below unreachableMax, so that calls do not
	// give up first.
	reconnectDelayMax = 400 * time.Millisecond
	// Far above the server's default limit for pages and batches (4 MiB), because operators may raise that
	// limit.
	answerBytesMax = 64 << 20
	// The HTTP/2 flow-control windows. They are fixed, because grpc sizes dynamic windows with a ping after almost
	// every response, which costs a lone call much of its CPU time.
	streamWindowBytes     = 4 << 20
	connectionWindowBytes = 16 << 20
)

// Config configures a Client. The zero value is valid.
type Config struct {
	// Endpoints are tried in turn. Each is "http://host:port", "https://host:port" for TLS, or "host:port", which
	// uses TLS if there is a security directory. The default is the comma-separated environment variable
	// KVSTORE_ENDPOINTS, or else 127.0.0.1:9090.
	Endpoints []string
	// Security is the directory that contains "ca.crt" and the client's credential: either "token", or "tls.crt"
	// and "tls.key". The default is the environment variable KVSTORE_SECURITY_DIR, if set.
	Security string
	// Timeout applies to calls whose context has no deadline. 0 means 5 s.
	Timeout time.Duration
	// DialOptions are applied to every connection after the client's own options, for example to add credentials
	// or interceptors. Small calls share a stream, so interceptors see that stream instead of its calls; see Hook.
	DialOptions []grpc.DialOption
	// Hook runs around each call, for example to record a span or a metric. It may be nil.
	Hook CallHook
	// WithoutRouting sends every call to an endpoint. By default, calls go directly to the replicas of their
	// shard if the advertised addresses are reachable, with the same TLS settings as the endpoints.
	WithoutRouting bool
	// WithoutPipelining sends every call as its own RPC. By default, the small calls to a node share a stream.
	WithoutPipelining bool
}

// Client is a client for one store. It is safe for concurrent use; create one and share it.
type Client struct {
	endpoints []endpoint
	timeout   time.Duration
	security  *security // nil: no directory
	router    *router
	hedger    hedger
	slots     slotPool
	hook      CallHook // may be nil
	pipelines bool     // small calls share a stream

	preferred atomic.Uint32 // index of the endpoint that the next call goes to
	closed    atomic.Bool
	life      context.Context // ends when the client is closed
	end       context.CancelFunc

	advertisedLockTTL atomic.Int64 // a time.Duration; 0 until the first GetRing response

	// Replaced by tests.
	random func(bound time.Duration) time.Duration // uniform in [0, bound]
	sleep  func(context.Context, time.Duration)
	// A watch reconnects after receiving nothing for this long.
	silence time.Duration
	// A connection for streams closes after being unused for this long.
	streamIdleTimeout time.Duration
}

type endpoint struct {
	connections *connectionPool
	service     stubs
}

// stubs are the generated clients of one node's services.
type stubs struct {
	pb.KvServiceClient
	pb.QueryServiceClient
	pb.HistoryServiceClient
	pb.AggregationServiceClient
	pb.PastStateServiceClient
	pb.QueueServiceClient
	pb.FeedServiceClient
	pb.PipelineServiceClient
	multiplexer *multiplexer
	connection  *renewingConnection // for unary calls and the multiplexer; identifies the node
}

func newStubs(connection grpc.ClientConnInterface, unary *renewingConnection, multiplexer *multiplexer) stubs {
	return stubs{
		pb.NewKvServiceClient(connection), pb.NewQueryServiceClient(connection),
		pb.NewHistoryServiceClient(connection), pb.NewAggregationServiceClient(connection), pb.NewPastStateServiceClient(connection),
		pb.NewQueueServiceClient(connection), pb.NewFeedServiceClient(connection),
		pb.NewPipelineServiceClient(connection), multiplexer, unary,
	}
}

// New creates a client. It does not connect until the first call, so it fails only if config is invalid.
func New(config Config) (*Client, error) {
	if config.Timeout < 0 {
		return nil, invalid(reasonInvalidOption, "the timeout is %v; it must be positive, or 0 for the default of %v", config.Timeout, defaultTimeout)
	}
	client := &Client{timeout: config.Timeout, random: random, sleep: sleep, silence: watchSilence, streamIdleTimeout: streamIdleTimeout}
	client.hook, client.pipelines = config.Hook, !config.WithoutPipelining
	client.life, client.end = context.WithCancel(context.Background())
	if client.timeout == 0 {
		client.timeout = defaultTimeout
	}
	var err error
	if client.security, err = securityOf(config); err != nil {
		return nil, err
	}
	addresses := endpointsOf(config, client.security != nil)
	connectLimit := connectTimeout
	if len(addresses) == 1 {
		connectLimit = onlyEndpointConnectTimeout
	}
	for _, address := range addresses {
		if client.security != nil && !isPrivate(address) {
			_ = client.Close()
			return nil, invalid(reasonInvalidEndpoint,
				"the client has the security directory %s, but its requests would be sent unencrypted to %s; use https://%s",
				client.security.directory, address, strings.TrimPrefix(address, plainScheme))
		}
		connection, err := dial(address, client.security, connectLimit, config.DialOptions)
		if err != nil {
			_ = client.Close()
			return nil, err
		}
		pool := &connectionPool{unary: connection, dial: func() (*renewingConnection, error) {
			idle := []grpc.DialOption{grpc.WithIdleTimeout(client.streamIdleTimeout)}
			return dial(address, client.security, connectLimit, append(idle, config.DialOptions...))
		}}
		client.endpoints = append(client.endpoints, endpoint{pool, newStubs(pool, connection, newMultiplexer(client, connection))})
	}
	client.router = newRouter(client, config, addresses)
	return client, nil
}

// Close closes all connections. Open calls and streams fail with [ErrClosed]. Leases and locks are no longer
// renewed, and expire.
func (c *Client) Close() error {
	c.closed.Store(true)
	c.end()
	c.router.close()
	var failures []error
	for _, endpoint := range c.endpoints {
		failures = append(failures, endpoint.connections.close())
	}
	return errors.Join(failures...)
}

// endpointsOf returns the client's endpoints. If the client is secured, those without a scheme use TLS.
func endpointsOf(config Config, secured bool) []string {
	endpoints := slices.Clone(config.Endpoints)
	if len(endpoints) == 0 {
		for address := range strings.SplitSeq(cmp.Or(os.Getenv("KVSTORE_ENDPOINTS"), defaultEndpoint), ",") {
			endpoints = append(endpoints, strings.TrimSpace(address))
		}
	}

	for i, address := range endpoints {
		if secured && !strings.Contains(address, "://") {
			endpoints[i] = secureScheme + address
		}
	}
	return endpoints
}

func dial(address string, security *security, connectLimit time.Duration, extra []grpc.DialOption) (*renewingConnection, error) {
	target, transport := strings.TrimPrefix(address, plainScheme), insecure.NewCredentials()
	if rest, found := strings.CutPrefix(address, secureScheme); found {
		target, transport = rest, newHandshaker(security)
	}
	target = strings.TrimSuffix(target, "/")
	host, port, err := net.SplitHostPort(target)
	number, wrong := strconv.ParseUint(port, 10, 16)
	if err != nil || host == "" || wrong != nil || number == 0 || strings.ContainsAny(target, "/?#@ ") {
		return nil, invalid(reasonInvalidEndpoint, "the endpoint %q is not http://host:port or host:port", address)
	}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(transport),
		grpc.WithUserAgent("kvstore-go"),
		// This package does its own retries. A gRPC retry policy would multiply them and hide whether anything was
		// sent.
		grpc.WithDisableServiceConfig(),
		grpc.WithDisableRetry(),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepAlive, Timeout: keepAlive, PermitWithoutStream: true}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: waitFirst, Multiplier: 2, Jitter: 0.2, MaxDelay: reconnectDelayMax},
			MinConnectTimeout: connectLimit,
		}),
		grpc.WithStaticStreamWindowSize(streamWindowBytes),
		grpc.WithStaticConnWindowSize(connectionWindowBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(answerBytesMax), grpc.ForceCodecV2(wireCodec{})),
	}
	if security != nil {
		options = append(options, grpc.WithPerRPCCredentials(login{security, isPrivate(address)}))
	}
	options = append(append(options, extra...), innermost)
	connection, err := newRenewingConnection(security, func() (*grpc.ClientConn, error) {
		return grpc.NewClient(targetOf(target), options...)
	})
	if err != nil {
		return nil, fmt.Errorf("kvstore: endpoint %q: %w", address, err)
	}
	return connection, nil
}

// targetOf returns the gRPC target for a host:port.
func targetOf(address string) string {
	return "dns:///" + address
}

func random(bound time.Duration) time.Duration {
	return rand.N(bound + 1)
}

func sleep(ctx context.Context, wait time.Duration) {
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
