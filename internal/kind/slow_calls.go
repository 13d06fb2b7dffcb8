package kind

import "slices"

// This file finds out whether a run is waiting for a grain, either in one long call or by polling.

// callWatch follows the calls of a [SlowRun]. Each call of SlowRun.AwaitsGrain begins a new round.
type callWatch struct {
	round uint64
	// newer and older count the calls in progress that began in this round, and before it.
	newer, older int
	// polled is set if a call has failed in this round, or has repeated one of the latest questions.
	polled bool
	latest [4]uint64
}

// BeginCall records a call to a grain. Its result must be passed to EndCall.
func (r *SlowRun) BeginCall() (round uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls.newer++
	return r.calls.round
}

// EndCall records the end of a call.
func (r *SlowRun) EndCall(round uint64, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w := &r.calls
	if round == w.round {
		w.newer--
	} else {
		w.older--
	}
	w.polled = w.polled || err != nil
}

// NoteQuestion records the hash of a read's grain, method and request.
func (r *SlowRun) NoteQuestion(hash uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w := &r.calls
	if slices.Contains(w.latest[:], hash) {
		w.polled = true
		return
	}
	copy(w.latest[1:], w.latest[:])
	w.latest[0] = hash
}

// AwaitsGrain reports whether the run has polled since the previous call of AwaitsGrain, or has been in one call to
// a grain for all that time. The first result is always false.
func (r *SlowRun) AwaitsGrain() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	w := &r.calls
	awaits := w.round > 0 && (w.older > 0 || w.polled)
	w.round++
	w.older += w.newer
	w.newer, w.polled = 0, false
	return awaits
}
