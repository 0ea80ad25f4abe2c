package kvstore

import (
	"cmp"
	"context"
	"iter"
	"math"
	"slices"
	"strings"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// How much of an error's text a job keeps.
const jobErrorBytesMax = 512

// QueueInfo holds the size of a queue. The counts are read one after the other, and each stops at 1,000,000.
type QueueInfo struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	Name string
	// Due is the number of jobs that wait for a worker.
	Due int
	// Claimed is the number of jobs that workers have claimed.
	Claimed int
	// Delayed is the number of jobs that wait for their delay or backoff.
	Delayed int
	// Dead is the number of dead letters.
	Dead int
	// OldestDue is how long the oldest due job has been due. It is 0 if there is none.
	OldestDue time.Duration
}

// ClaimJobs claims due jobs, oldest first. If there are none, it waits, and returns no jobs if the wait ends. Each attempt
// may take the wait plus [Config.Timeout]. The caller must finish, fail or renew each job before its claim expires, which
// [Client.Work] does automatically. Options: [WithLimit], [WithTTL] (30 s by default), [WithWait].
func (c *Client) ClaimJobs(ctx context.Context, queue string, options ...Option) ([]*Job, error) {
	o, err := collect(callClaimJobs, options)
	if err = cmp.Or(err, checkQueueName(queue)); err != nil {
		return nil, err
	}
	request := &pb.ClaimJobsRequest{Queue: queue, Ttl: o.ttl, Wait: o.waitSeconds}
	if o.limit != nil {
		request.Limit = new(uint32(min(*o.limit, math.MaxUint32)))
	}

	response, err := longPoll(ctx, c, request.Wait, request, stubs.ClaimJobs)
	var jobs []*Job
	for _, job := range response.GetJobs() {
		jobs = append(jobs, jobOf(job))
	}
	return jobs, err
}

// RenewClaims extends the claims of up to 100 jobs, and returns the jobs whose claims have ended. Options: [WithTTL]
// (30 s by default).
func (c *Client) RenewClaims(ctx context.Context, jobs []*Job, options ...Option) (lost []*Job, err error) {
	o, err := collect(callRenewClaims, options)
	if err != nil {
		return nil, err
	}
	request := &pb.RenewClaimsRequest{Claims: make([]string, len(jobs)), Ttl: o.ttl}
	for i, job := range jobs {
		if request.Claims[i], err = claimOf(job); err != nil {
			return nil, err
		}
	}

	response, err := invoke(ctx, c, write, request, stubs.RenewClaims)
	for _, job := range jobs {
		if slices.Contains(response.GetLost(), job.Claim) {
			lost = append(lost, job)
		}
	}
	return lost, err
}

// FailJob ends a claim without finishing its job, and reports whether the job has become a dead letter. That happens
// after the last delivery, or if cause is [Permanent]. Otherwise the job returns after its backoff, with the first 512
// bytes of the text of cause, which may be nil. If the claim has ended, possibly because of an earlier attempt of the same
// call, the error is [ErrClaimLost].
func (c *Client) FailJob(ctx context.Context, job *Job, cause error) (dead bool, err error) {
	claim, err := claimOf(job)
	if err != nil {
		return false, err
	}
	request := &pb.FailJobRequest{Claim: claim, Permanent: isPermanent(cause)}
	if cause != nil {
		// An error may quote arbitrary data, which must not make the request invalid or too large.
		text := cause.Error()
		request.Error = strings.ToValidUTF8(text[:min(len(text), jobErrorBytesMax)], "?")
	}

	response, err := invoke(ctx, c, write, request, stubs.FailJob)
	return response.GetDead(), err
}

// RetryDeadJobs enqueues the dead letters with these ids again, and none without ids. It returns their number, even after
// an error. Each page is a separate call, and the number omits the jobs of an attempt whose response was lost.
func (c *Client) RetryDeadJobs(ctx context.Context, queue string, ids ...string) (retried int, err error) {
	if len(ids) == 0 {
		return 0, checkQueueName(queue)
	}
	return c.retryDead(ctx, queue, ids)
}

// RetryAllDeadJobs is like [Client.RetryDeadJobs], for all dead letters of the queue.
func (c *Client) RetryAllDeadJobs(ctx context.Context, queue string) (retried int, err error) {
	return c.retryDead(ctx, queue, nil)
}

func (c *Client) retryDead(ctx context.Context, queue string, ids []string) (retried int, err error) {
	if err := cmp.Or(checkQueueName(queue), checkText(reasonInvalidRequest, "the job's id", ids...)); err != nil {
		return 0, err
	}

	for request := (&pb.RetryDeadJobsRequest{Queue: queue, Ids: ids}); ; {
		page, err := invoke(ctx, c, write, request, stubs.RetryDeadJobs)
		retried += int(page.GetRetried())
		if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
			return retried, err
		}
	}
}

// ListQueues iterates over the queues that have jobs or dead letters. Each page is a separate call.
func (c *Client) ListQueues(ctx context.Context) iter.Seq2[*QueueInfo, error] {
	return func(yield func(*QueueInfo, error) bool) { c.queuePager(ctx, "").yieldAll(ctx, c, yield) }
}

// GetQueue counts the jobs of one queue, which may be empty.
func (c *Client) GetQueue(ctx context.Context, queue string) (*QueueInfo, error) {
	if err := checkQueueName(queue); err != nil {
		return nil, err
	}
	return c.queuePager(ctx, queue).next(ctx, c)
}

// queuePager reads one queue, or all queues if the name is empty.
func (c *Client) queuePager(ctx context.Context, name string) *pager[QueueInfo] {
	return newPager(options{}, func(_ *uint32, token string) (queues []*QueueInfo, next string, err error) {
		page, err := invoke(ctx, c, read, &pb.ListQueuesRequest{Queue: name, PageToken: token}, stubs.ListQueues)
		for _, queue := range page.GetQueues() {
			queues = append(queues, &QueueInfo{
				Name: queue.Name, Due: int(queue.Due), Claimed: int(queue.Claimed), Delayed: int(queue.Delayed), Dead: int(queue.Dead),
				OldestDue: time.Duration(queue.OldestDueSeconds * float64(time.Second)),
			})
		}
		return queues, page.GetNextPageToken(), err
	})
}

func checkQueueName(queue string) error {
	if queue == "" {
		return invalid(reasonInvalidRequest, `the queue's name is empty; it must have 1 to 128 ASCII letters, digits, ".", "_" or "-"`)
	}
	return checkText(reasonInvalidRequest, "the queue's name", queue)
}
