// Package kubernetes provides the server for Kubernetes' storage tests. tests/etcd/suites redirects
// testserver.RunEtcd to this package in a temporary copy of k8s.io/apiserver.
package kubernetes

import (
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

// RunEtcd starts a node and returns its client. The tests change only the progress interval in config, which may be nil.
func RunEtcd(t testing.TB, config *embed.Config) *kubernetes.Client {
	t.Helper()
	var options cluster.Options
	if config != nil {
		options.ProgressInterval = config.WatchProgressNotifyInterval
	}
	node := cluster.Start(t, cluster.Subject(), options)[0]

	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{"http://" + node.Address},
		DialTimeout: 10 * time.Second,
		Logger:      zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })

	// The tests count their reads through these wrappers.
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes = lists
	client.KV = storagetesting.NewKVRecorder(client.KV, lists)
	return client
}
