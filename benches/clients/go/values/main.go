// Command values compares the CPU time of typed reads and writes with that of go-redis and encoding/json.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/kvstore/kvstore/benches/clients/go/internal/measure"
	kvstore "github.com/kvstore/kvstore/clients/go"
)

const (
	prefix = "bench/go/"
	// The calls of one round transfer about this many bytes.
	roundBytes = 6_000_000
	rangeKeys  = 20_000
	pageKeys   = 1000
)

var ctx = context.Background()

type benchmark struct {
	ours   *kvstore.Client
	redis  *redis.Client
	rounds int
}

func main() {
	ours, baseline, rounds := measure.Arguments("KVSTORE_ADDRESS REDIS_ADDRESS ROUNDS")
	b := benchmark{
		measure.Must(kvstore.New(kvstore.Config{Endpoints: []string{ours}, Timeout: time.Minute})),
		redis.NewClient(&redis.Options{Addr: baseline}),
		rounds,
	}

	b.getAndPut(30)
	b.update("update 30 KB", func(value order) string { return string(measure.Must(json.Marshal(value))) })
	b.update("update 30 KB with unknown members", withUnknownMembers)
	b.getAndPut(300)
	b.readRange()
}

// compare reports the CPU time of one call of each function.
func (b benchmark) compare(work string, calls int, ours, baseline func()) {
	repeated := func(call func()) func() {
		return func() {
			for range calls {
				call()
			}
		}
	}
	ourCost, baselineCost := measure.Compare(b.rounds, calls, repeated(ours), repeated(baseline))
	measure.Report("encoding/json", work, ourCost.CPU, baselineCost.CPU)
}

func (b benchmark) getAndPut(kilobytes int) {
	key, value, calls := fmt.Sprint(prefix, kilobytes), randomOrder(1000*kilobytes), roundBytes/(1000*kilobytes)
	put := func() { measure.Must(b.ours.Put(ctx, key, value)) }
	set := func() { b.set(key, value) }
	put()
	set()

	var ours, baseline order
	b.compare(fmt.Sprintf("get %d KB", kilobytes), calls,
		func() { ours = measure.Must(kvstore.As[order](b.ours.Get(ctx, key))).Value },
		func() { baseline = b.get(key) })
	verify("get", value, ours, baseline)

	value.Revision++
	b.compare(fmt.Sprintf("put %d KB", kilobytes), calls, put, set)
	verify("put", value, measure.Must(kvstore.As[order](b.ours.Get(ctx, key))).Value, b.get(key))
}

func (b benchmark) update(work string, textOf func(order) string) {
	const key, size = prefix + "update", 30_000
	const calls, source = roundBytes / size / 2, key + "/source"
	value := randomOrder(size)
	text := textOf(value)
	measure.Must(b.ours.PutText(ctx, key, text))
	measure.Check(b.redis.Set(ctx, source, text, 0).Err())

	b.compare(work, calls, func() {
		read := measure.Must(kvstore.As[order](b.ours.Get(ctx, key)))
		read.Value.Revision++
		measure.Must(b.ours.Put(ctx, key, read.Value, kvstore.WithIfUnchanged(read.Entry)))
	}, func() {
		// The write drops the unknown members, so it goes to another key, and every read sees the same document.
		read := b.get(source)
		read.Revision++
		b.set(key, read)
	})

	updated, baseline := measure.Must(kvstore.As[order](b.ours.Get(ctx, key))), b.get(key)
	value.Revision, baseline.Revision = calls*(b.rounds+1), baseline.Revision*calls*(b.rounds+1)
	verify(work, value, updated.Value, baseline)
	if member := strings.TrimSuffix(unknownMember, ","); strings.Count(updated.Text, member) != strings.Count(text, member) {
		log.Fatalf("%s has lost unknown members", work)
	}
}

func (b benchmark) readRange() {
	const folder = prefix + "range/"
	var keys []string
	var values []order
	for range rangeKeys / pageKeys {
		batch, pairs := map[string]any{}, map[string]any{}
		for range pageKeys {
			key, value := fmt.Sprintf("%s%05d", folder, len(keys)), randomOrder(0)
			keys, values = append(keys, key), append(values, value)
			batch[key], pairs[key] = value, measure.Must(json.Marshal(value))
		}
		measure.Must(b.ours.BatchPut(ctx, batch, kvstore.WithPerShard()))
		measure.Check(b.redis.MSet(ctx, pairs).Err())
	}

	var ours, baseline []order
	b.compare("range of 20,000", 1, func() {
		ours = ours[:0]
		for read, err := range kvstore.AsSeq[order](b.ours.Range(ctx, kvstore.WithPrefix(folder))) {
			measure.Check(err)
			ours = append(ours, read.Value)
		}
	}, func() {
		baseline = baseline[:0]
		for page := range slices.Chunk(keys, pageKeys) {
			for _, text := range measure.Must(b.redis.MGet(ctx, page...).Result()) {
				baseline = append(baseline, decode([]byte(text.(string))))
			}
		}
	})
	verify("range", values, ours, baseline)
}

func (b benchmark) get(key string) order { return decode(measure.Must(b.redis.Get(ctx, key).Bytes())) }

func (b benchmark) set(key string, value order) {
	measure.Check(b.redis.Set(ctx, key, measure.Must(json.Marshal(value)), 0).Err())
}

func decode(text []byte) (value order) {
	measure.Check(json.Unmarshal(text, &value))
	return value
}

func verify[T any](work string, want, ours, baseline T) {
	if !reflect.DeepEqual(ours, want) || !reflect.DeepEqual(baseline, want) {
		log.Fatalf("%s has a wrong result", work)
	}
}
