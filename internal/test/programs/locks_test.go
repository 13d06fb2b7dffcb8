package programs_test

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/spec"
)

// This file performs spec.Script.Locked. Each run of such a job also acts for the run before it, as if that run had
// hung and now went on, so the two always overlap.

// maxLockedJobs keeps a grain from being guarded by too many locks. Further jobs take no lock.
const maxLockedJobs = 12

// lockedRuns has the latest run of each job that has got its lock, by the job's ID.
type lockedRuns struct {
	mu     sync.Mutex
	latest map[string]*lockedRun
	kills  atomic.Int64 // see cluster.kills
}

// lockedRun is one run of a job. Its methods do nothing if it is nil.
type lockedRun struct {
	turn    jobTurn
	guard   handles.Guard
	earlier *lockedRun // may be nil
	kills   int64      // the number of kills before the run
	// wrong describes the first thing that the earlier run could still do.
	wrong string
}

var lockOptions = handles.LockOptions{TTL: 24 * time.Hour, Wait: -1}

// begin takes the lock of a job, and returns nil if the job takes none.
func (all *lockedRuns) begin(t jobTurn, script *spec.Script) (*lockedRun, error) {
	if !script.Locked || !all.admit(t.ID()) {
		return nil, nil
	}
	kills := all.kills.Load()
	lock := handles.NewLock(t, t.ID())
	grant, err := lock.Grant(t, lockOptions)
	for isTransient(err) && t.Err() == nil {
		time.Sleep(retryPause)
		grant, err = lock.Grant(t, lockOptions)
	}
	if err != nil {
		return nil, err
	}
	run := &lockedRun{turn: t, guard: handles.Guard{Lock: lock.Key(), Token: grant.Token}, kills: kills}
	all.mu.Lock()
	run.earlier = all.latest[t.ID()]
	all.latest[t.ID()] = run
	all.mu.Unlock()

	if !grant.Held {
		run.wrong = "the run has to wait for its lock"
	}
	if earlier := run.earlier; earlier != nil {
		run.expect("renew", lock.Renew(t, earlier.guard.Token, time.Hour), failure.NotHolder)
		run.expect("release", lock.Release(t, earlier.guard.Token), failure.NotHolder)
		// This call goes to the earlier run's node. Unlike a real process, a killed one answers from its memory while it closes.
		if earlier.kills == all.kills.Load() {
			_, err := handles.NewLock(earlier.turn, lock.Key()).Grant(t, lockOptions)
			run.expect("regain the lock", err, failure.FencedToken)
		}
	}
	return run, nil
}

// admit reports whether a job may take a lock.
func (all *lockedRuns) admit(id string) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.latest == nil {
		all.latest = make(map[string]*lockedRun)
	}
	_, known := all.latest[id]
	if !known && len(all.latest) < maxLockedJobs {
		all.latest[id] = nil
		known = true
	}
	return known
}

// expect notes an action of the earlier run that has not failed for the given reason.
func (r *lockedRun) expect(action string, err error, want failure.Reason) {
	if r.wrong == "" && !errors.Is(err, want) && !isTransient(err) {
		r.wrong = fmt.Sprintf("the earlier run has tried to %s, and got %v", action, err)
	}
}

// guardOf returns the guard for the write of an action, or nil.
func (r *lockedRun) guardOf(a spec.Action) *handles.Guard {
	if r == nil || a.Op != spec.Invoke {
		return nil
	}
	return &r.guard
}

// wrote checks that a call which has succeeded, if only as a replay, has fenced the earlier run.
func (r *lockedRun) wrote(a spec.Action) {
	if r.guardOf(a) == nil || r.earlier == nil {
		return
	}
	for _, s := range a.Call.Steps {
		if s.Method != spec.Read {
			_, err := writes[spec.Write].Guarded(r.earlier.guard).Call(r.turn, r.turn.Afresh(), s.To, spec.Script{})
			r.expect("write to "+s.To, err, failure.FencedToken)
		}
	}
}

// end returns what the run has seen of its lock. Half of the scripts leave the lock to the next run, as a crash does.
func (r *lockedRun) end(script *spec.Script) string {
	if r == nil {
		return spec.SoleHolder
	}
	if script.ID%2 == 0 {
		_ = handles.NewLock(r.turn, r.guard.Lock).Release(r.turn, r.guard.Token) // otherwise the next run takes it over
	}
	if r.wrong != "" {
		return r.wrong
	}
	return spec.SoleHolder
}
