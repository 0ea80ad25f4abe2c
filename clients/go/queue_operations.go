package kvstore

import (
	"cmp"
	"context"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const enqueues = callEnqueue | callOpEnqueue

// WithDelay sets the time until the job is due, which is rounded up to whole seconds and is at most 366 days. For
// Enqueue, OpEnqueue and their variants.
func WithDelay(delay time.Duration) Option {
	return secondsOption("WithDelay", enqueues, delay, func(o *options, seconds uint32) { o.delaySeconds = seconds })
}

// WithMaxDeliveries sets the number of deliveries after which a failed job becomes a dead letter, from 1 to 1,000. The
// default is 10. For Enqueue, OpEnqueue and their variants.
func WithMaxDeliveries(deliveries uint32) Option {
	return option("WithMaxDeliveries", enqueues, func(o *options) { o.maxDeliveries = &deliveries })
}

// WithBackoff sets the time until the job returns after its first failure, which is rounded up to whole seconds and is at
// most a day. Each further failure doubles the time, up to an hour or this value. The default is 5 s. For Enqueue,
// OpEnqueue and their variants.
func WithBackoff(backoff time.Duration) Option {
	return secondsOption("WithBackoff", enqueues, backoff, func(o *options, seconds uint32) { o.backoffSeconds = &seconds })
}

// Enqueue encodes value like [Client.Put], adds it to a queue as a job, and returns the job's id. Options: [WithDelay],
// [WithMaxDeliveries], [WithBackoff], [WithRequestID].
func (c *Client) Enqueue(ctx context.Context, queue string, value any, options ...Option) (string, error) {
	text, err := encode(value)
	if err != nil {
		return "", err
	}
	return c.EnqueueText(ctx, queue, text, options...)
}

// EnqueueText is like Enqueue, but takes already encoded JSON text.
func (c *Client) EnqueueText(ctx context.Context, queue, text string, options ...Option) (string, error) {
	o, err := checked(callEnqueue, options)
	if err != nil {
		return "", err
	}

	result, err := c.Txn(ctx, Do(opEnqueue(queue, text, o, nil)), WithRequestID(*o.requestID))
	if err != nil {
		return "", err
	}
	return result.Results[0].JobID, nil
}

// OpEnqueue adds a job to a queue, like [Client.Enqueue]. Options: [WithDelay], [WithMaxDeliveries], [WithBackoff].
func OpEnqueue(queue string, value any, options ...Option) Operation {
	text, err := encode(value)
	operation := OpEnqueueText(queue, text, options...)
	operation.err = cmp.Or(err, operation.err)
	return operation
}

// OpEnqueueText is like OpEnqueue, but takes already encoded JSON text.
func OpEnqueueText(queue, text string, options ...Option) Operation {
	o, err := collect(callOpEnqueue, options)
	return opEnqueue(queue, text, o, err)
}

func opEnqueue(queue, text string, o options, err error) Operation {
	enqueue := &pb.EnqueueOperation{Queue: queue, Value: text, Delay: o.delaySeconds, MaxDeliveries: o.maxDeliveries, Backoff: o.backoffSeconds}
	return Operation{
		message: &pb.Operation{Kind: &pb.Operation_Enqueue{Enqueue: enqueue}},
		err:     cmp.Or(err, checkQueueName(queue), checkText(reasonInvalidJSON, "the value", text)),
	}
}

// OpFinish removes a claimed job. If the claim has ended, the whole transaction fails with [ErrClaimLost], so its other
// writes are applied at most once for each job. It is allowed only in [Do], and only if [Otherwise] writes nothing.
func OpFinish(job *Job) Operation {
	claim, err := claimOf(job)
	if err != nil {
		return Operation{err: err}
	}
	return Operation{message: &pb.Operation{Kind: &pb.Operation_Finish{Finish: &pb.FinishOperation{Claim: claim}}}, finishes: job.finish}
}

// Enqueue adds a job to a queue on commit, like [OpEnqueue]. The server assigns the job's id at the commit, so use
// [Client.Txn] if you need the id. Options: [WithDelay], [WithMaxDeliveries], [WithBackoff].
func (t *Transaction) Enqueue(queue string, value any, options ...Option) {
	t.bufferJob(queue, OpEnqueue(queue, value, options...))
}

// EnqueueText is like Enqueue, but takes already encoded JSON text.
func (t *Transaction) EnqueueText(queue, text string, options ...Option) {
	t.bufferJob(queue, OpEnqueueText(queue, text, options...))
}

// Finish removes a claimed job on commit, like [OpFinish]. If the claim has ended, nothing is written, and the
// transaction fails with [ErrClaimLost].
func (t *Transaction) Finish(job *Job) {
	operation := OpFinish(job)
	t.bufferJob(operation.message.GetFinish().GetClaim(), operation)
}

// bufferJob buffers an enqueue or a finish. The name appears in the error for a write after the transaction's end.
func (t *Transaction) bufferJob(name string, operation Operation) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.acceptsWrite(name) {
		t.fail(operation.err)
		t.jobs = append(t.jobs, operation)
	}
}
