package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// secure adds TLS to the node's command. Address keeps accepting plaintext.
func (n *Node) secure(system System, directory string) {
	if system == Kvstore {
		n.TLSAddress = n.Address
		n.command = append(n.command, "--set=kvstore.security.dir="+directory)
		return
	}

	n.TLSAddress = fmt.Sprint("127.0.0.1:", freePort(n.t))
	n.command = append(n.command, "--listen-client-urls=http://"+n.Address+",https://"+n.TLSAddress,
		"--cert-file="+directory+"/tls.crt", "--key-file="+directory+"/tls.key",
		"--trusted-ca-file="+directory+"/ca.crt", "--client-cert-auth", "--bcrypt-cost=4")
}

// Command prepares kvstore's command line for a secured node. The process ends with the test.
func (n *Node) Command(directory string, arguments ...string) *exec.Cmd {
	command := exec.CommandContext(n.t.Context(), n.command[0], arguments...)
	command.Env = []string{"KVSTORE_SECURITY_DIR=" + directory, "KVSTORE_ENDPOINTS=https://" + n.NativeAddress(), "KVSTORE_TIMEOUT=30s"}
	return command
}

// Operate runs kvstore's command line against a secured node, and returns its output.
func (n *Node) Operate(directory, input string, arguments ...string) string {
	n.t.Helper()
	command := n.Command(directory, arguments...)
	command.Stdin = strings.NewReader(input)

	output, err := command.CombinedOutput()
	if err != nil {
		n.t.Fatalf("kvstore %v: %v\n%s", arguments, err, output)
	}
	return string(output)
}

// NativeAddress returns the host and port of kvstore's own gRPC API.
func (n *Node) NativeAddress() string {
	return fmt.Sprint("127.0.0.1:", n.peerPort)
}

// HasLogged reports whether the node's log contains the text.
func (n *Node) HasLogged(text string) bool {
	log, _ := os.ReadFile(n.logPath())
	return strings.Contains(string(log), text)
}
