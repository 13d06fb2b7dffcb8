package actors

import (
	"time"

	"github.com/quern-io/quern/failure"
)

// refuseDeferred returns STORE_UNAVAILABLE to the calls that wait for an epoch, if the store is not responding.
func (r *Runtime) refuseDeferred(now time.Time) {
	err := r.epochRaiser.Overdue(now)
	if err == nil {
		return
	}
	for _, s := range r.shards {
		s.box.post(func() {
			if s.ownership.phase == raising {
				s.ownership.deferred.fail(err)
			}
		})
	}
}

// RaiseEpochs ends the current activation of every serving shard. It is meant for a node that was
// unable to prove its ownership for a while. Operations in progress get OUTCOME_UNKNOWN. Later
// operations wait for at most 5 s, and then get STORE_UNAVAILABLE. Each shard raises its epoch with
// a compare-and-set, and reloads its states. If another node has raised a shard's epoch in the
// meantime, this node loses the shard. RaiseEpochs does not wait for the shards to raise their
// epochs or reload.
func (r *Runtime) RaiseEpochs(why error) {
	err := failure.Wrap(why, failure.OutcomeUnknown, "the store was temporarily unreachable; the operation may have been applied")
	for _, s := range r.shards {
		s.box.post(func() { s.ownership.reload(err) })
	}
}
