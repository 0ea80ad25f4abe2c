package kvstore_test

import (
	"log"
	"sync"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
	"github.com/kvstore/kvstore/clients/go/kvstoretest"
)

// The shared server starts on first use, because the unit tests and a run against an external cluster need none.
var (
	shared      *kvstoretest.Server
	startShared = sync.OnceValue(func() (err error) {
		shared, err = kvstoretest.Start()
		return err
	})
)

func TestMain(m *testing.M) {
	kvstore.StartTestNode = func(t *testing.T, setting string, value any) kvstore.Config {
		return kvstoretest.New(t, kvstoretest.WithSetting(setting, value)).Config()
	}

	m.Run()

	if shared != nil {
		if err := shared.Close(); err != nil {
			log.Fatal(err)
		}
	}
}

func sharedServer(t *testing.T) *kvstoretest.Server {
	t.Helper()
	if testing.Short() {
		t.Skip("needs a server: run without -short")
	}

	if err := startShared(); err != nil {
		t.Fatal(err)
	}
	return shared
}

// serve returns a new client of the shared server.
func serve(t *testing.T) *kvstore.Client {
	t.Helper()
	return newClient(t, sharedServer(t).Config())
}

func newClient(t *testing.T, config kvstore.Config) *kvstore.Client {
	t.Helper()
	config.Timeout = 30 * time.Second
	client := succeeds(kvstore.New(config))(t)
	t.Cleanup(func() { _ = client.Close() })
	return client
}
