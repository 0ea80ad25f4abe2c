package differential

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

// The hashes themselves differ between the systems, so this compares the revisions and the errors.
func TestHashRevisions(t *testing.T) {
	overBothTransports(t, cluster.Options{}, func(s *session) {
		hash := func(revisions ...int64) {
			for _, revision := range revisions {
				request := &pb.HashKVRequest{Revision: revision}
				outcomes := send[pb.HashKVResponse](s, pb.Maintenance_HashKV_FullMethodName, request)
				for _, outcome := range outcomes {
					outcome.response.(*pb.HashKVResponse).Hash = 0
				}
				s.compare("HashKV", request, outcomes)
			}
		}

		hash(0, 1, 2)
		for range 4 {
			s.put(&pb.PutRequest{Key: []byte("key")})
		}
		hash(0, 1, 3, 6)
		s.compact(&pb.CompactionRequest{Revision: 3, Physical: true})
		hash(0, 2, 4, 5, 6)
	})
}

func TestFiveMembersTolerateTwoFailures(t *testing.T) {
	for i, system := range []cluster.System{cluster.Etcd, cluster.Subject()} {
		t.Run(serverNames[i], func(t *testing.T) {
			if i == 0 && testing.Short() {
				t.Skip("the run against etcd only checks the test's expectations")
			}

			members := startMembers(t, system, cluster.Options{Size: 5})
			members[0].write()
			if learners := members[0].learners(); len(learners) > 0 {
				t.Errorf("%x are learners", learners)
			}
			awaitEqualHashes(t, members)

			// The second transfer changes the leader, whichever member was elected first.
			moveLeadership(t, members, members[1])
			moveLeadership(t, members, members[0])
			members[1].expectRejectedMove(members[2].id, rpctypes.ErrGRPCNotLeader)
			members[0].expectRejectedMove(1, rpctypes.ErrGRPCBadLeaderTransferee)
			members[0].awaitMetric("etcd_server_is_leader", 1)

			members[0].Kill()
			members[1].Kill()
			survivor := members[2]
			survivor.write()
			survivor.learners()
			awaitEqualHashes(t, members[2:])

			for series, least := range map[string]float64{
				"etcd_server_has_leader":                     1,
				"etcd_server_leader_changes_seen_total":      2,
				"etcd_server_proposals_failed_total":         0,
				"etcd_server_quota_backend_bytes":            1 << 20,
				"etcd_mvcc_db_total_size_in_bytes":           1,
				"etcd_disk_wal_fsync_duration_seconds_count": 1,
				`grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}`: 1,
				fmt.Sprintf(`etcd_server_id{server_id="%x"}`, survivor.id):                                                     1,
			} {
				survivor.awaitMetric(series, least)
			}
			agreedLeader(t, members[2:]).awaitMetric(fmt.Sprintf(`etcd_network_peer_sent_failures_total{To="%x"}`, members[0].id), 1)

			expectLeaderLoss(t, members[2:])
		})
	}
}

// expectLeaderLoss kills one follower of a bare quorum. The other follower must report the loss, although it reaches the leader.
func expectLeaderLoss(t *testing.T, quorum []*member) {
	leader := agreedLeader(t, quorum)
	followers := slices.DeleteFunc(slices.Clone(quorum), func(m *member) bool { return m == leader })

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := pb.NewWatchClient(followers[0].channel).Watch(metadata.AppendToOutgoingContext(ctx, "hasleader", "true"))
	if err != nil {
		t.Fatal(err)
	}

	followers[1].Kill()
	if _, err := stream.Recv(); rpctypes.Error(err) != rpctypes.ErrNoLeader {
		t.Errorf("a watch that requires a leader ended with %v", err)
	}
	if id := followers[0].status().Leader; id != 0 {
		t.Errorf("%x is reported as the leader without a quorum", id)
	}
}

func TestMemberWithoutReplicaIsALearner(t *testing.T) {
	members := startMembers(t, cluster.Kvstore, cluster.Options{Size: 4, Settings: []string{"kvstore.hash-ring.replication-factor=3"}})
	learners := members[0].learners()
	if len(learners) != 1 {
		t.Fatalf("expected one learner, found %x", learners)
	}
	learner := members[slices.IndexFunc(members, func(m *member) bool { return m.id == learners[0] })]
	learner.write()
	if !learner.status().IsLearner {
		t.Error("Status contradicts MemberList")
	}
	if _, err := learner.HashKV(t.Context(), &pb.HashKVRequest{}); !errors.Is(err, rpctypes.ErrGRPCNotSupportedForLearner) {
		t.Errorf("HashKV without a replica: %v", err)
	}

	leader := agreedLeader(t, members)
	learner.awaitMetric(fmt.Sprintf(`etcd_network_peer_round_trip_time_seconds_count{To="%x"}`, leader.id), 1)
	leader.Kill()
	agreedLeader(t, slices.DeleteFunc(members, func(m *member) bool { return m == leader })).
		expectRejectedMove(learner.id, rpctypes.ErrGRPCBadLeaderTransferee)
}

// A member is a node with a connection to it.
type member struct {
	*cluster.Node
	pb.MaintenanceClient
	t       *testing.T
	channel connection
	id      uint64
}

func startMembers(t *testing.T, system cluster.System, options cluster.Options) (members []*member) {
	for _, node := range cluster.Start(t, system, options) {
		channel, err := grpc.NewClient(node.Address, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { channel.Close() })

		m := &member{Node: node, MaintenanceClient: pb.NewMaintenanceClient(channel), t: t, channel: channel}
		m.id = m.status().Header.MemberId
		members = append(members, m)
	}
	return members
}

// retryUntilSuccess gives each attempt little time, because etcd does not resend a request that it has forwarded to a dead leader.
func retryUntilSuccess(t *testing.T, attempt func(context.Context) error) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		err := attempt(ctx)
		cancel()

		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

func (m *member) status() (status *pb.StatusResponse) {
	retryUntilSuccess(m.t, func(ctx context.Context) (err error) {
		status, err = m.Status(ctx, &pb.StatusRequest{})
		return err
	})
	if status.DbSize <= 0 {
		m.t.Errorf("%s has a dbSize of %d, by which etcdctl divides", m.Name, status.DbSize)
	}
	return status
}

func (m *member) write() {
	retryUntilSuccess(m.t, func(ctx context.Context) error {
		_, err := pb.NewKVClient(m.channel).Put(ctx, &pb.PutRequest{Key: []byte(m.Name)})
		return err
	})
}

// learners reads the member list from a quorum, which in kvstore is that of the meta group.
func (m *member) learners() (ids []uint64) {
	retryUntilSuccess(m.t, func(ctx context.Context) error {
		list, err := pb.NewClusterClient(m.channel).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		for _, listed := range list.GetMembers() {
			if listed.IsLearner {
				ids = append(ids, listed.ID)
			}
		}
		return err
	})
	return ids
}

func (m *member) expectRejectedMove(target uint64, want error) {
	m.t.Helper()
	if _, err := m.MoveLeader(m.t.Context(), &pb.MoveLeaderRequest{TargetID: target}); !errors.Is(err, want) {
		m.t.Errorf("MoveLeader returned %v instead of %v", err, want)
	}
}

func (m *member) awaitMetric(series string, least float64) {
	retryUntilSuccess(m.t, func(context.Context) error {
		response, err := http.Get("http://" + m.Address + "/metrics")
		if err != nil {
			return err
		}
		defer response.Body.Close()
		page, err := io.ReadAll(response.Body)
		if err != nil {
			return err
		}

		_, rest, _ := strings.Cut(string(page), "\n"+series+" ")
		text, _, _ := strings.Cut(rest, "\n")
		if value, err := strconv.ParseFloat(text, 64); err != nil || value < least {
			return fmt.Errorf("%s is %q on %s, expected at least %v", series, text, m.Name, least)
		}
		return nil
	})
}

// agreedLeader waits until all members name the same one of them as their leader.
func agreedLeader(t *testing.T, members []*member) (leader *member) {
	retryUntilSuccess(t, func(context.Context) error {
		id := members[0].status().Leader
		index := slices.IndexFunc(members, func(m *member) bool { return m.id == id })
		if index < 0 || slices.ContainsFunc(members, func(m *member) bool { return m.status().Leader != id }) {
			return errors.New("the members do not agree on a live leader")
		}
		leader = members[index]
		return nil
	})
	return leader
}

func moveLeadership(t *testing.T, members []*member, target *member) {
	retryUntilSuccess(t, func(ctx context.Context) error {
		_, err := agreedLeader(t, members).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: target.id})
		return err
	})
	if leader := agreedLeader(t, members); leader != target {
		t.Fatalf("%s leads instead of %s", leader.Name, target.Name)
	}
}

func awaitEqualHashes(t *testing.T, members []*member) {
	retryUntilSuccess(t, func(ctx context.Context) error {
		hashes := map[uint32]string{}
		for _, m := range members {
			response, err := m.HashKV(ctx, &pb.HashKVRequest{})
			if err != nil {
				return err
			}
			hashes[response.Hash] = m.Name
		}
		if len(hashes) > 1 {
			return fmt.Errorf("the hashes differ: %v", hashes)
		}
		return nil
	})
}
