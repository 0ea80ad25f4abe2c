// Package kvstoretest starts real kvstore nodes for tests:
//
//	func TestSignUp(t *testing.T) {
//		t.Parallel()
//		client := kvstoretest.New(t).Client()
//		...
//	}
//
// Each node has free ports and temporary data, and stops even if the test's process is killed. The binary is the one
// that the environment variable KVSTORE names, or else kvstore on PATH.
package kvstoretest

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// Option configures a [Server].
type Option func(*options)

type options struct {
	binary    string
	arguments []string
}

// WithBinary sets the kvstore binary.
func WithBinary(path string) Option {
	return func(o *options) { o.binary = path }
}

// WithSetting adds a server setting, like --set key=value.
func WithSetting(key string, value any) Option {
	return func(o *options) { o.arguments = append(o.arguments, "--set", fmt.Sprintf("%s=%v", key, value)) }
}

// Server is a running node. It is safe for concurrent use.
type Server struct {
	// Endpoint is the gRPC URL.
	Endpoint string
	// HTTPURL is the URL of the REST API.
	HTTPURL string
	// LogPath is the node's log file, which is deleted when the node stops.
	LogPath string

	client *kvstore.Client
	stop   func() error
}

// New starts a node, and stops it when the test and its subtests have finished. The test fails if the node does not
// start, or crashes.
func New(t testing.TB, options ...Option) *Server {
	t.Helper()
	server, err := Start(options...)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := server.Close(); err != nil {
			t.Error(err)
		}
	})
	return server
}

// Start starts a node that runs until [Server.Close], and waits up to 60 s until it is ready. Use it in TestMain to
// share one node between tests.
func Start(given ...Option) (*Server, error) {
	var o options
	for _, option := range given {
		option(&o)
	}

	node, ready, err := startProcess(cmp.Or(o.binary, os.Getenv("KVSTORE"), "kvstore"), o.arguments)
	if err != nil {
		return nil, err
	}

	server := &Server{Endpoint: ready.GRPC, HTTPURL: ready.HTTP, LogPath: ready.Log, stop: sync.OnceValue(node.stop)}
	if server.client, err = kvstore.New(server.Config()); err != nil {
		return nil, errors.Join(err, server.stop())
	}
	return server, nil
}

// Client returns a client, which is closed with the server.
func (s *Server) Client() *kvstore.Client { return s.client }

// Config returns the configuration of [Server.Client], for creating more clients. It overrides KVSTORE_ENDPOINTS and
// KVSTORE_SECURITY_DIR, so that a test never uses another cluster or its credentials.
func (s *Server) Config() kvstore.Config {
	// An empty Security would fall back to the environment. The log's directory contains no credentials.
	return kvstore.Config{Endpoints: []string{s.Endpoint}, Security: filepath.Dir(s.LogPath)}
}

// Close stops the node and deletes its data. It returns an error if the node has crashed or does not stop, and may be
// called more than once.
func (s *Server) Close() error {
	_ = s.client.Close() // It fails only if the client is already closed.
	return s.stop()
}
