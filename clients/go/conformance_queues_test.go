package kvstore_test

import (
	"context"
	"errors"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// A loop that has not received what its step expects ends after this time.
const loopStepTimeout = time.Minute

var queueSteps = map[any]func(*caseRun, context.Context, map[string]any) (map[string]any, error){
	"enqueue": (*caseRun).enqueue, "claim_jobs": (*caseRun).claimJobs, "renew_claims": (*caseRun).renewClaims, "fail_job": (*caseRun).failJob,
	"retry_dead_jobs": (*caseRun).retryDeadJobs, "list_queues": (*caseRun).listQueues, "work": (*caseRun).work,
}

// text returns a literal or saved string in a case.
func (r *caseRun) text(value any) string {
	if saved, given := value.(map[string]any); given {
		value = r.kept[saved["saved"].(string)]
	}
	return value.(string)
}

func (r *caseRun) job(claim any) *kvstore.Job { return &kvstore.Job{Claim: r.text(claim)} }

func (r *caseRun) enqueue(ctx context.Context, step map[string]any) (map[string]any, error) {
	id, err := r.client.EnqueueText(ctx, step["queue"].(string), step["value"].(string), r.options(step)...)
	return map[string]any{"id": id}, err
}

func (r *caseRun) claimJobs(ctx context.Context, step map[string]any) (map[string]any, error) {
	jobs, err := r.client.ClaimJobs(ctx, step["queue"].(string), r.options(step)...)
	return shapeOfJobs(jobs), err
}

func (r *caseRun) renewClaims(ctx context.Context, step map[string]any) (map[string]any, error) {
	var jobs []*kvstore.Job
	for _, claim := range step["claims"].([]any) {
		jobs = append(jobs, r.job(claim))
	}

	lost, err := r.client.RenewClaims(ctx, jobs, r.options(step)...)
	var claims []any
	for _, job := range lost {
		claims = append(claims, job.Claim)
	}
	return map[string]any{"lost": claims}, err
}

func jobFailure(step map[string]any, message string) error {
	if step["permanent"] == true {
		return kvstore.Permanent(errors.New(message))
	}
	return errors.New(message)
}

func (r *caseRun) failJob(ctx context.Context, step map[string]any) (map[string]any, error) {
	dead, err := r.client.FailJob(ctx, r.job(step["claim"]), jobFailure(step, step["message"].(string)))
	return map[string]any{"dead": dead}, err
}

func (r *caseRun) retryDeadJobs(ctx context.Context, step map[string]any) (map[string]any, error) {
	given, hasIDs := step["ids"].([]any)
	if !hasIDs {
		retried, err := r.client.RetryAllDeadJobs(ctx, step["queue"].(string))
		return map[string]any{"retried": number(retried)}, err
	}

	var ids []string
	for _, id := range given {
		ids = append(ids, r.text(id))
	}

	retried, err := r.client.RetryDeadJobs(ctx, step["queue"].(string), ids...)
	return map[string]any{"retried": number(retried)}, err
}

func (r *caseRun) listQueues(ctx context.Context, step map[string]any) (map[string]any, error) {
	queue, err := r.client.GetQueue(ctx, step["queue"].(string))
	if err != nil {
		return nil, err
	}
	return map[string]any{
		"name": queue.Name, "due": number(queue.Due), "claimed": number(queue.Claimed), "delayed": number(queue.Delayed), "dead": number(queue.Dead),
	}, nil
}

func (r *caseRun) work(ctx context.Context, step map[string]any) (map[string]any, error) {
	ctx, stop := context.WithTimeout(ctx, loopStepTimeout)
	defer stop()
	calls, failures := int(r.unsigned(step["calls"])), uint32(r.unsigned(step["failures"]))

	var jobs []*kvstore.Job
	err := r.client.Work(ctx, step["queue"].(string), func(ctx context.Context, job *kvstore.Job) error {
		if jobs = append(jobs, job); len(jobs) == calls {
			stop()
		}
		if job.Deliveries <= failures {
			return jobFailure(step, "failed")
		}
		if counter, given := step["counter"].(string); given {
			return countAndFinish(ctx, r.client, counter, job)
		}
		return nil
	}, r.options(step)...)

	if err == nil && len(jobs) != calls {
		r.t.Fatalf("the handler was called %d times, want %d", len(jobs), calls)
	}
	return shapeOfJobs(jobs), err
}

func countAndFinish(ctx context.Context, client *kvstore.Client, counter string, job *kvstore.Job) error {
	return client.Transact(ctx, func(t *kvstore.Transaction) error {
		t.Add(counter, 1)
		t.Finish(job)
		return nil
	})
}

func shapeOfJobs(jobs []*kvstore.Job) map[string]any {
	var items []any
	for _, job := range jobs {
		items = append(items, map[string]any{
			"id": job.ID, "value": job.Text, "claim": job.Claim, "deliveries": number(int(job.Deliveries)),
			"max_deliveries": number(int(job.MaxDeliveries)), "time_ms": number(uint64(job.Time.UnixMilli())), "last_error": job.LastError,
		})
	}
	return map[string]any{"items": items, "count": number(len(items))}
}
