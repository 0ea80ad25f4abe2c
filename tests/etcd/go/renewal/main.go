// Command renewal is the worker of tests/system/drills/certificates.py that uses etcd's client. The script describes the commands.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	key     = "etcd/value"
	timeout = 10 * time.Second
)

func connect() *clientv3.Client {
	file := func(name string) string { return filepath.Join(os.Getenv("KVSTORE_SECURITY_DIR"), name) }
	config, err := clientv3.NewClientConfig(&clientv3.ConfigSpec{
		Endpoints:   strings.Split(os.Getenv("KVSTORE_ENDPOINTS"), ","),
		DialTimeout: timeout,
		Secure:      &clientv3.SecureConfig{Cacert: file("ca.crt"), Cert: file("tls.crt"), Key: file("tls.key")},
	}, zap.NewNop())
	check(err)

	client, err := clientv3.New(*config)
	check(err)
	return client
}

func main() {
	ctx := context.Background()
	client := connect()
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	check(err)
	lock := concurrency.NewMutex(session, "etcd/lock")
	check(lock.Lock(ctx))
	election := concurrency.NewElection(session, "etcd/leader")
	check(election.Campaign(ctx, "etcd"))
	changes := client.Watch(ctx, key)

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		switch command := input.Text(); command {
		case "check":
			check(session.Ctx().Err())
			check(election.Proclaim(ctx, "etcd"))
			if owned, err := client.Txn(ctx).If(lock.IsOwner()).Commit(); err != nil || !owned.Succeeded {
				log.Fatalf("the lock was lost: %v", err)
			}
		case "idle":
			// etcd has no pipelined sessions.
		default:
			limited, cancel := context.WithTimeout(ctx, timeout)
			_, err := client.Put(limited, key, command)
			cancel()
			if err != nil {
				fmt.Println(err)
				continue
			}
			if change := <-changes; len(change.Events) != 1 || string(change.Events[0].Kv.Value) != command {
				log.Fatalf("the watch missed %s: %v, %v", command, change.Events, change.Err())
			}
		}
		fmt.Println("done")
	}
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
