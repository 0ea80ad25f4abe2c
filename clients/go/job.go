package kvstore

import (
	"errors"
	"sync/atomic"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Job is one delivery of a queue's job. The methods that take a Job need only its Claim.
type Job struct {
	// ID is the same in all deliveries, so it can serve as an idempotency key for other systems.
	ID string
	// Text is the job's JSON text, byte for byte as it was enqueued. [AsJob] decodes it.
	Text string
	// Claim identifies this delivery.
	Claim string
	// Deliveries is the number of this delivery, from 1.
	Deliveries uint32
	// MaxDeliveries is the number of the last delivery.
	MaxDeliveries uint32
	// Time is when the job was enqueued.
	Time time.Time
	// LastError is the error of the last [Client.FailJob], if any.
	LastError string

	finish *finishState // nil unless Work has claimed the job; shared by copies of the Job
}

func jobOf(message *pb.Job) *Job {
	return &Job{
		ID: message.Id, Text: message.Value, Claim: message.Claim, Deliveries: message.Deliveries,
		MaxDeliveries: message.MaxDeliveries, Time: optionalTime(&message.TimeMs), LastError: message.LastError,
	}
}

// AsJob decodes a job with the rules of [As]. The Metadata["key"] of an [ErrDecode] is the job's id.
func AsJob[T any](job *Job) (T, error) {
	return decodeAs[T](&Entry{Key: job.ID, Text: job.Text})
}

// claimOf validates the claim of a job, which the application may have built.
func claimOf(job *Job) (string, error) {
	if job == nil {
		return "", invalid(reasonInvalidRequest, "the job is nil; pass a job from Work or ClaimJobs")
	}
	return job.Claim, checkText(reasonInvalidToken, "the claim", job.Claim)
}

// Permanent marks the error of a job's handler, so that the job becomes a dead letter even if it has deliveries left.
// The result has the text of err, and may be wrapped. Permanent(nil) is nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return permanentError{err}
}

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

func isPermanent(err error) bool {
	_, found := errors.AsType[permanentError](err)
	return found
}

// finishState tracks the transactions that finish a job, so that the worker loop neither finishes the job again nor
// mistakes its ended claim for a lost one.
type finishState struct {
	inFlight    atomic.Int32
	isCommitted atomic.Bool
}

// mayBeCommitted reads inFlight first, because a transaction sets isCommitted before it decrements inFlight.
func (s *finishState) mayBeCommitted() bool { return s.inFlight.Load() > 0 || s.isCommitted.Load() }

// beginFinishes records that a transaction with these operations is in flight. The caller must call end.
func beginFinishes(operations []Operation) (end func(isCommitted bool)) {
	var states []*finishState
	for _, operation := range operations {
		if state := operation.finishes; state != nil {
			state.inFlight.Add(1)
			states = append(states, state)
		}
	}

	return func(isCommitted bool) {
		for _, state := range states {
			if isCommitted {
				state.isCommitted.Store(true)
			}
			state.inFlight.Add(-1)
		}
	}
}
