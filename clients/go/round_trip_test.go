package kvstore_test

// What an application stores is what it reads back. KVSTORE_TEST_SEED repeats a run of the property test.

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"math/big"
	"math/rand/v2"
	"os"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

type identity struct {
	ID   uint64 `json:"user_id"`
	Name string `json:"name,omitempty"`
}

type member struct {
	identity
	Name    string    `json:"name,omitempty"` // shadows identity.Name
	Balance *big.Int  `json:"balance,omitempty"`
	Serial  int64     `json:"serial,string"`
	Ratio   float64   `json:"ratio"`
	Joined  time.Time `json:"joined"`
	Limit   limit     `json:"limit"`
	Parent  *member   `json:"parent,omitempty"`
	Extra   any       `json:"extra"`
	secret  int
}

// limit has a default, which replaces an omitted zero.
type limit struct {
	Size int `json:"size,omitempty"`
}

func (l *limit) UnmarshalJSON(text []byte) error {
	type plain limit
	*l = limit{Size: 100}
	return json.Unmarshal(text, (*plain)(l))
}

// randomMember also reports whether the value has content that its JSON cannot restore.
func randomMember(random *rand.Rand) (value member, isLossy bool) {
	value = member{
		identity: identity{ID: random.Uint64()}, Serial: -random.Int64(), Limit: limit{1 + random.IntN(200)},
		Ratio: math.Ldexp(random.Float64(), random.IntN(400)-200), Joined: time.Unix(random.Int64N(1<<32), random.Int64N(1e9)).UTC(),
		Extra: []any{nil, "a", 1.5, map[string]any{"on": true}, json.Number("248480010225057793")}[random.IntN(5)],
	}
	if random.IntN(2) == 0 {
		value.Name, value.Balance = "<Zoë>", new(big.Int).Lsh(big.NewInt(1+random.Int64N(1<<62)), 70)
	}
	if random.IntN(3) == 0 {
		parent, isParentLossy := randomMember(random)
		value.Parent, isLossy = &parent, isParentLossy
	}

	switch random.IntN(15) {
	case 0:
		value.identity.Name = "shadowed"
	case 1:
		value.secret = 1
	case 2:
		value.Extra = errors.New("lost")
	case 3:
		value.Extra = []member{{secret: 1}}
	case 4:
		value.Limit.Size = 0
	default:
		return value, isLossy
	}
	return value, true
}

func seededRandom(t *testing.T) *rand.Rand {
	seed, err := strconv.ParseUint(os.Getenv("KVSTORE_TEST_SEED"), 10, 64)
	if err != nil {
		seed = rand.Uint64()
	}
	t.Logf("KVSTORE_TEST_SEED=%d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

func TestRandomValuesReadBackEqualOrAreRejected(t *testing.T) {
	client, ctx, key := serve(t), context.Background(), randomHex()
	random := seededRandom(t)
	for range 200 {
		value, isLossy := randomMember(random)
		_, err := client.Put(ctx, key, value)
		if isLossy != errors.Is(err, kvstore.ErrInvalidArgument) {
			t.Fatalf("%+v: %v", value, err)
		}
		if isLossy {
			continue
		}

		if read := succeeds(kvstore.As[member](client.Get(ctx, key)))(t); !reflect.DeepEqual(read.Value, value) {
			t.Fatalf("wrote %+v, read %+v", value, read.Value)
		}
	}
}

type generated struct{ Token uint64 }

func (g *generated) UnmarshalJSON([]byte) error {
	g.Token = rand.Uint64()
	return nil
}

func TestReadsRejectWhatTheTypeWouldChange(t *testing.T) {
	entry := func(text string) (*kvstore.Entry, error) { return &kvstore.Entry{Key: "k", Text: text}, nil }
	failure := func(_ any, err error) error { return err }
	type partial struct {
		Name string `json:"/name"`
	}

	for problem, err := range map[string]error{
		`"/id" would change`:   failure(kvstore.As[map[string]float64](entry(`{"id":248480010225057793}`))),
		"projection":           failure(kvstore.As[*person](entry(`{"/name":"Ada"}`))),
		`"/0" would change`:    failure(kvstore.AsStrict[[]float64](entry(`[0.1234567890123456789]`))),
		"isAdmin":              failure(kvstore.AsStrict[person](entry(`{"isAdmin":false}`))),
		"differs on each read": failure(kvstore.AsStrict[generated](entry(`{}`))),
	} {
		if !errors.Is(err, kvstore.ErrDecode) || !strings.Contains(err.Error(), problem) {
			t.Errorf("got %v, want %s", err, problem)
		}
	}

	succeeds(kvstore.As[[]any](entry(`[1000000000000000000,0.1234567890123456789]`)))(t)
	if succeeds(kvstore.As[partial](entry(`{"/name":"Ada"}`)))(t).Value.Name != "Ada" {
		t.Error("a partial type must read a projection")
	}
}

func TestCacheKeepsTheLastValidValueAndRecovers(t *testing.T) {
	client, ctx, prefix := serve(t), context.Background(), randomHex()
	succeeds(client.BatchPut(ctx, map[string]any{prefix + "a": true, prefix + "b": true, prefix + "c": "broken"}))(t)

	failures, changes := make(chan error, 2), make(chan string, 1)
	cache := succeeds(client.Cache(ctx, prefix,
		kvstore.WithValidation[bool](func(err error) { failures <- err }),
		kvstore.WithOnChange(func(_ *kvstore.Cache, change kvstore.CacheChange) error { changes <- change.Current.Text; return nil }),
	))(t)
	defer cache.Close()

	succeeds(client.Put(ctx, prefix+"a", "false"))(t)
	for _, name := range []string{"c", "a"} {
		if err := <-failures; !errors.Is(err, kvstore.ErrDecode) || !strings.Contains(err.Error(), prefix+name) {
			t.Fatal(err)
		}
	}
	if flags := succeeds(kvstore.AsSlice[bool](cache.Entries()))(t); len(flags) != 2 || !flags[0].Value {
		t.Fatal(flags)
	}

	succeeds(client.Put(ctx, prefix+"a", false))(t)
	if text := <-changes; text != "false" {
		t.Fatal(text)
	}
}
