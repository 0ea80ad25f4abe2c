// Package cluster runs kvstore nodes or etcd members as child processes of a test.
package cluster

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

const (
	startTimeout = 90 * time.Second
	logTailBytes = 4000
)

// A System is a server that implements the etcd API. Its value is the environment variable that names its binary.
type System string

const (
	Kvstore System = "KVSTORE"
	Etcd    System = "ETCD"
)

// Subject returns the system under test. That is kvstore, unless SUBJECT=etcd asks to check a suite against etcd itself.
func Subject() System {
	if os.Getenv("SUBJECT") == "etcd" {
		return Etcd
	}
	return Kvstore
}

// Options configure a cluster. The zero value is a single node with default settings.
type Options struct {
	Size             int
	ProgressInterval time.Duration
	// Settings are KEY=VALUE pairs that apply only to kvstore.
	Settings []string
	// Flags apply only to etcd, and override its other flags.
	Flags []string
	// Security is a security directory, with which both systems also serve TLS and verify client certificates.
	Security string
}

// A Node is a server process whose ports, data and log outlast a restart.
type Node struct {
	Name string
	// Address is the host and port of the etcd API.
	Address string
	// TLSAddress replaces Address for TLS, if the cluster has a security directory.
	TLSAddress string

	t         testing.TB
	directory string
	peerPort  int
	port      int
	command   []string
	process   *os.Process
	exited    chan struct{}
}

// Start returns the healthy nodes of a new cluster, which runs until the test ends.
func Start(t testing.TB, system System, options Options) []*Node {
	t.Helper()
	binary := os.Getenv(string(system))
	if binary == "" {
		t.Fatalf("%s does not name a binary. Run this test with tests/etcd/suites.", system)
	}

	nodes := make([]*Node, max(options.Size, 1))
	for i := range nodes {
		node := &Node{Name: fmt.Sprint("n", i), t: t, directory: t.TempDir(), port: freePort(t), peerPort: freePort(t)}
		node.Address = fmt.Sprint("127.0.0.1:", node.port)
		nodes[i] = node
	}

	for _, node := range nodes {
		arguments := node.kvstoreArguments
		if system == Etcd {
			arguments = node.etcdArguments
		}
		node.command = append([]string{binary}, arguments(nodes, options)...)
		if options.Security != "" {
			node.secure(system, options.Security)
		}
		if system == Etcd {
			node.command = append(node.command, options.Flags...)
		}
		node.Start()
		t.Cleanup(node.finish)
	}

	for _, node := range nodes {
		node.WaitHealthy()
	}
	return nodes
}

func (n *Node) kvstoreArguments(members []*Node, options Options) []string {
	arguments := []string{
		"serve", "--etcd", "--node-id=" + n.Name, "--data-dir=data",
		fmt.Sprint("--port=", freePort(n.t)),
		fmt.Sprint("--grpc-port=", n.peerPort),
		fmt.Sprint("--set=kvstore.etcd.port=", n.port),
	}
	for _, setting := range options.Settings {
		arguments = append(arguments, "--set="+setting)
	}
	if len(members) > 1 {
		arguments = append(arguments, "--members="+peerList(members, ""))
	}
	if interval := options.ProgressInterval; interval > 0 {
		arguments = append(arguments, fmt.Sprintf("--set=kvstore.etcd.progress-notify-interval=%dms", interval.Milliseconds()))
	}
	return arguments
}

func (n *Node) etcdArguments(members []*Node, options Options) []string {
	peerURL := fmt.Sprint("http://127.0.0.1:", n.peerPort)
	arguments := []string{
		"--name=" + n.Name, "--data-dir=data", "--log-level=error",
		"--listen-client-urls=http://" + n.Address, "--advertise-client-urls=http://" + n.Address,
		"--listen-peer-urls=" + peerURL, "--initial-advertise-peer-urls=" + peerURL,
		"--initial-cluster=" + peerList(members, "http://"),
	}
	if len(members) == 1 {
		// No test restarts a single member, so durability would only cost time.
		arguments = append(arguments, "--unsafe-no-fsync")
	}
	if interval := options.ProgressInterval; interval > 0 {
		arguments = append(arguments, fmt.Sprint("--watch-progress-notify-interval=", interval))
	}
	return arguments
}

func peerList(members []*Node, scheme string) string {
	var peers []string
	for _, member := range members {
		peers = append(peers, fmt.Sprintf("%s=%s127.0.0.1:%d", member.Name, scheme, member.peerPort))
	}
	return strings.Join(peers, ",")
}

// Start starts the process of a stopped node, without waiting until it is healthy.
func (n *Node) Start() {
	n.t.Helper()
	log, err := os.OpenFile(n.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		n.t.Fatal(err)
	}
	defer log.Close()

	// Both servers read settings from the environment, so they inherit none of it.
	command := exec.Command(n.command[0], n.command[1:]...)
	command.Env = []string{"PATH=" + os.Getenv("PATH")}
	command.Dir = n.directory
	command.Stdout = log
	command.Stderr = log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		n.t.Fatal(err)
	}

	exited := make(chan struct{})
	n.process = command.Process
	n.exited = exited
	go func() {
		_ = command.Wait() // The log explains an exit better than the status does.
		close(exited)
	}()
}

// WaitHealthy waits until /health succeeds, and fails the test if the process exits first.
func (n *Node) WaitHealthy() {
	n.t.Helper()
	client := http.Client{Timeout: 3 * time.Second}
	for deadline := time.Now().Add(startTimeout); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if n.hasExited() {
			n.t.Fatalf("%s exited before it became healthy", n.Name)
		}

		response, err := client.Get("http://" + n.Address + "/health")
		if err != nil {
			continue
		}
		response.Body.Close()
		if response.StatusCode == http.StatusOK {
			return
		}
	}
	n.t.Fatalf("%s did not become healthy within %v", n.Name, startTimeout)
}

// Kill sends SIGKILL and waits for the exit. It fails the test if the process has already crashed.
func (n *Node) Kill() {
	n.Signal(syscall.SIGKILL)
	<-n.exited
	n.process = nil
}

// Signal sends a signal to the running process.
func (n *Node) Signal(signal syscall.Signal) {
	if err := n.process.Signal(signal); err != nil {
		n.t.Errorf("%s exited unexpectedly: %v", n.Name, err)
	}
}

func (n *Node) hasExited() bool {
	select {
	case <-n.exited:
		return true
	default:
		return false
	}
}

func (n *Node) logPath() string {
	return filepath.Join(n.directory, "log")
}

func (n *Node) finish() {
	if n.process != nil {
		n.Kill()
	}

	if log, err := os.ReadFile(n.logPath()); err == nil && len(log) > 0 && n.t.Failed() {
		n.t.Logf("the log of %s %s ends with:\n%s", filepath.Base(n.command[0]), n.Name, log[max(len(log)-logTailBytes, 0):])
	}
}

var (
	firstPort  = rand.IntN(20_000)
	portsTried atomic.Int64
)

// freePort returns a port below the ephemeral range, so that no outgoing connection takes it while its node is stopped.
func freePort(t testing.TB) int {
	for range 1000 {
		port := 10_000 + (firstPort+int(portsTried.Add(1)))%20_000
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			listener.Close()
			return port
		}
	}
	t.Fatal("no free port")
	return 0
}
