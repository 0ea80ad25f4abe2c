package robustness

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// firstRevision is the revision of the first write.
const firstRevision = 2

// A recorder collects the events of every revision with one watch, which the client resumes after faults.
type recorder struct {
	mutex sync.Mutex
	// history[i] holds the events of revision firstRevision + i.
	history [][]*clientv3.Event
	err     error
}

func startRecorder(ctx context.Context, client *clientv3.Client) *recorder {
	r := &recorder{}
	go func() {
		for response := range client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithPrevKV()) {
			r.record(response)
		}
	}()
	return r
}

func (r *recorder) record(response clientv3.WatchResponse) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.err == nil {
		r.err = response.Err()
	}

	for _, event := range response.Events {
		index := int(event.Kv.ModRevision - firstRevision)
		if index == len(r.history) {
			r.history = append(r.history, nil)
		}
		if index < 0 || index != len(r.history)-1 {
			r.err = fmt.Errorf("revision %d followed revision %d", event.Kv.ModRevision, len(r.history)+firstRevision-1)
			return
		}
		r.history[index] = append(r.history[index], event)
	}
}

// revision returns the last recorded revision.
func (r *recorder) revision() int64 {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return int64(len(r.history) + firstRevision - 1)
}

// waitFor returns the history once it includes a revision.
func (r *recorder) waitFor(ctx context.Context, t *testing.T, revision int64) [][]*clientv3.Event {
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		r.mutex.Lock()
		history := slices.Clone(r.history)
		err := r.err
		r.mutex.Unlock()

		if err != nil {
			t.Fatalf("the watch of all keys failed: %v", err)
		}
		if int64(len(history)+firstRevision) > revision {
			return history
		}
	}
	t.Fatalf("the watch of all keys reached revision %d, but not %d", r.revision(), revision)
	return nil
}

// persistedRequests returns the requests that took effect, in order. etcd's own tests read them from the write-ahead log.
//
// Responses determine the order: an acknowledged write belongs to the revision in its header. The recorded events only
// identify the writes whose responses were lost. The model computes the expected events from the requests, so a
// watch is not validated against itself, and a wrongly identified write contradicts the reads that follow it.
func persistedRequests(reports []report.ClientReport, history [][]*clientv3.Event) ([]model.EtcdRequest, error) {
	requests, err := indexRequests(reports)
	if err != nil {
		return nil, err
	}

	// Grants create no revision, so it is enough that they precede all writes.
	persisted := requests.grants
	for i, events := range history {
		revision := int64(i + firstRevision)
		request, found := requests.acknowledged[revision]
		if !found {
			request, found = requests.identify(revision, history[i:])
		}
		if !found {
			return nil, fmt.Errorf("no request explains revision %d: %v", revision, events)
		}
		persisted = append(persisted, request)
	}

	// The validation discards a failed compaction that is not listed. At the end of the list, it may take effect at any time.
	return append(persisted, requests.failedCompactions...), nil
}

type requestIndex struct {
	acknowledged      map[int64]model.EtcdRequest
	failedPuts        map[model.PutOptions]model.EtcdRequest
	failedDeletes     map[string]bool
	failedRevokes     map[int64]bool
	revokedAt         map[int64]int64
	grants            []model.EtcdRequest
	failedCompactions []model.EtcdRequest
}

func indexRequests(reports []report.ClientReport) (*requestIndex, error) {
	index := &requestIndex{
		acknowledged:  map[int64]model.EtcdRequest{},
		failedPuts:    map[model.PutOptions]model.EtcdRequest{},
		failedDeletes: map[string]bool{},
		failedRevokes: map[int64]bool{},
		revokedAt:     map[int64]int64{},
	}
	for _, client := range reports {
		for _, operation := range client.KeyValue {
			request := operation.Input.(model.EtcdRequest)
			response := operation.Output.(model.MaybeEtcdResponse)
			switch {
			case response.Error != "":
				index.addFailed(request)
			case request.Type == model.LeaseGrant:
				index.grants = append(index.grants, request)
			case request.Type == model.LeaseRevoke:
				index.revokedAt[request.LeaseRevoke.LeaseID] = response.Revision
			case request.Type == model.Txn && changedKeys(request.Txn, response.Txn):
				if _, taken := index.acknowledged[response.Revision]; taken {
					return nil, fmt.Errorf("two writes were acknowledged with revision %d", response.Revision)
				}
				index.acknowledged[response.Revision] = request
			}
		}
	}
	return index, nil
}

func (index *requestIndex) addFailed(request model.EtcdRequest) {
	switch request.Type {
	case model.Compact:
		index.failedCompactions = append(index.failedCompactions, request)
	case model.LeaseRevoke:
		index.failedRevokes[request.LeaseRevoke.LeaseID] = true
	case model.Txn:
		for _, operation := range request.Txn.AllOperations() {
			switch operation.Type {
			case model.PutOperation:
				index.failedPuts[model.PutOptions{Key: operation.Put.Key, Value: operation.Put.Value}] = request
			case model.DeleteOperation:
				index.failedDeletes[operation.Delete.Key] = true
			}
		}
	}
}

func changedKeys(request *model.TxnRequest, response *model.TxnResponse) bool {
	branch := request.OperationsOnSuccess
	if response.Failure {
		branch = request.OperationsOnFailure
	}
	for i, operation := range branch {
		if operation.Type == model.PutOperation || response.Results[i].Deleted > 0 {
			return true
		}
	}
	return false
}

// identify returns the revocation or the failed request that wrote a revision, given the history from that revision on.
func (index *requestIndex) identify(revision int64, history [][]*clientv3.Event) (model.EtcdRequest, bool) {
	// Every put has a unique value.
	events := history[0]
	for _, event := range events {
		if event.Type == clientv3.EventTypePut {
			put := model.PutOptions{Key: string(event.Kv.Key), Value: model.ToValueOrHash(string(event.Kv.Value))}
			request, found := index.failedPuts[put]
			return request, found
		}
	}

	lease := events[0].PrevKv.GetLease()
	revokedAt, acknowledged := index.revokedAt[lease]
	if revokedAt == revision || (!acknowledged && index.failedRevokes[lease] && !mentionsLease(history[1:], lease)) {
		return model.EtcdRequest{Type: model.LeaseRevoke, LeaseRevoke: &model.LeaseRevokeRequest{LeaseID: lease}}, true
	}

	key := string(events[0].Kv.Key)
	operation := model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: key}}
	txn := &model.TxnRequest{OperationsOnSuccess: []model.EtcdOperation{operation}}
	return model.EtcdRequest{Type: model.Txn, Txn: txn}, len(events) == 1 && index.failedDeletes[key]
}

func mentionsLease(history [][]*clientv3.Event, lease int64) bool {
	return slices.ContainsFunc(slices.Concat(history...), func(event *clientv3.Event) bool {
		return event.Kv.Lease == lease || event.PrevKv.GetLease() == lease
	})
}
