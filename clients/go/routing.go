package kvstore

import (
	"context"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// The header that carries the client's ring epoch in requests, and the server's epoch in responses if it
	// differs.
	epochKey = "kvstore-epoch"
	// The maximum number of leader connections besides the endpoints. Further leaders are reached through
	// forwarding.
	leadersMax = 64
	// The minimum interval between ring refreshes. It doubles, up to the maximum, while the ring is unchanged.
	ringPauseFirst = time.Second
	ringPauseMax   = 15 * time.Second
	ringTimeout    = 5 * time.Second
	// The age at which the ring is refreshed.
	ringKept = 15 * time.Second
	// How long to keep a connection to a node that no longer leads a shard, because calls may be in flight.
	leaderKept = time.Minute
)

// router sends single-key operations directly to the shard's leader, which saves a forwarding hop.
//
// It fetches the ring (the leader of each shard) in the background: on first use, when a response carries a
// different epoch, when a node fails to serve a call, and periodically, because leaders can change without a
// new epoch. It refreshes at most once a second, and less often while the ring is unchanged. A leader is used
// only after a background health check has succeeded. Calls never wait for any of this: without a usable
// leader, they go to the endpoints. A leader that fails a call is not used again until the ring has been
// refreshed, and the call's retries go to the endpoints.
//
// A nil router disables routing.
type router struct {
	client  *Client
	scheme  string // of all endpoints, and so of the leaders
	options []grpc.DialOption
	ctx     context.Context // ends with the client
	stop    context.CancelFunc

	ring   atomic.Pointer[ring]
	wanted atomic.Bool // refresh the ring as soon as allowed

	mutex     sync.Mutex // guards what follows
	leaders   map[string]*leader
	learning  bool
	pause     time.Duration
	notBefore time.Time
	closed    bool

	// Replaced by tests.
	now        func() time.Time
	pauseFirst time.Duration
}

// ring maps each shard to its leader.
type ring struct {
	epoch   string
	leaders []*leader // by shard; nil if the leader is unknown or not connected
	names   []string  // their addresses
	learned time.Time
}

// leader is a node that leads, or led, a shard.
type leader struct {
	connection *grpc.ClientConn
	service    pb.KvServiceClient
	shared     bool        // the connection is shared with an endpoint
	ready      atomic.Bool // connected, and the last health check passed
	unused     time.Time   // when it stopped leading; zero while it leads a shard
}

// newRouter creates the router for a client whose endpoints are set up. The ring's addresses have no scheme,
// so leaders use TLS if all endpoints do. It returns nil if only some endpoints use TLS.
func newRouter(c *Client, config Config, endpoints []string) *router {
	wantsTLS := func(address string) bool { return strings.HasPrefix(address, secureScheme) }
	scheme := plainScheme
	if wantsTLS(endpoints[0]) {
		scheme = secureScheme
	}
	differs := func(address string) bool { return wantsTLS(address) != wantsTLS(scheme) }
	if config.WithoutRouting || slices.ContainsFunc(endpoints, differs) {
		return nil
	}
	r := &router{
		client: c, scheme: scheme, options: config.DialOptions, leaders: make(map[string]*leader),
		pause: ringPauseFirst, pauseFirst: ringPauseFirst, now: time.Now,
	}
	r.ctx, r.stop = context.WithCancel(context.Background())
	r.wanted.Store(true)
	return r
}

// shardOf returns the key's shard. Shards are equal slices of the hash space.
func shardOf(key string, shards int) int {
	shard, _ := bits.Mul64(xxhash.Sum64String(key), uint64(shards))
	return int(shard)
}

// route returns the leader for a request, or nil if any node will do, as for a stale read.
func (r *router) route(request any) *leader {
	if r == nil {
		return nil
	}
	ring := r.ring.Load()
	if (r.wanted.Load() || ring != nil && r.now().Sub(ring.learned) >= ringKept) && r.mayLearn() {
		go r.learn()
	}
	key, ok := routingKey(request)
	if !ok || ring == nil {
		return nil
	}
	if get, ok := request.(*pb.GetRequest); ok && get.GetConsistency() == Stale {
		return nil
	}
	if leader := ring.leaders[shardOf(key, len(ring.leaders))]; leader != nil && leader.ready.Load() {
		return leader
	}
	return nil
}

// outgoing adds the known ring epoch to the call's metadata.
func (r *router) outgoing(ctx context.Context) context.Context {
	if r == nil {
		return ctx
	}
	if ring := r.ring.Load(); ring != nil {
		return metadata.AppendToOutgoingContext(ctx, epochKey, ring.epoch)
	}
	return ctx
}

// heard checks response metadata for a different ring epoch.
func (r *router) heard(parts ...metadata.MD) {
	if r == nil {
		return
	}
	for _, part := range parts {
		if told := part.Get(epochKey); len(told) > 0 {
			if ring := r.ring.Load(); ring != nil && told[0] != ring.epoch {
				r.wanted.Store(true)
			}
		}
	}
}

// failed records an error that another node might not return. leader is nil for an endpoint.
func (r *router) failed(leader *leader, failure *Error) {
	if r == nil || r.ring.Load() == nil || failure.Code == codes.ResourceExhausted {
		return
	}
	if leader != nil {
		leader.ready.Store(false)
	}
	r.wanted.Store(true)
}

// mayLearn reports whether to refresh the ring now: no refresh is running, and the last one was not too
// recent.
func (r *router) mayLearn() bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.closed || r.learning || r.now().Before(r.notBefore) {
		return false
	}
	r.learning = true
	return true
}

func (r *router) learn() {
	var checks sync.WaitGroup
	for _, leader := range r.learned(r.ask()) {
		checks.Add(1)
		go func() {
			defer checks.Done()
			r.check(leader)
		}()
	}
	checks.Wait()
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.learning = false
}

// ask fetches the ring from the preferred endpoint. It returns nil on failure.
func (r *router) ask() *pb.GetRingResponse {
	ctx, cancel := context.WithTimeout(r.ctx, ringTimeout)
	defer cancel()
	at := r.client.endpoint()
	answer, err := at.service.GetRing(ctx, &pb.GetRingRequest{})
	if err != nil {
		r.client.failedAt(at, r.client.failureOf(ctx, err, read))
		return nil
	}
	return answer
}

// check runs a health check against a leader.
func (r *router) check(leader *leader) {
	ctx, cancel := context.WithTimeout(r.ctx, connectTimeout)
	defer cancel()
	health, err := healthpb.NewHealthClient(leader.connection).Check(ctx, &healthpb.HealthCheckRequest{})
	serves := err == nil && health.GetStatus() == healthpb.HealthCheckResponse_SERVING
	leader.ready.Store(serves)
	if !serves {
		r.wanted.Store(true)
	}
}

// learned installs a ring and returns the leaders that need a health check before use.
func (r *router) learned(answer *pb.GetRingResponse) []*leader {
	names := addressesOf(answer)
	r.mutex.Lock()
	defer r.mutex.Unlock()
	last := r.ring.Load()
	if names == nil || last != nil && slices.Equal(names, last.names) {
		r.pause = min(2*r.pause, ringPauseMax)
	} else {
		r.pause = r.pauseFirst
	}
	now := r.now()
	r.notBefore = now.Add(r.pause)
	if names == nil || r.closed {
		return nil
	}
	next := &ring{epoch: strconv.FormatUint(answer.GetEpoch(), 10), leaders: make([]*leader, len(names)), names: names, learned: now}
	leading := make(map[string]*leader)
	for shard, name := range names {
		if _, known := leading[name]; !known && name != "" && len(leading) < leadersMax {
			leading[name] = r.open(name)
		}
		next.leaders[shard] = leading[name]
	}
	r.wanted.Store(false)
	r.ring.Store(next)
	r.closeUnused(leading)
	var unready []*leader
	for _, leader := range leading {
		if leader != nil && !leader.ready.Load() {
			unready = append(unready, leader)
		}
	}
	return unready
}

// open returns the node at an address, sharing an endpoint's connection if possible. It returns nil if the
// address is invalid or the token would be sent unencrypted.
func (r *router) open(address string) *leader {
	if known := r.leaders[address]; known != nil {
		known.unused = time.Time{}
		return known
	}
	if r.client.security.currentToken() != "" && !isPrivate(r.scheme+address) {
		return nil
	}
	opened := &leader{}
	for _, endpoint := range r.client.endpoints {
		if endpoint.connections.unary.Target() == targetOf(address) {
			opened.connection, opened.shared = endpoint.connections.unary, true
		}
	}
	if !opened.shared {
		connection, err := dial(r.scheme+address, r.client.security, r.options)
		if err != nil {
			return nil
		}
		opened.connection = connection
	}
	opened.service = pb.NewKvServiceClient(opened.connection)
	r.leaders[address] = opened
	return opened
}

// closeUnused closes the connections to nodes that have not led a shard for a while.
func (r *router) closeUnused(leading map[string]*leader) {
	for address, leader := range r.leaders {
		switch {
		case leading[address] != nil:
		case leader.unused.IsZero():
			leader.unused = r.now()
		case r.now().Sub(leader.unused) > leaderKept:
			delete(r.leaders, address)
			leader.close()
		}
	}
}

// close stops background work and closes all connections except those of the endpoints.
func (r *router) close() {
	if r == nil {
		return
	}
	r.stop()
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.closed = true
	for _, leader := range r.leaders {
		leader.close()
	}
}

func (l *leader) close() {
	if !l.shared {
		_ = l.connection.Close()
	}
}

// addressesOf returns each shard's leader address, which is empty if unknown. It returns nil if the response
// is not a valid ring.
func addressesOf(answer *pb.GetRingResponse) []string {
	nodes, placements := answer.GetNodes(), answer.GetPlacements()
	if len(placements) == 0 || uint64(len(placements)) != uint64(answer.GetShards()) {
		return nil
	}
	addresses := make([]string, len(placements))
	for _, placement := range placements {
		shard, leader := placement.GetShard(), placement.GetLeader()
		if placement.Leader == nil {
			continue
		}
		if uint64(shard) >= uint64(len(addresses)) || uint64(leader) >= uint64(len(nodes)) {
			return nil
		}
		addresses[shard] = nodes[leader].GetAddress()
	}
	return addresses
}
