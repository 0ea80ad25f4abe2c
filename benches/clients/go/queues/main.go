// Command queues compares kvstore's job queues with a PostgreSQL table, and measures how fast a feed catches up.
package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kvstore/kvstore/benches/clients/go/internal/measure"
	kvstore "github.com/kvstore/kvstore/clients/go"
)

const (
	workers     = 16
	turnTime    = 2 * time.Second
	delayedJobs = 1_000_000
	fillBatch   = 5_000
)

var document = `{"text":"` + strings.Repeat("x", 89) + `"}`

// cycle enqueues, claims and finishes a batch in three commits, and returns the number of finished jobs.
type cycle func(ctx context.Context, batch int) int

func enqueue(ctx context.Context, client *kvstore.Client, jobs int, options ...kvstore.Option) {
	operations := slices.Repeat([]kvstore.Operation{kvstore.OpEnqueueText("bench", document, options...)}, jobs)
	measure.Must(client.Txn(ctx, kvstore.Do(operations...)))
}

func kvstoreCycle(client *kvstore.Client) cycle {
	return func(ctx context.Context, batch int) int {
		enqueue(ctx, client, batch)

		var finishes []kvstore.Operation
		for _, job := range measure.Must(client.ClaimJobs(ctx, "bench", kvstore.WithLimit(uint64(batch)), kvstore.WithWait(time.Second))) {
			finishes = append(finishes, kvstore.OpFinish(job))
		}
		if len(finishes) > 0 {
			measure.Must(client.Txn(ctx, kvstore.Do(finishes...)))
		}
		return len(finishes)
	}
}

const (
	createTable = `CREATE TABLE jobs (id bigserial PRIMARY KEY, due timestamptz NOT NULL, deliveries int NOT NULL DEFAULT 0, value json NOT NULL);
		CREATE INDEX ON jobs (due)`
	insertJobs = `INSERT INTO jobs (due, value) SELECT now() + make_interval(secs => $3), $1 FROM generate_series(1, $2)`
	claimJobs  = `UPDATE jobs SET due = now() + '30 s', deliveries = deliveries + 1
		WHERE id = ANY (ARRAY (SELECT id FROM jobs WHERE due <= now() ORDER BY due LIMIT $1 FOR UPDATE SKIP LOCKED)) RETURNING id, value::text`
	finishJobs = `DELETE FROM jobs WHERE id = ANY ($1) AND deliveries = 1`
)

func postgresCycle(pool *pgxpool.Pool) cycle {
	return func(ctx context.Context, batch int) int {
		measure.Must(pool.Exec(ctx, insertJobs, document, batch, 0))

		var ids []int64
		var id int64
		var value string
		rows := measure.Must(pool.Query(ctx, claimJobs, batch))
		measure.Must(pgx.ForEachRow(rows, []any{&id, &value}, func() error { ids = append(ids, id); return nil }))
		if len(ids) == 0 {
			return 0
		}
		return int(measure.Must(pool.Exec(ctx, finishJobs, ids)).RowsAffected())
	}
}

// rate runs step in all workers for one turn, and returns the sum of its results and that sum per second.
func rate(step func() int) (int, float64) {
	var total atomic.Int64
	var group sync.WaitGroup
	start := time.Now()
	for range workers {
		group.Go(func() {
			for time.Since(start) < turnTime {
				total.Add(int64(step()))
			}
		})
	}
	group.Wait()
	return int(total.Load()), float64(total.Load()) / time.Since(start).Seconds()
}

// compare prints the medians of alternating turns.
func compare(name string, rounds int, ours, baseline func() float64) {
	var left, right, ratios []float64
	for range rounds {
		our, their := ours(), baseline()
		left, right, ratios = append(left, our), append(right, their), append(ratios, our/their)
	}
	median := func(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
	fmt.Printf("| %s | %.0f | %.0f | %.2f |\n", name, median(left), median(right), median(ratios))
}

func compareQueues(ctx context.Context, client *kvstore.Client, pool *pgxpool.Pool, rounds int) {
	turn := func(run cycle, batch int) func() float64 {
		return func() float64 {
			_, perSecond := rate(func() int { return run(ctx, batch) })
			return perSecond
		}
	}
	rows := func(suffix string) {
		for _, batch := range []int{1, 10} {
			// PostgreSQL starts each turn without dead rows, which is its best case.
			vacuumed := func() float64 {
				measure.Must(pool.Exec(ctx, "VACUUM ANALYZE jobs"))
				return turn(postgresCycle(pool), batch)()
			}
			compare(fmt.Sprintf("Batches of %d%s", batch, suffix), rounds, turn(kvstoreCycle(client), batch), vacuumed)
		}
	}

	fmt.Println("| Jobs per second | kvstore | PostgreSQL | Ratio |\n|---|---|---|---|")
	measure.Must(pool.Exec(ctx, createTable))
	rows("")

	for range delayedJobs / fillBatch {
		enqueue(ctx, client, fillBatch, kvstore.WithDelay(time.Hour))
	}
	measure.Must(pool.Exec(ctx, insertJobs, document, delayedJobs, time.Hour.Seconds()))
	rows(", beside a million delayed jobs")
}

func measureFeed(ctx context.Context, client *kvstore.Client, rounds int) {
	measure.Must(client.CreateFeed(ctx, "bench", "bench/"))
	var next atomic.Int64
	put := func() int {
		measure.Must(client.PutText(ctx, fmt.Sprint("bench/", next.Add(1)), document))
		return 1
	}

	var writeRate float64
	catchUp := func() float64 {
		var written int
		written, writeRate = rate(put)

		reading, stop := context.WithCancel(ctx)
		defer stop()
		start, left := time.Now(), written
		measure.Check(client.Consume(reading, "bench", func(_ context.Context, batch *kvstore.FeedBatch) error {
			if batch.Reset {
				return fmt.Errorf("the feed was reset with %d changes left", left)
			}
			if left -= len(batch.Changes); left == 0 {
				stop()
			}
			return nil
		}))
		return float64(written) / time.Since(start).Seconds()
	}

	fmt.Println("\n| Changes per second | Read from a feed | Written | Ratio |\n|---|---|---|---|")
	compare("Puts", rounds, catchUp, func() float64 { return writeRate })
}

func main() {
	ours, baseline, rounds := measure.Arguments("KVSTORE_ADDRESS POSTGRESQL_ADDRESS ROUNDS")
	ctx := context.Background()
	client := measure.Must(kvstore.New(kvstore.Config{Endpoints: []string{ours}, Timeout: time.Minute}))
	pool := measure.Must(pgxpool.New(ctx, fmt.Sprintf("postgres://postgres@%s/postgres?pool_max_conns=%d", baseline, workers)))

	compareQueues(ctx, client, pool, rounds)
	measureFeed(ctx, client, rounds)
}
