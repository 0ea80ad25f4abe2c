package kvstore

import (
	"context"
	"iter"
)

// Election is a leader election: a lock whose value identifies the leader. It is safe for concurrent use.
type Election struct {
	client *Client
	name   string
}

// Leadership is the lock that the winner of an election holds.
type Leadership struct{ *Lock }

// Resign lets another candidate take over. It is the same as [Lock.Release].
func (l *Leadership) Resign() error { return l.Release() }

// Election returns the election whose key is name. It makes no call.
func (c *Client) Election(name string) *Election { return &Election{c, name} }

// Campaign waits until the caller is the leader, like [Client.Lock], and publishes value as JSON. Options: [WithTTL].
func (e *Election) Campaign(ctx context.Context, value any, options ...Option) (*Leadership, error) {
	o, err := single(callCampaign, e.name, options)
	if err != nil {
		return nil, err
	}
	o.holder = value
	lock, err := e.client.acquire(ctx, e.name, o, true)
	if err != nil {
		return nil, err
	}
	lock.isLeadership = true
	return &Leadership{lock}, nil
}

// Leader returns the leader's entry, whose version is the fencing token, or nil if there is no leader.
func (e *Election) Leader(ctx context.Context) (*Entry, error) { return e.client.Get(ctx, e.name) }

// Observe yields the current result of Leader, and then each change. It never yields the same state twice in a row.
// Like [Client.Watch], it runs until the loop exits, ctx ends or a non-retryable error occurs.
func (e *Election) Observe(ctx context.Context) iter.Seq2[*Entry, error] {
	return func(yield func(*Entry, error) bool) {
		first, previous := true, uint64(0)
		for change, err := range e.client.watchKey(ctx, e.name) {
			if err != nil {
				yield(nil, err)
				return
			}

			version := versionOf(change.Entry)
			if (first || version != previous) && !yield(change.Entry, nil) {
				return
			}
			first, previous = false, version
		}
	}
}

// watchKey yields a key's state: at the start, after each change and after each reset. The entry of a missing key is nil.
func (c *Client) watchKey(ctx context.Context, key string, options ...Option) iter.Seq2[*Change, error] {
	return func(yield func(*Change, error) bool) {
		known := false
		for change, err := range c.Watch(ctx, append(options, WithKeys(key), WithState(), WithProgress())...) {
			switch {
			case err != nil:
				yield(nil, err)
				return
			case change.Kind == ChangeReset:
				known = false
			case change.Kind != ChangeProgress || !known:
				// Progress without an earlier change means that the complete state lacks the key.
				known = true
				if !yield(change, nil) {
					return
				}
			}
		}
	}
}
