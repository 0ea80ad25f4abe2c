package kvstoretest

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"sync"
	"time"
)

const (
	startTimeout = time.Minute
	stopTimeout  = 30 * time.Second
	// Limits the wait for an exited process's messages, because its children may keep the pipe open.
	stderrTimeout  = 5 * time.Second
	outputBytesMax = 64 << 10

	remedy = "set KVSTORE to the absolute path of a kvstore binary"
)

// running holds each process until it is stopped. Otherwise, if a test kept only the client, the garbage collector
// could close the process's input and thereby stop the node.
var running sync.Map

// process is a run of `kvstore test-server`. The command prints one line when it is ready, and stops when its input
// receives a byte or closes. The operating system closes that pipe even if the test is killed.
type process struct {
	command *exec.Cmd
	stdin   io.WriteCloser
	stdout  io.Reader
	stderr  boundedBuffer
}

type readyLine struct{ GRPC, HTTP, Log string }

// startProcess starts a node and waits until it is ready.
func startProcess(binary string, arguments []string) (*process, readyLine, error) {
	p := &process{command: exec.Command(binary, append([]string{"test-server"}, arguments...)...)}
	if err := p.spawn(); err != nil {
		return nil, readyLine{}, fmt.Errorf("kvstoretest: cannot run %s: %w; %s", binary, err, remedy)
	}
	running.Store(p, nil)

	ready, err := p.awaitReady()
	if err == nil {
		return p, ready, nil
	}

	err = errors.Join(fmt.Errorf("kvstoretest: `%s test-server` %w", binary, err), p.stop())
	if len(p.stderr) == 0 || bytes.Contains(p.stderr, []byte("subcommand")) {
		err = fmt.Errorf("%w\n%s", err, remedy)
	}
	return nil, readyLine{}, err
}

func (p *process) spawn() (err error) {
	p.command.Stderr = &p.stderr
	p.command.WaitDelay = stderrTimeout

	if p.stdin, err = p.command.StdinPipe(); err != nil {
		return err
	}
	if p.stdout, err = p.command.StdoutPipe(); err != nil {
		return err
	}
	return p.command.Start()
}

func (p *process) awaitReady() (ready readyLine, err error) {
	lines := make(chan []byte, 1)
	go func() {
		// A read error leaves an empty or incomplete line, which is reported below.
		line, _ := bufio.NewReader(io.LimitReader(p.stdout, outputBytesMax)).ReadBytes('\n')
		lines <- line
	}()

	select {
	case <-time.After(startTimeout):
		return ready, fmt.Errorf("was not ready within %v", startTimeout)
	case line := <-lines:
		if len(line) == 0 {
			return ready, errors.New("did not start")
		}
		if json.Unmarshal(line, &ready) != nil || ready.GRPC == "" {
			return ready, fmt.Errorf("printed %q instead of its addresses", line)
		}
		return ready, nil
	}
}

// stop requests a stop and waits for it. It kills the process after the timeout.
func (p *process) stop() error {
	defer running.Delete(p)

	// Closing is not enough if another process has a copy of the pipe. The write fails if the node has already exited,
	// which its status reports.
	_, _ = io.WriteString(p.stdin, "\n")
	_ = p.stdin.Close()

	kill := time.AfterFunc(stopTimeout, func() { _ = p.command.Process.Kill() })
	err := p.command.Wait()
	if !kill.Stop() {
		return fmt.Errorf("kvstoretest: the server did not stop within %v, and was killed", stopTimeout)
	}
	if err != nil {
		return fmt.Errorf("kvstoretest: the server ended with %w: %s", err, bytes.TrimSpace(p.stderr))
	}
	return nil
}

// boundedBuffer keeps the first bytes that are written to it, and discards the rest.
type boundedBuffer []byte

func (b *boundedBuffer) Write(data []byte) (int, error) {
	*b = append(*b, data[:min(len(data), outputBytesMax-len(*b))]...)
	return len(data), nil
}
