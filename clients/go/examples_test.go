package kvstore_test

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// The examples run as a reader would run them.
func TestExamplesRun(t *testing.T) {
	client := serve(t)
	endpoint := sharedServer(t).Endpoint
	built := t.TempDir()
	build := exec.Command("go", "build", "-buildvcs=false", "-o", built, "./examples/...")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v; printed:\n%s", err, output)
	}
	for name, want := range map[string]string{
		"quickstart": "Ada is 36; stored as {\"name\":\"Ada\",\"age\":36}, expires in 1h0m0s\nsomebody was faster: read again, then decide\ndeleted: true still there: false\n",
		"ranges":     "planet/1 \"Mercury\"\nplanet/2 \"Venus\"\nplanet/3 \"Earth\"\nplanet/4 \"Mars\"\nthe last key is planet/5\n",
		"session":    "the last value is 9999\n",
		"lock":       "the lock is taken: true\nthe holder writes: true\nthe former holder writes: false\n",
		"election":   "leader: \"n1\"\nleader: \"n2\"\n",
		"indexes":    "rejected: the email is taken\nfound: example/users/2\nexample/players/eve {\"score\":310}\nexample/players/ada {\"score\":120}\nrank of 95: 3\ntagged: example/posts/2\ntagged: example/posts/1\n",
		"counter":    "visits: 80\n",
		"cache":      "at first: \"red\"\nthe cache has dropped the deleted key\n",
		"transfer":   "refused: there is not enough money\nexample/account/ada 40\nexample/account/bob 60\n",
	} {
		t.Run(name, func(t *testing.T) {
			example := exec.Command(filepath.Join(built, name))
			example.Env = environmentFor(endpoint)
			output, err := example.CombinedOutput()
			if err != nil || !strings.HasSuffix(string(output), want) {
				t.Fatalf("%v; printed:\n%s\nwant at the end:\n%s", err, output, want)
			}
		})
	}
	t.Run("election_survives_an_unavailable_cluster", func(t *testing.T) {
		silent, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer silent.Close()
		alone := compete(t, silent.Addr().String(), filepath.Join(built, "election"), "n1", []string{"1"})
		if !alone.read() || len(alone.terms) > 0 {
			t.Fatal("the candidate has ended, or claims to lead")
		}
		alone.kill(t)
	})
	for name, c := range map[string]struct {
		key string
		ttl []string
	}{"election": {"example/leader", []string{"3"}}, "lock": {"example/lock", []string{"3"}}} {
		t.Run(name+"_killed_another_follows_without_overlap", func(t *testing.T) {
			t.Parallel()
			program := filepath.Join(built, name)
			first := compete(t, endpoint, program, "n1", c.ttl)
			first.winsAfter(t, 0)
			second := compete(t, endpoint, program, "n2", c.ttl)
			if !second.read() {
				t.Fatal("n2 has ended")
			}
			first.kill(t)
			second.winsAfter(t, time.Now().UnixMilli())
			second.kill(t)
			if _, err := client.Delete(context.Background(), c.key); err != nil {
				t.Fatal(err)
			}
			for _, one := range first.terms {
				for _, other := range second.terms {
					if max(one.from, other.from) < min(one.until, other.until) {
						t.Fatalf("two have won at once: %v and %v", one, other)
					}
				}
			}
		})
	}
}

func environmentFor(endpoint string) []string {
	return append(os.Environ(), "KVSTORE_ENDPOINTS="+endpoint, "KVSTORE_SECURITY_DIR=")
}

// term is an interval, in milliseconds, during which a candidate claimed exclusive ownership.
type term struct{ from, until int64 }

// candidate is an example that competes for a key until it is killed.
type candidate struct {
	process *exec.Cmd
	lines   *bufio.Scanner
	terms   []term
}

func compete(t *testing.T, endpoint, program, name string, ttl []string) *candidate {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	process := exec.CommandContext(ctx, program, append([]string{name}, ttl...)...)
	process.Env = environmentFor(endpoint)
	process.Stderr = os.Stderr
	output, err := process.StdoutPipe()
	if err == nil {
		err = process.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = process.Process.Kill() })
	return &candidate{process: process, lines: bufio.NewScanner(output)}
}

// read parses the outcome of one round. It returns false when the process has exited.
func (c *candidate) read() bool {
	if !c.lines.Scan() {
		return false
	}
	var won term
	_, span, _ := strings.Cut(c.lines.Text(), " from ")
	if _, err := fmt.Sscanf(span, "%d until %d", &won.from, &won.until); err == nil {
		c.terms = append(c.terms, won)
	}
	return true
}

func (c *candidate) winsAfter(t *testing.T, moment int64) {
	t.Helper()
	fits := func(won term) bool { return moment < won.from && won.from < won.until }
	for !slices.ContainsFunc(c.terms, fits) {
		if !c.read() {
			t.Fatal("the candidate has ended, or has not won in a minute")
		}
	}
}

// kill sends SIGKILL, and reads the rest of the output.
func (c *candidate) kill(t *testing.T) {
	t.Helper()
	_ = c.process.Process.Kill()
	for c.read() {
	}
	if err := c.process.Wait(); c.process.ProcessState.Exited() {
		t.Fatalf("the candidate has ended by itself: %v", err)
	}
}
