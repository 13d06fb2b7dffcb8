package handles

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// MaxManyKeys is the maximum number of keys in one call to [AddMany].
const MaxManyKeys = 10_000

// AddMany adds deltas[i] to the counter keys[i], or adds 1 to each counter if deltas is nil. It
// returns the new values in the order of the keys. AddMany is much cheaper than calling
// [Counter.Add] for each key. The Invoker is a node or a client.
//
// The additions are independent. If some additions fail, the other additions still take effect,
// and AddMany returns a [*ManyError]. Any other error is a *failure.Error that applies to the
// whole call.
func AddMany(ctx context.Context, to Invoker, keys []string, deltas []int64) ([]int64, error) {
	reply := &quernv1.CounterServiceAddManyResponse{}
	op := &Operation{
		Method:  invoke.CounterAddMany,
		Request: &quernv1.CounterServiceAddManyRequest{Keys: keys, Deltas: deltas},
		Reply:   reply,
	}
	if err := to.Invoke(ctx, op); err != nil {
		return nil, err
	}
	if len(reply.GetValues()) != len(keys) {
		return nil, failure.New(failure.OutcomeUnknown, "the reply has %d values for %d keys", len(reply.GetValues()), len(keys))
	}
	if len(reply.GetFailures()) == 0 {
		return reply.GetValues(), nil
	}
	all := &ManyError{Keys: len(keys)}
	for _, f := range reply.GetFailures() {
		all.Failed = append(all.Failed, KeyFailure{Index: int(f.GetIndex()), Err: invoke.AddFailed(f)})
	}
	return reply.GetValues(), all
}

// ManyError reports which keys of an [AddMany] call failed. The additions to all other keys took
// effect.
type ManyError struct {
	// Keys is the total number of keys in the call.
	Keys int
	// Failed lists the keys that failed.
	Failed []KeyFailure
}

// KeyFailure is the error for one key.
type KeyFailure struct {
	// Index is the key's index in the call.
	Index int
	Err   *failure.Error
}

// Error implements error.
func (e *ManyError) Error() string {
	return fmt.Sprintf("quern: %d of %d keys failed; first error: %v", len(e.Failed), e.Keys, e.Failed[0].Err)
}

// Outcome returns Unknown, because part of the call may have taken effect. The errors in Failed
// report the outcome for each key that failed.
func (e *ManyError) Outcome() failure.Outcome { return failure.Unknown }

// Unwrap lets errors.Is and errors.As find the error of each key.
func (e *ManyError) Unwrap() []error {
	all := make([]error, len(e.Failed))
	for i, f := range e.Failed {
		all[i] = f.Err
	}
	return all
}
