// Command locks compares the cost of a contended lock with that of etcd's lock service.
package main

import (
	"context"
	"log"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"github.com/kvstore/kvstore/benches/clients/go/internal/measure"
	kvstore "github.com/kvstore/kvstore/clients/go"
)

const (
	name       = "bench/go/lock"
	contenders = 50
	holdTime   = time.Millisecond
	// kvstore's default for a lock.
	leaseSeconds = 10
	// How often all contenders start together in one round.
	races   = 4
	timeout = 2 * time.Minute
)

// contender acquires the lock, calls hold, and releases the lock.
type contender func(ctx context.Context, hold func())

// connector creates a client, and returns its contender and the function that closes it.
type connector func(addresses []string) (contender, func() error)

func connectKvstore(addresses []string) (contender, func() error) {
	client := measure.Must(kvstore.New(kvstore.Config{Endpoints: addresses}))
	return func(ctx context.Context, hold func()) {
		lock := measure.Must(client.Lock(ctx, name))
		measure.Check(lock.Hold(ctx, func(context.Context) error { hold(); return nil }))
	}, client.Close
}

func connectEtcd(addresses []string) (contender, func() error) {
	client := measure.Must(etcd.New(etcd.Config{Endpoints: addresses}))
	locks := v3lockpb.NewLockClient(client.ActiveConnection())
	return func(ctx context.Context, hold func()) {
		lease := measure.Must(client.Grant(ctx, leaseSeconds))
		lock := measure.Must(locks.Lock(ctx, &v3lockpb.LockRequest{Name: []byte(name), Lease: int64(lease.ID)}))
		hold()
		measure.Must(locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: lock.Key}))
		measure.Must(client.Revoke(ctx, lease.ID))
	}, client.Close
}

func main() {
	ours, baseline, rounds := measure.Arguments("KVSTORE_ADDRESSES ETCD_ADDRESSES ROUNDS")
	for _, setup := range []struct {
		label   string
		clients int
	}{{"one client", 1}, {"50 clients", contenders}} {
		runOurs, closeOurs := prepare(connectKvstore, ours, setup.clients)
		runBaseline, closeBaseline := prepare(connectEtcd, baseline, setup.clients)
		ourCost, baselineCost := measure.Compare(rounds, races*contenders, runOurs, runBaseline)
		closeOurs()
		closeBaseline()

		work := "lock, 50 contenders, " + setup.label
		measure.Report("etcd", work+": CPU", ourCost.CPU, baselineCost.CPU)
		measure.Report("etcd", work+": elapsed", ourCost.Elapsed, baselineCost.Elapsed)
	}
}

// prepare creates the clients, and returns the functions that run one round and that close the clients.
func prepare(connect connector, addresses string, count int) (run, closeAll func()) {
	clients, closers := make([]contender, count), make([]func() error, count)
	for i := range count {
		clients[i], closers[i] = connect(strings.Split(addresses, ","))
	}

	run = func() {
		for range races {
			race(clients)
		}
	}
	closeAll = func() {
		for _, closeClient := range closers {
			measure.Check(closeClient())
		}
	}
	return run, closeAll
}

// race starts all contenders together, and waits until each has held the lock once.
func race(clients []contender) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	var holders atomic.Int32
	hold := func() {
		if holders.Add(1) != 1 {
			log.Fatal("two contenders hold the lock")
		}
		time.Sleep(holdTime)
		holders.Add(-1)
	}

	var group sync.WaitGroup
	start := make(chan struct{})
	for i := range contenders {
		group.Go(func() {
			<-start
			clients[i%len(clients)](ctx, hold)
		})
	}
	close(start)
	group.Wait()
}
