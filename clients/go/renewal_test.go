package kvstore

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// The node rejects the second certificate, which makes the change visible.
func TestCallsAndSessionsFollowACompleteValidPair(t *testing.T) {
	ctx := context.Background()
	trusted, foreign := validPair(t), validPair(t)
	future := makePair(t, time.Now().AddDate(2, 0, 0))

	server := answering("well")
	server.options = append(server.options, serverTLS(t, trusted, true))
	server.onSession, server.onShared = serveCalls(echo), serveCalls(echo)
	server.start(t)

	original := map[string]string{
		caFile: trusted.certificate, certificateFile: trusted.certificate, keyFile: trusted.key, tokenFile: testToken, presentFile: "",
	}
	directory := fill(t, t.TempDir(), original)
	client, _ := connect(t, Config{Endpoints: []string{"https://" + server.address}, Security: directory, WithoutRouting: true})
	session, err := client.Session(ctx)
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close()

	for _, name := range []string{certificateFile, keyFile} {
		if err := os.Remove(filepath.Join(directory, name)); err != nil {
			t.Fatal(err)
		}
	}
	for _, step := range []struct {
		name     string
		files    map[string]string
		accepted bool
	}{
		{"no files", nil, true},
		{"a pair that is not valid yet", map[string]string{certificateFile: future.certificate, keyFile: future.key}, true},
		{"half of a pair", map[string]string{certificateFile: foreign.certificate}, true},
		{"the other half", map[string]string{keyFile: foreign.key}, false},
		{"the original pair", original, true},
	} {
		fill(t, directory, step.files)
		client.security.currentConfig()

		_, shared := client.Get(ctx, "a")
		_, pipelined := session.Put(ctx, "a", 1).Wait(ctx)
		if (shared == nil) != step.accepted || (pipelined == nil) != step.accepted {
			t.Errorf("with %s, the call returned %v, and the session %v", step.name, shared, pipelined)
		}
	}
}
