package kvstore

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// LeaseID identifies a lease. No lease has the id 0.
type LeaseID uint64

// LeaseInfo describes a lease.
type LeaseInfo struct {
	ID LeaseID
	// GrantedTTL is the time that the grant and each renewal allow.
	GrantedTTL time.Duration
	// TTL is the time left, rounded up to whole seconds.
	TTL time.Duration
	// Owner is the user who was granted the lease. It is empty without authentication.
	Owner string
	// Keys holds up to 1,000 attached keys that the user may read. It requires [WithAttachedKeys].
	Keys []string
	// MoreKeys is true if Keys may be incomplete.
	MoreKeys bool
}

// WithLease attaches the key to a lease, so that the key is removed when the lease ends. If the lease has already
// ended, the error is [ErrLeaseNotFound]. It excludes [WithTTL] and [WithKeepTTL]. For Put, OpPut and their variants.
func WithLease(id LeaseID) Option {
	return option("WithLease", callPut|callOpPut, func(o *options) { o.lease = (*uint64)(&id) })
}

// WithAttachedKeys also lists the lease's keys, which reads every shard. For GetLease.
func WithAttachedKeys() Option {
	return option("WithAttachedKeys", callGetLease, func(o *options) { o.attachedKeys = true })
}

// HasLease holds if the key exists and is attached to this lease.
func HasLease(key string, id LeaseID) Condition {
	return condition(key, &pb.Condition{Test: &pb.Condition_Lease{Lease: uint64(id)}}, nil)
}

// GrantLease creates a lease that expires after ttl unless the caller renews it. The ttl is rounded up to whole
// seconds. [Client.NewLease] also renews the lease. Options: [WithRequestID].
func (c *Client) GrantLease(ctx context.Context, ttl time.Duration, options ...Option) (LeaseID, error) {
	request, err := grantLease(ttl, options)
	return grantLeaseMethod.call(ctx, c, request, err)
}

// RenewLeases restarts the TTLs of leases, and returns the leases that have ended or never existed.
func (c *Client) RenewLeases(ctx context.Context, ids ...LeaseID) ([]LeaseID, error) {
	return renewLeasesMethod.call(ctx, c, &pb.RenewLeasesRequest{Ids: convertIDs[uint64](ids)}, nil)
}

// RevokeLease ends a lease, and returns after its keys are deleted. It returns false if the lease had already ended,
// possibly because of an earlier attempt of the same call.
func (c *Client) RevokeLease(ctx context.Context, id LeaseID) (bool, error) {
	return revokeLeaseMethod.call(ctx, c, &pb.RevokeLeaseRequest{Id: uint64(id)}, nil)
}

// GetLease describes a lease. It returns nil and no error if the lease has ended. Options: [WithAttachedKeys].
func (c *Client) GetLease(ctx context.Context, id LeaseID, options ...Option) (*LeaseInfo, error) {
	request, err := getLease(id, options)
	return getLeaseMethod(id).call(ctx, c, request, err)
}

// GrantLease is the pipelined form of [Client.GrantLease].
func (s *Session) GrantLease(ctx context.Context, ttl time.Duration, options ...Option) *Pending[LeaseID] {
	request, err := grantLease(ttl, options)
	return grantLeaseMethod.start(ctx, s, request, err)
}

// RenewLeases is the pipelined form of [Client.RenewLeases].
func (s *Session) RenewLeases(ctx context.Context, ids ...LeaseID) *Pending[[]LeaseID] {
	return renewLeasesMethod.start(ctx, s, &pb.RenewLeasesRequest{Ids: convertIDs[uint64](ids)}, nil)
}

// RevokeLease is the pipelined form of [Client.RevokeLease].
func (s *Session) RevokeLease(ctx context.Context, id LeaseID) *Pending[bool] {
	return revokeLeaseMethod.start(ctx, s, &pb.RevokeLeaseRequest{Id: uint64(id)}, nil)
}

// GetLease is the pipelined form of [Client.GetLease].
func (s *Session) GetLease(ctx context.Context, id LeaseID, options ...Option) *Pending[*LeaseInfo] {
	request, err := getLease(id, options)
	return getLeaseMethod(id).start(ctx, s, request, err)
}

// ListLeases iterates over the user's leases, or over all leases for an administrator. Each page is a separate call.
// Options: [WithPageSize].
func (c *Client) ListLeases(ctx context.Context, given ...Option) iter.Seq2[*LeaseInfo, error] {
	return func(yield func(*LeaseInfo, error) bool) {
		o, err := collect(callListLeases, given)
		if err != nil {
			yield(nil, err)
			return
		}
		for request := (&pb.ListLeasesRequest{Limit: o.pageSize}); ; {
			page, err := invoke(ctx, c, read, request, stubs.ListLeases)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, lease := range page.GetLeases() {
				info := &LeaseInfo{ID: LeaseID(lease.Id), GrantedTTL: durationOf(lease.GrantedTtl), TTL: durationOf(lease.Ttl), Owner: lease.Owner}
				if !yield(info, nil) {
					return
				}
			}
			if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
				return
			}
		}
	}
}

func grantLease(ttl time.Duration, given []Option) (*pb.GrantLeaseRequest, error) {
	seconds, ttlErr := ttlSeconds(ttl)
	o, err := checked(callGrantLease, given)
	return &pb.GrantLeaseRequest{Ttl: seconds, RequestId: o.requestID}, cmp.Or(ttlErr, err)
}

func getLease(id LeaseID, given []Option) (*pb.GetLeaseRequest, error) {
	o, err := collect(callGetLease, given)
	return &pb.GetLeaseRequest{Id: uint64(id), Keys: o.attachedKeys}, err
}

func convertIDs[To, From ~uint64](ids []From) (converted []To) {
	for _, id := range ids {
		converted = append(converted, To(id))
	}
	return converted
}

var grantLeaseMethod = method[*pb.GrantLeaseRequest, pb.GrantLeaseResponse, LeaseID]{
	kind:   write,
	unary:  stubs.GrantLease,
	result: func(answer *pb.GrantLeaseResponse, err error) (LeaseID, error) { return LeaseID(answer.GetId()), err },
}

var renewLeasesMethod = method[*pb.RenewLeasesRequest, pb.RenewLeasesResponse, []LeaseID]{
	kind:  write,
	unary: stubs.RenewLeases,
	result: func(answer *pb.RenewLeasesResponse, err error) ([]LeaseID, error) {
		return convertIDs[LeaseID](answer.GetEnded()), err
	},
}

var revokeLeaseMethod = method[*pb.RevokeLeaseRequest, pb.RevokeLeaseResponse, bool]{
	kind:   write,
	unary:  stubs.RevokeLease,
	result: func(answer *pb.RevokeLeaseResponse, err error) (bool, error) { return answer.GetRevoked(), err },
}

// getLeaseMethod takes the id because the response does not repeat it.
func getLeaseMethod(id LeaseID) *method[*pb.GetLeaseRequest, pb.GetLeaseResponse, *LeaseInfo] {
	return &method[*pb.GetLeaseRequest, pb.GetLeaseResponse, *LeaseInfo]{
		kind:  read,
		unary: stubs.GetLease,
		result: func(answer *pb.GetLeaseResponse, err error) (*LeaseInfo, error) {
			if errors.Is(err, ErrLeaseNotFound) {
				return nil, nil
			}
			if err != nil {
				return nil, err
			}
			return &LeaseInfo{
				ID: id, GrantedTTL: durationOf(answer.GetGrantedTtl()), TTL: durationOf(answer.GetTtl()),
				Owner: answer.GetOwner(), Keys: answer.GetKeys(), MoreKeys: answer.GetMoreKeys(),
			}, nil
		},
	}
}
