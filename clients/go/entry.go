package kvstore

import (
	"bytes"
	"encoding/json"
	"fmt"
	"time"
	"unicode/utf8"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Entry is a stored key with its value and metadata.
type Entry struct {
	Key string
	// Version is the version of the write that stored the value.
	Version uint64
	// TTL is the time left until the key expires, rounded up to whole seconds. It is 0 if the key does not
	// expire.
	TTL time.Duration
	// Text is the JSON text, byte for byte as it was stored. It is empty for raw values and with [WithKeysOnly];
	// valid JSON is never empty.
	Text string
	// Raw holds the bytes stored by [Client.PutRaw], and is non-nil even for an empty value. It is nil for JSON
	// values and with [WithKeysOnly].
	Raw []byte
	// Lease is the lease to which the key is attached, or 0.
	Lease LeaseID
}

// JSON decodes the stored JSON into target, like json.Unmarshal. [As] does the same, and its errors name the key.
func (e *Entry) JSON(target any) error {
	if e.Text == "" {
		return fmt.Errorf("kvstore: %q has no JSON text: it was stored as raw bytes or read with WithKeysOnly", e.Key)
	}
	return json.Unmarshal([]byte(e.Text), target)
}

// stored is the interface shared by GetResponse, Item and KeyVersion.
type stored interface {
	GetKey() string
	GetVersion() uint64
	GetTtl() uint32
	GetValue() string
	GetRaw() []byte
	GetLease() uint64
}

func entryOf(message stored) *Entry {
	return &Entry{
		Key: message.GetKey(), Version: message.GetVersion(), TTL: durationOf(message.GetTtl()), Lease: LeaseID(message.GetLease()),
		// Received bytes are never nil, even if they are empty.
		Text: message.GetValue(), Raw: message.GetRaw(),
	}
}

func durationOf(seconds uint32) time.Duration { return time.Duration(seconds) * time.Second }

func entriesOf(items []*pb.Item) []*Entry {
	entries := make([]*Entry, len(items))
	for i, item := range items {
		entries[i] = entryOf(item)
	}
	return entries
}

// encode returns the JSON text of value. Unlike json.Marshal, it does not escape <, > and & for HTML.
func encode(value any) (string, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return "", invalid(reasonInvalidJSON, "the value cannot be written as JSON: %v", err)
	}

	encoded := string(bytes.TrimSuffix(text.Bytes(), []byte("\n")))
	return encoded, checkLossless(value, encoded)
}

// checkText rejects invalid UTF-8 up front, because grpc would fail with an error that looks like a broken
// connection.
func checkText(reason, what string, texts ...string) error {
	for _, text := range texts {
		if !utf8.ValidString(text) {
			return invalid(reason, "%s is not UTF-8: %.64q", what, text)
		}
	}
	return nil
}
