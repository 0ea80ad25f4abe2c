package kvstore

import (
	"context"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// The header that carries the client's ring epoch in requests, and the server's epoch in responses if it
	// differs.
	epochKey = "kvstore-epoch"
	// The maximum number of node connections besides the endpoints. Further nodes are reached through
	// forwarding.
	membersMax = 64
	// The minimum interval between ring refreshes. It doubles, up to the maximum, while the ring is unchanged.
	ringPauseFirst = time.Second
	ringPauseMax   = 15 * time.Second
	ringTimeout    = 5 * time.Second
	// The age at which the ring is refreshed.
	ringKept = 15 * time.Second
	// How long to keep a connection to a node that no longer has a replica, because calls may be in flight.
	memberKept = time.Minute
)

// router sends calls directly to the replicas of their shard, as their routePolicy specifies.
//
// It fetches the ring (the replicas of each shard) in the background: on first use, when a response carries a
// different epoch, when a node fails to serve a call, and periodically, because leaders can change without a
// new epoch. It refreshes at most once a second, and less often while the ring is unchanged. A node is used
// only after a background health check has succeeded. Calls never wait for any of this: without a usable
// node, they go to the endpoints. A node that fails a call is not used again until the ring has been
// refreshed.
//
// A nil router disables routing.
type router struct {
	client  *Client
	scheme  string // of all endpoints, and so of the nodes
	options []grpc.DialOption
	ctx     context.Context // ends with the client
	stop    context.CancelFunc

	ring   atomic.Pointer[ring]
	wanted atomic.Bool  // refresh the ring as soon as allowed
	writes atomic.Int32 // calls in flight with the policy toLeaderUnlessBusy

	mutex     sync.Mutex // guards what follows
	members   map[string]*member
	learning  bool
	pause     time.Duration
	notBefore time.Time
	closed    bool

	// Replaced by tests.
	now        func() time.Time
	pauseFirst time.Duration
}

// member is a connected node that has, or had, a replica.
type member struct {
	connection *renewingConnection
	service    stubs
	shared     bool        // the connection is shared with an endpoint
	ready      atomic.Bool // connected, and the last health check passed
	unused     time.Time   // when it was last in use; zero while the ring lists it as a replica
}

// newRouter creates the router for a client whose endpoints are set up. The ring's addresses have no scheme,
// so nodes use TLS if all endpoints do. It returns nil if only some endpoints use TLS.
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
		client: c, scheme: scheme, options: config.DialOptions, members: make(map[string]*member),
		pause: ringPauseFirst, pauseFirst: ringPauseFirst, now: time.Now,
	}
	r.ctx, r.stop = context.WithCancel(context.Background())
	r.wanted.Store(true)
	return r
}

// route lists the nodes that a call tries, in this order, before the endpoints. Either may be nil.
type route struct {
	follower, leader *member
}

// route chooses the nodes for a request.
func (r *router) route(request any, policy routePolicy) route {
	if r == nil {
		return route{}
	}
	ring := r.ring.Load()
	if (r.wanted.Load() || ring != nil && r.now().Sub(ring.learned) >= ringKept) && r.mayLearn() {
		go r.learn()
	}
	key, ok := routingKey(request)
	if !ok || ring == nil || policy == toEndpoint {
		return route{}
	}
	shard := ring.shards[shardOf(keyGroup(key, ring.groups), len(ring.shards))]
	chosen := route{leader: ring.healthy(shard.leader)}
	busy := policy == toLeaderUnlessBusy && len(ring.shards) == 1 && r.writes.Load() > leaderWritesMax
	if policy != toAnyReplica && !busy {
		return chosen
	}
	if replica := anyReplica(ring, shard.replicas); replica != chosen.leader {
		chosen.follower = replica
	}
	return chosen
}

// anyReplica returns a healthy replica that is about to receive a shared message, or else a random one, or else nil.
func anyReplica(ring *ring, addresses []string) *member {
	healthy := make([]*member, 0, 8)
	for _, address := range addresses {
		replica := ring.healthy(address)
		if replica == nil {
			continue
		}
		if replica.service.multiplexer.isGathering() {
			return replica
		}
		healthy = append(healthy, replica)
	}

	if len(healthy) == 0 {
		return nil
	}
	return healthy[rand.N(len(healthy))]
}

// ringMembers returns the nodes that calls may be routed to, whether they are healthy or not.
func (r *router) ringMembers() []*member {
	if r == nil || r.ring.Load() == nil {
		return nil
	}
	members := slices.Collect(maps.Values(r.ring.Load().members))
	return slices.DeleteFunc(members, func(member *member) bool { return member == nil })
}

func (r *router) hasSeveralMembers() bool {
	return r != nil && r.ring.Load() != nil && len(r.ring.Load().members) > 1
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

// observeEpoch takes the ring epoch in a message of a stream, where 0 means that the epoch is unchanged.
func (r *router) observeEpoch(epoch uint64) {
	if epoch != 0 {
		r.heard(metadata.Pairs(epochKey, strconv.FormatUint(epoch, 10)))
	}
}

// failed records an error that another node might not return. member is nil for an endpoint.
func (r *router) failed(member *member, failure *Error) {
	if r == nil || r.ring.Load() == nil || failure.Code == codes.ResourceExhausted {
		return
	}
	if member != nil {
		member.ready.Store(false)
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
	for _, member := range r.learned(r.ask()) {
		checks.Go(func() {
			r.check(member)
		})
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
	answer, err := r.client.getRing(ctx, at.service)
	if err != nil {
		r.client.failedAt(at, r.client.failureOf(ctx, err, read))
		return nil
	}
	return answer
}

// check runs a health check against a node.
func (r *router) check(member *member) {
	ctx, cancel := context.WithTimeout(r.ctx, connectTimeout)
	defer cancel()
	serves := isServing(ctx, member.connection)
	member.ready.Store(serves)
	if !serves {
		r.wanted.Store(true)
	}
}

// learned installs a ring and returns the nodes that need a health check before use.
func (r *router) learned(answer *pb.GetRingResponse) []*member {
	next := parseRing(answer)
	r.mutex.Lock()
	defer r.mutex.Unlock()
	last := r.ring.Load()
	if next == nil || last != nil && reflect.DeepEqual(next.shards, last.shards) {
		r.pause = min(2*r.pause, ringPauseMax)
	} else {
		r.pause = r.pauseFirst
	}
	now := r.now()
	r.notBefore = now.Add(r.pause)
	if next == nil || r.closed {
		return nil
	}
	next.learned, next.members = now, make(map[string]*member)
	for _, address := range next.addresses() {
		if _, known := next.members[address]; !known && address != "" && len(next.members) < membersMax {
			next.members[address] = r.open(address)
		}
	}
	r.wanted.Store(false)
	r.ring.Store(next)
	r.closeUnused(next.members)
	var unready []*member
	for _, member := range next.members {
		if member != nil && !member.ready.Load() {
			unready = append(unready, member)
		}
	}
	return unready
}

// open returns the node at an address, sharing an endpoint's connection if possible. It returns nil if the
// address is invalid or if a secured client would use plaintext to another host.
func (r *router) open(address string) *member {
	if known := r.members[address]; known != nil {
		known.unused = time.Time{}
		return known
	}
	if r.client.security != nil && !isPrivate(r.scheme+address) {
		return nil
	}
	opened := &member{}
	var multiplexer *multiplexer
	for _, endpoint := range r.client.endpoints {
		if endpoint.connections.unary.Target() == targetOf(address) {
			opened.connection, opened.shared, multiplexer = endpoint.connections.unary, true, endpoint.service.multiplexer
		}
	}
	if !opened.shared {
		connection, err := dial(r.scheme+address, r.client.security, connectTimeout, r.options)
		if err != nil {
			return nil
		}
		opened.connection, multiplexer = connection, newMultiplexer(r.client, connection)
	}
	opened.service = newStubs(opened.connection, opened.connection, multiplexer)
	r.members[address] = opened
	return opened
}

// closeUnused closes the connections to nodes that have had no replica for a while.
func (r *router) closeUnused(used map[string]*member) {
	for address, member := range r.members {
		switch {
		case used[address] != nil:
		case member.unused.IsZero():
			member.unused = r.now()
		case r.now().Sub(member.unused) > memberKept:
			delete(r.members, address)
			member.close()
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
	for _, member := range r.members {
		member.close()
	}
}

func (m *member) close() {
	if !m.shared {
		_ = m.connection.Close()
	}
}
