package differential

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

// TestRandomRequests runs rounds with consecutive seeds. SEED=N replays the round that is named seed=N first.
func TestRandomRequests(t *testing.T) {
	first := rand.Uint64N(1_000_000_000)
	if text := os.Getenv("SEED"); text != "" {
		var err error
		if first, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("SEED must be a number: %v", err)
		}
	}

	rounds := uint64(12)
	if testing.Short() {
		rounds = 1
	}
	for seed := first; seed < first+rounds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			overBothTransports(t, cluster.Options{}, func(s *session) { runRound(s, newGenerator(seed)) })
		})
	}
}

func runRound(s *session, g *generator) {
	for range 12 {
		for range 60 {
			randomStep(s, g)
		}
		randomWatches(s, g)

		if g.percent(60) {
			request := &pb.CompactionRequest{Revision: g.revision(), Physical: g.percent(50)}
			if !s.recreatesKey(request.Revision) {
				s.compact(request)
			}
		}
		s.requireSameState()
	}
	s.t.Logf("%d comparisons up to revision %d", s.comparisons, s.revision())
}

// recreatesKey reports whether an uncompacted revision deleted a key and then put it again. If etcd is compacted at such a
// revision, it keeps the tombstone instead of the new value, and exits at the next read of the key.
func (s *session) recreatesKey(revision int64) bool {
	if revision <= max(s.compacted, 1) || revision > s.revision() {
		return false
	}

	created := s.get(&pb.RangeRequest{Key: everything, RangeEnd: everything, Revision: revision, MinCreateRevision: revision})
	for _, kv := range created.GetKvs() {
		if s.get(&pb.RangeRequest{Key: kv.Key, Revision: revision - 1}).GetCount() > 0 {
			return true
		}
	}
	return false
}

func (g *generator) observe(s *session) {
	g.current = s.revision()
	g.compacted = s.compacted
}

// randomStep never compacts, because whether a compaction cancels a running watch depends on timing.
func randomStep(s *session, g *generator) {
	g.observe(s)
	before := s.differences
	switch roll := g.IntN(100); {
	case roll < 22:
		s.get(g.rangeRequest())
	case roll < 28:
		// With a sort target but no order, etcd resumes a stream after the wrong key, and counts some keys twice.
		request := g.rangeRequest()
		if request.SortOrder == pb.RangeRequest_NONE {
			request.SortTarget = pb.RangeRequest_KEY
		}
		s.getStream(request)
	case roll < 50:
		s.put(g.putRequest())
	case roll < 55:
		s.delete(g.deleteRequest())
	case roll < 83:
		s.txn(g.txnRequest())
	case roll < 91:
		s.grant(g.lease(), pick[int64](g, 600, 3600, 86_400))
	case roll < 94:
		s.revoke(g.lease())
	case roll < 98:
		s.timeToLive(g.lease(), g.percent(70))
	default:
		s.keepAlive(g.lease())
	}

	if s.differences > before {
		s.requireSameState()
	}
}

// randomWatches creates watches, writes, and compares the events.
func randomWatches(s *session, g *generator) {
	g.observe(s)
	requests := make([]*pb.WatchCreateRequest, 1+g.IntN(6))
	for i := range requests {
		requests[i] = g.watchRequest()
	}

	// One stream carries all watches, except that the gateway takes one request for each stream. A compacted watch gets
	// its own stream too, because etcd keeps its id in use and withholds progress responses until the client cancels it.
	var streams []*watchStream
	var shared *watchStream
	for _, request := range requests {
		stream := shared
		isolated := s.overGateway || s.isCompacted(request.StartRevision)
		if stream == nil || isolated {
			stream = s.openWatchStream()
			defer stream.close()
			streams = append(streams, stream)
		}
		if !isolated {
			shared = stream
		}
		stream.create(request)
	}

	for range g.IntN(25) {
		randomStep(s, g)
	}

	// The last writes produce an event for every watch, whatever its filter and start revision.
	for range 3 {
		s.put(&pb.PutRequest{Key: g.keys[0], Value: g.value()})
	}
	for _, stream := range streams {
		for _, watch := range stream.watches {
			key := watch.request.Key
			if len(key) == 0 {
				key = everything
			}
			watch.last = s.put(&pb.PutRequest{Key: key}).Header.Revision
			deleted := s.delete(&pb.DeleteRangeRequest{Key: key}).Header.Revision
			if slices.Contains(watch.request.Filters, pb.WatchCreateRequest_NOPUT) {
				watch.last = deleted
			}
		}
	}

	s.requireSameState()
	for _, stream := range streams {
		stream.finish()
	}
}
