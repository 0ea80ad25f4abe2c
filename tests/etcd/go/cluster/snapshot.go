package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// RunTool runs etcdctl or etcdutl from the directory of the etcd binary, and returns its standard output.
func RunTool(t testing.TB, name string, arguments ...string) []byte {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()

	var log strings.Builder
	command := exec.CommandContext(ctx, filepath.Join(filepath.Dir(os.Getenv(string(Etcd))), name), arguments...)
	command.Env = []string{}
	command.Stderr = &log
	output, err := command.Output()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", name, arguments, err, log.String())
	}
	return output
}

// SaveSnapshot runs `etcdctl snapshot save`, and returns the file's path.
func SaveSnapshot(t testing.TB, address string, options ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "snapshot.db")
	RunTool(t, "etcdctl", append(options, "--endpoints="+address, "--dial-timeout=20s", "snapshot", "save", path)...)
	return path
}

// Restore returns a healthy etcd that was restored from a snapshot.
func Restore(t testing.TB, snapshot string, options Options) *Node {
	t.Helper()
	node := &Node{Name: "default", t: t, directory: t.TempDir(), port: freePort(t), peerPort: freePort(t)}
	node.Address = fmt.Sprint("127.0.0.1:", node.port)
	RunTool(t, "etcdutl", "snapshot", "restore", snapshot, "--data-dir="+filepath.Join(node.directory, "data"))

	node.command = append([]string{os.Getenv(string(Etcd))}, node.etcdArguments([]*Node{node}, options)...)
	if options.Security != "" {
		node.secure(Etcd, options.Security)
	}
	node.command = append(node.command, options.Flags...)
	node.Start()
	t.Cleanup(node.finish)
	node.WaitHealthy()
	return node
}
