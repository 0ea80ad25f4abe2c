package differential

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	election "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lock "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

// enqueue starts a call that writes its key and then blocks. The returned function waits for the outcomes and compares them.
func enqueue[T any, P responsePointer[T]](s *session, method string, request proto.Message) func() P {
	ctx, cancel := context.WithTimeout(s.t.Context(), requestTimeout)
	before := s.revision()

	var results [2]chan outcome
	for i, connection := range s.connections {
		results[i] = make(chan outcome, 1)
		go func() {
			response := P(new(T))
			results[i] <- outcome{response, connection.Invoke(ctx, method, request, response)}
		}()

		for written := false; !written; time.Sleep(5 * time.Millisecond) {
			response, err := pb.NewKVClient(connection).Range(ctx, &pb.RangeRequest{Key: everything})
			if err != nil {
				s.t.Fatalf("%s did not write a key for %s: %v", serverNames[i], describe(request), err)
			}
			written = response.Header.Revision > before
		}
	}

	s.requireSameState()
	for i, result := range results {
		if len(result) > 0 {
			s.t.Fatalf("%s did not block %s: %v", serverNames[i], describe(request), <-result)
		}
	}

	return func() P {
		defer cancel()
		outcomes := [2]outcome{<-results[0], <-results[1]}
		s.compare("blocked "+method, request, outcomes)
		return outcomes[0].response.(P)
	}
}

func TestLocks(t *testing.T) {
	overBothTransports(t, cluster.Options{}, func(s *session) {
		request := func(lease int64) *lock.LockRequest { return &lock.LockRequest{Name: []byte("lock\xff"), Lease: lease} }
		acquire := func(lease int64) *lock.LockResponse {
			return call[lock.LockResponse](s, lock.Lock_Lock_FullMethodName, request(lease))
		}
		release := func(key []byte) {
			call[lock.UnlockResponse](s, lock.Lock_Unlock_FullMethodName, &lock.UnlockRequest{Key: key})
		}
		for _, lease := range []int64{0xab, -0x1f, 3} {
			s.grant(lease, 600)
		}

		acquire(404)
		first := acquire(0xab)
		acquire(0xab)

		// The lock passes on after an Unlock, and after the end of its holder's lease.
		second := enqueue[lock.LockResponse](s, lock.Lock_Lock_FullMethodName, request(-0x1f))
		third := enqueue[lock.LockResponse](s, lock.Lock_Lock_FullMethodName, request(3))
		release(first.Key)
		second()
		s.revoke(-0x1f)
		holder := third()

		// A waiter whose lease has ended must not acquire the lock.
		expired := enqueue[lock.LockResponse](s, lock.Lock_Lock_FullMethodName, request(0xab))
		s.revoke(0xab)
		release(holder.Key)
		expired()

		release(holder.Key)
		release(nil)
		s.requireSameState()
	})
}

func TestElections(t *testing.T) {
	overBothTransports(t, cluster.Options{}, func(s *session) {
		name := []byte("election")
		candidate := func(lease int64, value string) *election.CampaignRequest {
			return &election.CampaignRequest{Name: name, Lease: lease, Value: []byte(value)}
		}
		campaign := func(lease int64, value string) *election.LeaderKey {
			return call[election.CampaignResponse](s, election.Election_Campaign_FullMethodName, candidate(lease, value)).GetLeader()
		}
		proclaim := func(key *election.LeaderKey, value string) {
			request := &election.ProclaimRequest{Leader: key, Value: []byte(value)}
			call[election.ProclaimResponse](s, election.Election_Proclaim_FullMethodName, request)
		}
		resign := func(key *election.LeaderKey) {
			call[election.ResignResponse](s, election.Election_Resign_FullMethodName, &election.ResignRequest{Leader: key})
		}
		leader := func() {
			call[election.LeaderResponse](s, election.Election_Leader_FullMethodName, &election.LeaderRequest{Name: name})
		}
		s.grant(1, 600)
		s.grant(2, 600)

		leader()
		campaign(404, "unknown lease")
		proclaim(nil, "no key")
		resign(nil)
		campaign(1, "first")
		first := campaign(1, "first again")
		leader()

		observed := observe(s, &election.LeaderRequest{Name: name})
		observed()
		proclaim(first, "proclaimed")
		observed()

		second := enqueue[election.CampaignResponse](s, election.Election_Campaign_FullMethodName, candidate(2, "second"))
		leader()
		resign(first)
		successor := second().Leader
		observed()

		proclaim(first, "deposed")
		resign(first)
		resign(successor)
		leader()
		s.requireSameState()
	})
}

// observe returns a function that compares the next responses of an Observe stream.
func observe(s *session, request *election.LeaderRequest) func() {
	ctx, cancel := context.WithTimeout(s.t.Context(), requestTimeout)
	s.t.Cleanup(cancel)

	var streams [2]election.Election_ObserveClient
	for i, connection := range s.connections {
		stream, err := election.NewElectionClient(connection).Observe(ctx, request)
		if err != nil {
			s.t.Fatalf("%s: %v", serverNames[i], err)
		}
		streams[i] = stream
	}

	return func() {
		var outcomes [2]outcome
		for i, stream := range streams {
			response, err := stream.Recv()
			outcomes[i] = outcome{response, err}
		}
		s.compare("Observe", request, outcomes)
	}
}
