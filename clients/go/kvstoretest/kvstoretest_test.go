package kvstoretest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const valueSize = "kvstore.limits.value-size"

func needsBinary(t *testing.T) {
	if testing.Short() {
		t.Skip("needs a server: run without -short")
	}
}

// remains reports whether the server's directory or its listener exists.
func remains(server *Server) bool {
	if _, err := os.Stat(filepath.Dir(server.LogPath)); err == nil {
		return true
	}

	connection, err := net.Dial("tcp", strings.TrimPrefix(server.HTTPURL, "http://"))
	if err == nil {
		_ = connection.Close()
	}
	return err == nil
}

func script(t *testing.T, body string) Option {
	path := filepath.Join(t.TempDir(), "kvstore")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+body), 0o700); err != nil {
		t.Fatal(err)
	}
	return WithBinary(path)
}

func TestParallelServersHaveTheirOwnDataAndSettings(t *testing.T) {
	needsBinary(t)
	for limit, want := range map[int]error{1024: kvstore.ErrInvalidArgument, 4096: nil} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			t.Parallel()
			var server *Server
			t.Cleanup(func() {
				if server != nil && remains(server) {
					t.Error("the server has outlived its test")
				}
			})
			server = New(t, WithSetting(valueSize, limit))

			if _, err := server.Client().Put(context.Background(), "k", 1, kvstore.WithIfUnchanged(nil)); err != nil {
				t.Error(err)
			}
			if _, err := server.Client().PutRaw(context.Background(), "k", make([]byte, 2048)); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		})
	}
}

func TestErrorsNameTheCause(t *testing.T) {
	needsBinary(t)
	for _, c := range []struct {
		option Option
		want   string
	}{
		{WithSetting(valueSize, "many"), valueSize},
		{WithBinary("/nonexistent/kvstore"), "set KVSTORE"},
		{script(t, "echo unrecognized subcommand >&2; exit 2"), "set KVSTORE"},
		{script(t, "echo hello"), "instead of its addresses"},
		{script(t, `echo '{"grpc":"node.invalid:1"}'; echo crashed >&2; exit 3`), "exit status 3: crashed"},
	} {
		server, err := Start(c.option)
		if err == nil {
			err = server.Close()
		}
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}

func TestKilledTestLeavesNoServer(t *testing.T) {
	needsBinary(t)
	if os.Getenv("WAIT_TO_BE_KILLED") != "" {
		server := New(t)
		fmt.Println(server.HTTPURL, server.LogPath)
		_, _ = io.Copy(io.Discard, os.Stdin)
		return
	}

	test := exec.Command(os.Args[0], "-test.run", t.Name())
	// The server's client must ignore the KVSTORE variables.
	test.Env = append(os.Environ(), "WAIT_TO_BE_KILLED=1", "KVSTORE_ENDPOINTS=not an endpoint", "KVSTORE_SECURITY_DIR=/nonexistent")
	input, inputErr := test.StdinPipe()
	output, outputErr := test.StdoutPipe()
	if err := errors.Join(inputErr, outputErr, test.Start()); err != nil {
		t.Fatal(err)
	}
	defer input.Close()

	var server Server
	if _, err := fmt.Fscanln(output, &server.HTTPURL, &server.LogPath); err != nil || !remains(&server) {
		t.Fatal("the server did not start: ", err)
	}

	_ = test.Process.Kill()
	_ = test.Wait()
	for deadline := time.Now().Add(time.Minute); remains(&server); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the server has outlived the killed test")
		}
	}
}
