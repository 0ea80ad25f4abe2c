package kvstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
)

// The delay between polls of a build doubles, because each poll contacts every shard.
const (
	buildPollFirst = 20 * time.Millisecond
	buildPollMax   = time.Second
)

// build is an index or a history policy, which becomes ready in the background.
type build interface {
	buildName() string
	isReady() bool
}

func (i *IndexInfo) buildName() string { return i.Name }
func (i *IndexInfo) isReady() bool     { return i.Ready }

func (p *HistoryPolicy) buildName() string { return p.Prefix }
func (p *HistoryPolicy) isReady() bool     { return p.Ready }

// awaitBuild polls until the build is ready or dropped, or ctx ends. It ignores transient errors, so that the wait
// outlasts elections and restarts.
func awaitBuild[B build](ctx context.Context, c *Client, noun, name string, list func(context.Context) ([]B, error)) (B, error) {
	var none B
	for delay := buildPollFirst; ; delay = min(2*delay, buildPollMax) {
		c.pause(ctx, delay)
		if ended := endOf(ctx); ended != nil {
			failure := &Error{
				Message:  fmt.Sprintf("stopped waiting for %s %q, whose build continues: %v", noun, name, ended),
				Metadata: map[string]string{noun: name},
			}
			failure.endedBy(ended)
			return none, failure
		}

		poll, cancel := context.WithTimeout(ctx, c.timeout)
		builds, err := list(poll)
		cancel()
		if failure, ok := errors.AsType[*Error](err); ok && (failure.retryable() || failure.Code == codes.DeadlineExceeded) {
			continue
		}
		if err != nil {
			return none, err
		}

		position := slices.IndexFunc(builds, func(each B) bool { return each.buildName() == name })
		if position < 0 {
			return none, &Error{
				Code: codes.FailedPrecondition, Reason: reasonFailedPrecondition, Metadata: map[string]string{noun: name},
				Message: fmt.Sprintf("%s %q was dropped before its build was complete", noun, name),
			}
		}
		if builds[position].isReady() {
			return builds[position], nil
		}
	}
}
