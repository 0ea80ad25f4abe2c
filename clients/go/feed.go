package kvstore

import (
	"cmp"
	"context"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// FeedInfo describes a feed and its lag.
type FeedInfo struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	Name string
	// Prefix is the prefix of the keys. It is nil if the user may not read them.
	Prefix *string
	// Keep is how long an unacknowledged change is kept.
	Keep time.Duration
	// MaxBytes is the limit for the size of the unacknowledged changes.
	MaxBytes uint64
	// State is true if the feed delivers the current contents after a reset.
	State bool
	// User is the user who may consume the feed, if any.
	User string
	// Lag is the age of the oldest unacknowledged change. It is 0 if there is none.
	Lag time.Duration
	// LagBytes is the size of the unacknowledged changes.
	LagBytes uint64
	// Lease is the lease of the current consumer, or 0.
	Lease LeaseID
	// Stopped is the reason why the feed has dropped changes and stopped. It is empty if the feed is running.
	Stopped string
}

// FeedBatch is a batch of a feed's changes.
type FeedBatch struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	// Reset is true if changes were dropped, or if this is the first batch of a feed with [WithState]. The consumer must
	// discard its copy. The batch has no changes.
	Reset bool
	// Changes holds the changes of whole transactions, in order for each key.
	Changes []*FeedChange
	// Partial is true if a copy is not yet a complete state of the prefix after this batch.
	Partial bool
	// Token acknowledges the batch. It is empty if the wait of [Client.ReadFeed] has ended without a batch.
	Token string
	// Busy is true if the wait of [Client.ReadFeed] has ended while another lease holds the feed.
	Busy bool
}

// FeedChange is a change to one key.
type FeedChange struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	// Kind is [ChangePut], [ChangeDeleted] or [ChangeExpired].
	Kind ChangeKind
	Key  string
	// Version is the version of the write, the delete or the expired value.
	Version uint64
	// Entry is the new entry for ChangePut, and nil otherwise. [As] decodes it.
	Entry *Entry
	// Time is the commit time, which all changes of a transaction share. It is zero for a key of the current contents.
	Time time.Time
}

// WithUser names the user who may consume the feed, given the permission to read its prefix. By default, only
// administrators may. For CreateFeed.
func WithUser(user string) Option {
	return Option{"WithUser", callCreateFeed, func(o *options) error {
		o.user = user
		return checkText(reasonInvalidRequest, "the user", user)
	}}
}

// CreateFeed creates a feed of the changes below prefix, starting with the next change. The empty prefix covers all keys.
// It returns false if the feed already existed, possibly because of an earlier attempt of the same call, and fails if that
// feed has a different definition. It needs the admin permission. Options: [WithKeep], [WithMaxBytes], [WithState],
// [WithUser].
func (c *Client) CreateFeed(ctx context.Context, name, prefix string, options ...Option) (bool, error) {
	o, err := collect(callCreateFeed, options)
	if err = cmp.Or(err, checkFeedName(name), checkText(reasonInvalidKey, "the prefix", prefix)); err != nil {
		return false, err
	}

	request := &pb.CreateFeedRequest{Name: name, Prefix: &prefix, Keep: o.keepSeconds, MaxBytes: o.feedBytes, State: o.state, User: o.user}
	response, err := invoke(ctx, c, write, request, stubs.CreateFeed)
	return response.GetCreated(), err
}

// DeleteFeed deletes a feed with its unacknowledged changes, and reports whether it existed. It needs the admin permission.
func (c *Client) DeleteFeed(ctx context.Context, name string) (bool, error) {
	if err := checkFeedName(name); err != nil {
		return false, err
	}

	response, err := invoke(ctx, c, write, &pb.DeleteFeedRequest{Name: name}, stubs.DeleteFeed)
	return response.GetDeleted(), err
}

// ListFeeds returns the feeds that the user may consume, or all feeds for an observer, in name order.
func (c *Client) ListFeeds(ctx context.Context) ([]*FeedInfo, error) {
	response, err := invoke(ctx, c, read, &pb.ListFeedsRequest{}, stubs.ListFeeds)
	var feeds []*FeedInfo
	for _, feed := range response.GetFeeds() {
		feeds = append(feeds, &FeedInfo{
			Name: feed.Name, Prefix: feed.Prefix, Keep: durationOf(feed.Keep), MaxBytes: feed.MaxBytes, State: feed.State, User: feed.User,
			Lag: time.Duration(feed.LagSeconds * float64(time.Second)), LagBytes: feed.LagBytes, Lease: LeaseID(feed.GetLease()), Stopped: feed.Stopped,
		})
	}
	return feeds, err
}

// ReadFeed takes the feed for a lease, and returns the batch after the last acknowledged one. It waits while another lease
// holds the feed or there is no batch, and returns a batch without a token if the wait ends. Each attempt may take the wait
// plus [Config.Timeout]. A missing feed is [ErrFeedNotFound], and an ended lease [ErrLeaseNotFound]. [Client.Consume]
// manages the lease and the acknowledgments. Options: [WithWait].
func (c *Client) ReadFeed(ctx context.Context, name string, lease LeaseID, options ...Option) (*FeedBatch, error) {
	o, err := collect(callReadFeed, options)
	if err = cmp.Or(err, checkFeedName(name)); err != nil {
		return nil, err
	}

	request := &pb.ReadFeedRequest{Name: name, Lease: uint64(lease), Wait: o.waitSeconds}
	response, err := longPoll(ctx, c, request.Wait, request, stubs.ReadFeed)
	if err != nil {
		return nil, err
	}
	batch := &FeedBatch{Reset: response.GetReset_(), Partial: response.GetPartial(), Token: response.GetToken(), Busy: response.GetBusy()}
	for _, change := range response.GetChanges() {
		batch.Changes = append(batch.Changes, feedChangeOf(change))
	}
	return batch, nil
}

// AcknowledgeFeed moves the feed past the batch with this token. Unless the lease holds the feed, the error is
// [ErrClaimLost].
func (c *Client) AcknowledgeFeed(ctx context.Context, name string, lease LeaseID, token string) error {
	if err := cmp.Or(checkFeedName(name), checkText(reasonInvalidToken, "the token", token)); err != nil {
		return err
	}

	_, err := invoke(ctx, c, write, &pb.AcknowledgeFeedRequest{Name: name, Lease: uint64(lease), Token: token}, stubs.AcknowledgeFeed)
	return err
}

func feedChangeOf(message *pb.FeedChange) *FeedChange {
	item := message.GetItem()
	change := &FeedChange{Kind: changeKinds[message.GetKind()], Key: item.GetKey(), Version: item.GetVersion()}
	if change.Kind == ChangePut {
		change.Entry = entryOf(item)
	}
	if message.TimeMs != 0 {
		change.Time = optionalTime(&message.TimeMs)
	}
	return change
}

func checkFeedName(name string) error {
	return checkText(reasonInvalidRequest, "the feed's name", name)
}
