package controller

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/lease"
)

const (
	never = time.Duration(math.MaxInt64)
	// lockBatch is the number of locks that one call writes, and renewBatch is the number that one
	// call renews. Each number is the most that fits in one transaction of the authority.
	// raiseBatch is the number of epochs that one call raises in the store.
	lockBatch  = 32
	renewBatch = 64
	raiseBatch = 128
	// callTimeout bounds one call to the authority, and raiseTimeout one call to the store.
	callTimeout  = 5 * time.Second
	raiseTimeout = 5 * time.Second
	// patientTimeout bounds a read for which a busy authority has needed more than the usual timeout.
	patientTimeout = 10 * time.Second
	// peerTimeout bounds the queries to peers before an epoch is raised.
	peerTimeout = 500 * time.Millisecond
	// leaveTimeout bounds each of the last steps of Leave once the caller's context has ended.
	leaveTimeout = 2 * time.Second
	// membershipTimeout bounds a call that joins, announces a state or leaves, while the authority is slow.
	membershipTimeout = 20 * time.Second
)

// callKind is a category of calls. Each category has its own concurrency limit.
type callKind int

const (
	creating callKind = iota
	acquiring
	releasing
	raising
	renewing
	callKinds
)

// callLimits limits the concurrent calls of each kind. Further requests wait for a later cycle. At
// most one request per shard and kind is waiting.
var callLimits = [callKinds]int{creating: 2, acquiring: 4, releasing: 4, raising: 4, renewing: 64}

// write is a request to write one lock. The function in its answer field passes the result to the
// lease machine.
type write struct {
	session cluster.Session
	lock    cluster.LockWrite
	answer  func(c *core, outcome lease.Outcome, index uint64)
}

// pendingCalls holds the lease machine's requests that have not been sent yet, and counts the
// calls in flight.
type pendingCalls struct {
	writes   [callKinds][]write
	raises   []lease.Raise
	renewals []lease.Renew
	inFlight [callKinds]int
	// creates holds the shards whose creation is queued or in flight. The lease machine repeats that request
	// without waiting for its outcome.
	creates map[uint32]bool
	// patient counts the renewals in flight that have patientTimeout.
	patient int
}

// add queues a request.
func (w *pendingCalls) add(c *core, d lease.Decision) {
	switch d := d.(type) {
	case lease.Create:
		if w.creates[d.Shard] {
			return
		}
		w.creates[d.Shard] = true
		w.writes[creating] = append(w.writes[creating], write{
			lock:   cluster.LockWrite{Shard: d.Shard},
			answer: func(c *core, _ lease.Outcome, _ uint64) { delete(c.pending.creates, d.Shard) },
		})
	case lease.Acquire:
		w.writes[acquiring] = append(w.writes[acquiring], write{
			session: cluster.Session(d.Session), lock: lockWrite(d.Shard, d.Index, d.Value),
			answer: func(c *core, o lease.Outcome, index uint64) { c.do(c.m.Acquired(c.now(), d, o, index)) },
		})
	case lease.Rewrite:
		// To rewrite a lock that the session holds, acquire the lock again.
		w.writes[acquiring] = append(w.writes[acquiring], write{
			session: cluster.Session(d.Session), lock: lockWrite(d.Shard, d.Index, d.Value),
			answer: func(c *core, o lease.Outcome, index uint64) { c.do(c.m.Rewritten(c.now(), d, o, index)) },
		})
	case lease.Release:
		c.ctl.stats.released(d.Value.Clean != lease.Clean{})
		w.writes[releasing] = append(w.writes[releasing], write{
			session: cluster.Session(d.Session), lock: lockWrite(d.Shard, d.Index, d.Value),
			answer: func(c *core, o lease.Outcome, index uint64) {
				c.released(d, o, index)
				c.do(c.m.Released(c.now(), d))
			},
		})
	case lease.Raise:
		w.raises = append(w.raises, d)
	case lease.Renew:
		w.renewals = append(w.renewals, d)
	}
}

// send starts calls for the queued requests, within callLimits.
func (c *core) send(ctx context.Context) {
	for _, k := range []callKind{creating, acquiring, releasing} {
		for len(c.pending.writes[k]) > 0 && c.pending.inFlight[k] < callLimits[k] {
			c.sendWrites(ctx, k)
		}
	}
	for len(c.pending.raises) > 0 && c.pending.inFlight[raising] < callLimits[raising] {
		n := min(len(c.pending.raises), raiseBatch)
		raises := c.pending.raises[:n:n]
		c.pending.raises = c.pending.raises[n:]
		c.call(ctx, raising, raiseTimeout, func(ctx context.Context) func(*core) { return c.ctl.raiseEpochs(ctx, raises) })
	}
	for _, p := range c.pending.renewals {
		c.sendRenewal(ctx, p)
	}
	c.pending.renewals = nil
}

// call runs the given function in a goroutine with a timeout. That function returns a second
// function, which the controller's loop then runs to handle the result.
func (c *core) call(ctx context.Context, k callKind, timeout time.Duration, ask func(context.Context) func(*core)) {
	ctl := c.ctl
	c.pending.inFlight[k]++
	ctl.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		answer := ask(ctx)
		cancel()
		ctl.events.post(func(c *core) {
			c.pending.inFlight[k]--
			answer(c)
		})
	})
}

// lockTimeout returns the timeout for calls that concern locks. A lease is measured from the start
// of the call, so a response that arrives after this timeout would grant a lease that has already
// expired. It also limits the other calls for which a takeover waits, because they may hang on a former leader.
func (ctl *Controller) lockTimeout() time.Duration {
	return min(ctl.record.LockDelay*9/10, callTimeout)
}

func (c *core) sendWrites(ctx context.Context, k callKind) {
	waiting := c.pending.writes[k]
	n := 1
	for n < min(len(waiting), lockBatch) && waiting[n].session == waiting[0].session {
		n++
	}
	writes := waiting[:n:n]
	c.pending.writes[k] = waiting[n:]
	ctl := c.ctl
	c.call(ctx, k, ctl.lockTimeout(), func(ctx context.Context) func(*core) {
		session, locks := writes[0].session, make([]cluster.LockWrite, len(writes))
		for i := range writes {
			locks[i] = writes[i].lock
		}
		var (
			results []cluster.Result
			err     error
		)
		switch k {
		case creating:
			results, err = ctl.cfg.Authority.Create(ctx, locks)
			ctl.noteCall("create", err)
		case acquiring:
			results, err = ctl.cfg.Authority.Acquire(ctx, session, locks)
			ctl.noteCall("acquire", err)
		default:
			results, err = ctl.cfg.Authority.Release(ctx, session, locks)
			ctl.noteCall("release", err)
		}
		return func(c *core) {
			if k != releasing {
				c.health.locking.note(locks[0], err, c.now())
			}
			c.lockWritesDone(session, writes, results, err)
		}
	})
}

// lockWritesDone passes the result of each request to the lease machine, and then handles a lost
// session.
func (c *core) lockWritesDone(session cluster.Session, writes []write, results []cluster.Result, err error) {
	for i := range writes {
		outcome, index := lease.Unknown, uint64(0)
		if i < len(results) {
			outcome, index = leaseOutcome(results[i].Verdict), results[i].Index
		}
		writes[i].answer(c, outcome, index)
	}
	switch {
	case errors.Is(err, cluster.ErrSessionLost):
		c.sessionFoundLost(session)
	case errors.Is(err, cluster.ErrUnreachable) && !errors.Is(err, context.DeadlineExceeded):
		c.rereadTable() // the next try waits for a read; after a timeout, noteLeader starts one
	}
}

func leaseOutcome(v cluster.Verdict) lease.Outcome {
	switch v {
	case cluster.Done:
		return lease.Done
	case cluster.Unknown:
		return lease.Unknown
	default:
		return lease.Refused
	}
}

// sendRenewal renews leases in batches. The result of each batch is handled separately.
func (c *core) sendRenewal(ctx context.Context, p lease.Renew) {
	ctl := c.ctl
	// Few renewals are patient, because the timeouts of the others reveal a former leader.
	timeout, patient := ctl.lockTimeout(), p.LateCounts && c.pending.patient == 0
	if patient {
		timeout = patientTimeout
	}
	if !patient && ctl.large() && ctl.unanswered.Load() && c.pending.inFlight[renewing] > 0 && c.leaseEnd() == never {
		// No lease is left to save, so one renewal at a time is enough to notice that the
		// authority is back.
		ctl.stats.renewalsFailed.Inc()
		return
	}
	for locks := range slices.Chunk(p.Locks, renewBatch) {
		batch := p
		batch.Locks = locks
		if c.pending.inFlight[renewing] >= callLimits[renewing] {
			// So many renewals are hanging that starting another would not help. The next renewal
			// is due soon anyway.
			ctl.stats.renewalsFailed.Inc()
			continue
		}
		if patient {
			c.pending.patient++
		}
		c.call(ctx, renewing, timeout, func(ctx context.Context) func(*core) {
			shards := make([]uint32, len(locks))
			for i, h := range locks {
				shards[i] = h.Shard
			}
			results, err := ctl.cfg.Authority.CheckHeld(ctx, cluster.Session(p.Session), shards)
			ctl.noteCall("prove", err)
			return func(c *core) {
				if patient {
					c.pending.patient--
				}
				c.renewalDone(batch, results)
			}
		})
	}
}

// renewalDone passes the result of one batch to the lease machine, omitting the locks whose state
// is unknown.
func (c *core) renewalDone(p lease.Renew, results []cluster.Result) {
	var (
		locks   []lease.LockID
		missing []uint32
	)
	for i, r := range results {
		if r.Verdict == cluster.Done || r.Verdict == cluster.Gone {
			locks = append(locks, p.Locks[i])
		}
		if r.Verdict == cluster.Gone {
			missing = append(missing, r.Shard)
		}
	}
	if len(locks) == 0 {
		c.ctl.stats.renewalsFailed.Inc()
		return
	}
	c.ctl.stats.renewalsOK.Inc()
	p.Locks = locks
	held := c.m.Holding()
	c.do(c.m.Renewed(c.now(), p, missing))
	if len(missing) > 0 {
		c.rereadTable()
	}
	// If no lock is held any more, the session has probably ended, and renewing the session might
	// not reveal its end for several seconds. A new session is cheap, so open one now. Do not
	// replace the session if this node itself released its last locks while the renewal was in
	// flight.
	session := cluster.Session(p.Session)
	if held > 1 && len(missing) == len(locks) && len(missing) > 1 && session == c.session && c.m.Holding() == 0 {
		c.sessionFoundLost(session)
	}
}
