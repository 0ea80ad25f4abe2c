// Command caller makes the concurrent calls that clients/pipelining/caller.py requests.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

func main() {
	mode := os.Args[1]
	client, err := kvstore.New(kvstore.Config{WithoutPipelining: mode == "off"})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	ctx := context.Background()
	if mode == "header" {
		ctx = metadata.AppendToOutgoingContext(ctx, "x-caller", "1")
	}

	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		for call := range strings.SplitSeq(lines.Text(), ";") {
			words := strings.Fields(call)
			go func() { fmt.Println(words[0], run(ctx, client, words[1:])) }()
		}
	}
}

func run(ctx context.Context, client *kvstore.Client, words []string) string {
	method, key, value := words[0], words[1], words[2]
	timeout, _ := time.ParseDuration(words[3] + "ms")
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if delay, _ := time.ParseDuration(words[4] + "ms"); delay > 0 {
		time.AfterFunc(delay, cancel)
	}

	var err error
	entry := &kvstore.Entry{Text: value}
	if method == "put" {
		entry.Version, err = client.PutText(ctx, key, value)
	} else {
		entry, err = client.Get(ctx, key)
	}

	switch {
	case errors.Is(err, kvstore.ErrOutcomeUnknown):
		return "unknown"
	case err != nil:
		return "failed"
	case entry == nil:
		return "missing"
	}
	return fmt.Sprint("ok ", entry.Version, " ", entry.Text)
}
