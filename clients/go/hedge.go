package kvstore

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// How long an attempt waits before each probe of its node.
	probeDelay = 300 * time.Millisecond
	// How much earlier than the other nodes the attempt's node gets its health check.
	probeHeadStart = 400 * time.Millisecond
	// How long a client sends no hedge after one was needless.
	hedgePause = 5 * time.Second
)

// hedger repeats an attempt at another node if its own node has gone silent. See "Hedging" in clients/SPECIFICATION.md.
type hedger struct {
	mutex       sync.Mutex // guards what follows
	probes      map[*renewingConnection]*probe
	pausedUntil time.Time
}

// probe is a race of health checks, which the calls that wait for one node share.
type probe struct {
	done       chan struct{}
	substitute *stubs // nil unless the node is silent and another node serves
}

// mayHedge reports whether a duplicate of the request is harmless, even if it arrives after the call has returned.
func (c *Client) mayHedge(kind kind, request any) bool {
	if len(c.endpoints) == 1 && !c.router.hasSeveralMembers() {
		return false
	}

	switch request := request.(type) {
	case *pb.GetRingRequest:
		return false // learnLockTTL has its own failover.
	case *pb.RenewLeasesRequest, *pb.RevokeLeaseRequest:
		return true
	case interface{ GetRequestId() string }:
		return request.GetRequestId() != ""
	}
	return kind == read
}

// hedged completes an attempt that began at node. If that node goes silent, it returns the final result of a duplicate instead.
func hedged[A any](
	ctx context.Context, c *Client, kind kind, node stubs, begun time.Time, first *sent,
	complete func(context.Context) (A, error), duplicate func(context.Context, stubs) (A, error),
) (A, error) {
	type result struct {
		answer A
		err    error
	}
	var race struct {
		isHedged atomic.Bool
		winner   atomic.Pointer[result]
	}

	ctx, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(probeDelay-time.Since(begun), func() {
		for ; ctx.Err() == nil; sleep(ctx, probeDelay) {
			substitute := c.substituteFor(ctx, node.connection)
			if substitute == nil {
				continue
			}

			// The caller cancels ctx before it reads this flag, so no hedge is sent unnoticed.
			race.isHedged.Store(true)
			if ctx.Err() != nil {
				return
			}
			answer, err := duplicate(ctx, *substitute)
			if err == nil || isFinal(c.failureOf(ctx, err, kind)) {
				race.winner.Store(&result{answer, err})
				cancel()
			}
		}
	})

	answer, err := complete(ctx)
	timer.Stop()
	cancel()
	if !race.isHedged.Load() {
		return answer, err
	}

	if err == nil {
		c.hedger.pause()
		return answer, nil
	}
	first.isHedged = true
	if winner := race.winner.Load(); winner != nil {
		first.asked = false
		return winner.answer, winner.err
	}
	return answer, err
}

// isFinal reports whether another node would return the same error.
func isFinal(failure *Error) bool {
	_, hasTenant := failure.Metadata["tenant"]
	return failure.cause == nil && !failure.retryable() && (failure.Code != codes.DeadlineExceeded || hasTenant)
}

func (h *hedger) pause() {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.pausedUntil = time.Now().Add(hedgePause)
}

// substituteFor returns another node if node is silent, and otherwise nil.
func (c *Client) substituteFor(ctx context.Context, node *renewingConnection) *stubs {
	h := &c.hedger
	h.mutex.Lock()
	shared := h.probes[node]
	if shared == nil && !time.Now().Before(h.pausedUntil) {
		shared = &probe{done: make(chan struct{})}
		if h.probes == nil {
			h.probes = make(map[*renewingConnection]*probe)
		}
		h.probes[node] = shared
		go c.runProbe(node, shared)
	}
	h.mutex.Unlock()
	if shared == nil {
		return nil
	}

	select {
	case <-shared.done:
		return shared.substitute
	case <-ctx.Done():
		return nil
	}
}

func (c *Client) runProbe(node *renewingConnection, shared *probe) {
	shared.substitute = c.raceHealthChecks(node)
	if shared.substitute != nil {
		c.avoid(node, shared.substitute.connection)
	}

	c.hedger.mutex.Lock()
	delete(c.hedger.probes, node)
	c.hedger.mutex.Unlock()
	close(shared.done)
}

// raceHealthChecks returns the first other node that passes a health check, unless node responds before it.
func (c *Client) raceHealthChecks(node *renewingConnection) *stubs {
	ctx, cancel := context.WithTimeout(c.life, probeHeadStart+connectTimeout)
	defer cancel()

	responded := make(chan struct{})
	go func() {
		isServing(ctx, node)
		close(responded)
	}()
	select {
	case <-responded:
		return nil
	case <-time.After(probeHeadStart):
	}

	others := c.nodesExcept(node)
	passed := make(chan *stubs, len(others))
	for _, other := range others {
		go func() {
			if isServing(ctx, other.connection) {
				passed <- &other
			}
		}()
	}

	select {
	case <-responded:
		return nil
	case first := <-passed:
		return first
	}
}

// nodesExcept returns the endpoints and the ring's nodes, without node and without duplicates.
func (c *Client) nodesExcept(node *renewingConnection) []stubs {
	var nodes []stubs
	for _, endpoint := range c.endpoints {
		nodes = append(nodes, endpoint.service)
	}
	for _, member := range c.router.ringMembers() {
		if !member.shared {
			nodes = append(nodes, member.service)
		}
	}
	return slices.DeleteFunc(nodes, func(other stubs) bool { return other.connection == node })
}

// avoid directs later calls away from a silent node.
func (c *Client) avoid(silent, substitute *renewingConnection) {
	if current := c.endpoint(); current.service.connection == silent {
		next := slices.IndexFunc(c.endpoints, func(each endpoint) bool { return each.service.connection == substitute })
		if next < 0 {
			next = (int(current.endpoint) + 1) % len(c.endpoints)
		}
		c.preferred.CompareAndSwap(current.endpoint, uint32(next))
	}

	for _, member := range c.router.ringMembers() {
		if member.connection == silent {
			c.router.failed(member, &Error{Code: codes.Unavailable})
		}
	}
}

// isServing runs a health check against a node.
func isServing(ctx context.Context, node *renewingConnection) bool {
	health, err := healthpb.NewHealthClient(node).Check(ctx, &healthpb.HealthCheckRequest{})
	return err == nil && health.GetStatus() == healthpb.HealthCheckResponse_SERVING
}
