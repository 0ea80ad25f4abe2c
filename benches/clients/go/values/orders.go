package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
	"uuid"

	"github.com/kvstore/kvstore/benches/clients/go/internal/measure"
)

type order struct {
	ID       uuid.UUID `json:"id"`
	Placed   time.Time `json:"placed"`
	Customer string    `json:"customer"`
	Revision int       `json:"revision"`
	Lines    []line    `json:"lines"`
}

type line struct {
	ID       uuid.UUID `json:"id"`
	Due      time.Time `json:"due"`
	Article  string    `json:"article"`
	Quantity int       `json:"quantity"`
	Price    float64   `json:"price"`
}

// unknownMember is a member that the types lack.
const unknownMember = `"warehouse":"Köln",`

var (
	source = rand.NewChaCha8([32]byte{})
	random = rand.New(source)
	words  = []string{"Größe", "crème brûlée", "東京の緑茶", "Żubrówka", "señor", "чайник"}
)

func randomID() (id uuid.UUID) {
	measure.Must(source.Read(id[:]))
	return id
}

func randomTime() time.Time { return time.UnixMilli(1.7e12 + random.Int64N(1e11)).UTC() }

func randomText() string { return fmt.Sprint(words[random.IntN(len(words))], " ", random.IntN(10_000)) }

// randomOrder returns an order whose JSON text has at least size bytes, and at least one line.
func randomOrder(size int) order {
	result := order{ID: randomID(), Placed: randomTime(), Customer: randomText()}
	for size > 0 || len(result.Lines) == 0 {
		next := line{randomID(), randomTime(), randomText(), 1 + random.IntN(99), float64(random.IntN(100_000)) / 100}
		result.Lines = append(result.Lines, next)
		size -= len(measure.Must(json.Marshal(next))) + len(",")
	}
	return result
}

// withUnknownMembers returns the JSON text of an order with one more member, in the order and in each of its lines.
func withUnknownMembers(value order) string {
	return strings.ReplaceAll(string(measure.Must(json.Marshal(value))), "{", "{"+unknownMember)
}
