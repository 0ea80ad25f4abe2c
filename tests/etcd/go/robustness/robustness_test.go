// Package robustness runs etcd's robustness traffic against three nodes while they are killed and paused. etcd's model
// then validates linearizability, historical reads and the watch guarantees.
package robustness

import (
	"context"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sync/errgroup"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

const (
	// A fault lasts longer than an election timeout.
	faultDuration = 3 * time.Second
	// The traffic must write this many revisions before and after each fault.
	revisionsPerPhase = 100
	scenarioTimeout   = 3 * time.Minute
	validationTimeout = 5 * time.Minute
)

// A fault disrupts some nodes and restores them. The first node is the leader.
type fault func(nodes []*cluster.Node)

var faults = []struct {
	name   string
	inject fault
}{
	{"kill leader", func(nodes []*cluster.Node) { kill(nodes[:1]) }},
	{"pause leader", func(nodes []*cluster.Node) { pause(nodes[:1]) }},
	{"kill follower", func(nodes []*cluster.Node) { kill(nodes[1:2]) }},
	{"pause followers", func(nodes []*cluster.Node) { pause(nodes[1:]) }},
	{"kill all", kill},
}

var workloads = []struct {
	name    string
	traffic traffic.Traffic
}{
	{"leases", traffic.EtcdPutDeleteLease},
	{"kubernetes", traffic.Kubernetes},
}

func kill(nodes []*cluster.Node) {
	for _, node := range nodes {
		node.Kill()
	}
	time.Sleep(faultDuration)
	for _, node := range nodes {
		node.Start()
	}
}

func pause(nodes []*cluster.Node) {
	for _, node := range nodes {
		node.Signal(syscall.SIGSTOP)
	}
	time.Sleep(faultDuration)
	for _, node := range nodes {
		node.Signal(syscall.SIGCONT)
	}
}

func TestRobustness(t *testing.T) {
	// With the default of 200 ms, a busy machine produces so many unknown outcomes that the search does not finish.
	traffic.RequestTimeout = time.Second

	selected := faults
	if testing.Short() {
		selected = faults[:1]
	}
	for _, fault := range selected {
		for _, workload := range workloads {
			t.Run(fault.name+"/"+workload.name, func(t *testing.T) {
				reports, history := runScenario(t, workload.traffic, fault.inject)
				check(t, workload.traffic, reports, history)
			})
		}
	}
}

// member lets etcd's traffic generator, which only asks for endpoints, use a node.
type member struct {
	e2e.EtcdProcess
	endpoint string
}

func (m member) EndpointsGRPC() []string { return []string{m.endpoint} }

// runScenario returns what all clients observed, and the events of every revision.
func runScenario(t *testing.T, workload traffic.Traffic, inject fault) ([]report.ClientReport, [][]*clientv3.Event) {
	nodes := cluster.Start(t, cluster.Subject(), cluster.Options{Size: 3, ProgressInterval: 100 * time.Millisecond})
	members := &e2e.EtcdProcessCluster{}
	for _, node := range nodes {
		members.Procs = append(members.Procs, member{endpoint: node.Address})
	}
	endpoints := members.EndpointsGRPC()

	admin, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()

	ids := identity.NewIDProvider()
	start := time.Now()
	writers := client.NewSet(ids, start)
	watchers := client.NewSet(ids, start)
	compactors := client.NewSet(ids, start)

	// After a failure, the goroutines must end before the test does.
	var group errgroup.Group
	defer group.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), scenarioTimeout)
	defer cancel()
	compacting, stopCompacting := context.WithCancel(ctx)
	defer stopCompacting()

	recorder := startRecorder(ctx, admin)
	injected := make(chan report.FailpointInjection, 1)
	lastRevision := make(chan int64, 1)
	group.Go(func() error {
		defer close(lastRevision)
		load := traffic.KeyValueMedium
		load.MinimalQPS = 0 // revisionsPerPhase replaces this check, which depends on the machine's speed.
		load.BurstableQPS = 100
		profile := traffic.Profile{KeyValue: &load, Watch: &traffic.WatchDefault}
		reports := traffic.SimulateTraffic(ctx, t, zap.NewNop(), members, profile, workload, injected, writers)
		lastRevision <- report.OperationsMaxRevision(reports)
		return nil
	})
	group.Go(func() error {
		return client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: zap.NewNop(), Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: watchers,
		})
	})
	group.Go(func() error { return compact(compacting, compactors, endpoints, recorder) })

	recorder.waitFor(ctx, t, revisionsPerPhase)
	injection := report.FailpointInjection{Start: time.Since(start)}
	inject(leaderFirst(ctx, t, admin, nodes))
	for _, node := range nodes {
		node.WaitHealthy()
	}
	injection.End = time.Since(start)

	recorder.waitFor(ctx, t, currentRevision(ctx, t, admin)+revisionsPerPhase)
	stopCompacting()
	injected <- injection
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}

	history := recorder.waitFor(ctx, t, currentRevision(ctx, t, admin))
	return slices.Concat(writers.Reports(), watchers.Reports(), compactors.Reports()), history
}

// compact replaces the traffic's own compactions, which could discard revisions before the recorder has them.
func compact(ctx context.Context, clients *client.ClientSet, endpoints []string, recorder *recorder) error {
	compactor, err := clients.NewClient(endpoints)
	if err != nil {
		return err
	}

	var last int64
	for ctx.Err() == nil {
		if revision := recorder.revision() - rand.Int64N(20); revision > max(last, 1) {
			request, cancel := context.WithTimeout(ctx, traffic.RequestTimeout)
			_, _ = compactor.Compact(request, revision) // The client records the outcome for the model.
			cancel()
			last = revision
		}
		time.Sleep(500 * time.Millisecond)
	}
	return nil
}

func currentRevision(ctx context.Context, t *testing.T, admin *clientv3.Client) int64 {
	for {
		response, err := admin.Get(ctx, "revision")
		if err == nil {
			return response.Header.Revision
		}
		if ctx.Err() != nil {
			t.Fatalf("reads did not recover: %v", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func leaderFirst(ctx context.Context, t *testing.T, admin *clientv3.Client, nodes []*cluster.Node) []*cluster.Node {
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		for i, node := range nodes {
			status, err := admin.Status(ctx, node.Address)
			if err == nil && status.Leader == status.Header.MemberId {
				return slices.Concat(nodes[i:], nodes[:i])
			}
		}
	}
	t.Fatal("no node reports itself as the leader")
	return nil
}

func check(t *testing.T, workload traffic.Traffic, reports []report.ClientReport, history [][]*clientv3.Event) {
	persisted, err := persistedRequests(reports, history)
	if err != nil {
		t.Fatal(err)
	}

	config := validate.Config{ExpectRevisionUnique: workload.ExpectUniqueRevision()}
	logger := zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel))
	start := time.Now()
	result := validate.ValidateAndReturnVisualize(logger, config, reports, persisted, validationTimeout)
	if err := result.Error(); err != nil {
		saveEvidence(t, reports, result)
		t.Fatal(err)
	}
	if result.Watch.Status != validate.Success || result.Serializable.Status != validate.Success {
		t.Fatalf("a validation was skipped: watches %q, historical reads %q", result.Watch, result.Serializable)
	}

	var requests, failures, events int
	for _, client := range reports {
		for _, operation := range client.KeyValue {
			requests++
			if operation.Output.(model.MaybeEtcdResponse).Error != "" {
				failures++
			}
		}
		for _, watch := range client.Watch {
			for _, response := range watch.Responses {
				events += len(response.Events)
			}
		}
	}
	t.Logf("validated %d revisions, %d requests (%d failed) and %d events in %v",
		len(history), requests, failures, events, time.Since(start).Round(time.Millisecond))

	// A validation that accepts a watch with a gap would prove nothing. To avoid a second linearization, only
	// the first client keeps its request, which shows that the store was empty.
	dropWatchResponse(t, reports)
	for i := 1; i < len(reports); i++ {
		reports[i].KeyValue = nil
	}
	result = validate.ValidateAndReturnVisualize(zap.NewNop(), config, reports, persisted, validationTimeout)
	if result.Watch.Status != validate.Failure {
		t.Errorf("the validation of a watch with a gap returned %q", result.Watch)
	}
}

// dropWatchResponse removes the events of one response that later events follow.
func dropWatchResponse(t *testing.T, reports []report.ClientReport) {
	for _, client := range reports {
		for _, watch := range client.Watch {
			for i := 1; i < len(watch.Responses) && watch.Request.Revision > 0; i++ {
				if len(watch.Responses[i-1].Events) > 0 && len(watch.Responses[i].Events) > 0 {
					watch.Responses[i-1].Events = nil
					return
				}
			}
		}
	}
	t.Fatal("no watch received two consecutive responses with events")
}
