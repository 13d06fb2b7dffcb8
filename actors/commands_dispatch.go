package actors

import (
	"sync"
	"time"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/internal/wire/op"
)

// batchDispatch takes the slices of a batch to their shards. One goroutine enters each shard in turn
// and runs the slice there, so it holds only one shard at a time. If a shard is busy, the dispatch tries
// that shard once more at the end, and then puts the slice into the shard's mailbox.
//
// The submitting goroutine runs the dispatch, unless the batch has commands for user-defined kinds.
// Their handlers may never return, so a worker or an op.Host runs such a dispatch. If it has not finished
// after scatterAfter, a timer scatters the remaining slices to the mailboxes of their shards, and
// reports the slices that have run.
type batchDispatch struct {
	batch *commandBatch
	ahead prefetcher
	timed bool // the timer is used, so mu must be held for the fields below it

	mu sync.Mutex
	// due is the time since clockOrigin at which the timer must scatter the slices, or 0 if no timed
	// dispatch is running. A dispatch that ends leaves the timer armed for later dispatches of the recycled
	// batch, because setting a timer may wake a thread.
	due   time.Duration
	armed bool
	timer *time.Timer

	todo []*commandSlice
	next int // the slices in todo before this index have been taken
	// ran holds the slices that have had their turns and do not wait for a commit. Those before the
	// index in the field reported have been reported.
	ran      []*commandSlice
	reported int
}

// scatterAfter is how long a slow handler can delay the other shards' slices of its batch.
const scatterAfter = 5 * time.Millisecond

// begin starts the dispatch of a batch that has been divided.
func (d *batchDispatch) begin(b *commandBatch, userCode bool, host op.Host) {
	d.batch, d.timed = b, userCode && len(b.slices) > 1
	d.todo, d.next = d.todo[:0], 0
	d.ran, d.reported = d.ran[:0], 0
	for i := range b.slices {
		d.todo = append(d.todo, &b.slices[i])
	}
	if !userCode {
		d.Run()
	} else if host == nil || b.worthWorker() || !host.Take(d) {
		d.Start()
	}
}

// largeBatch is the number of commands whose turns take much longer than waking a worker.
const largeBatch = 32

// worthWorker reports whether the batch should not occupy its host, which reads all calls of a connection. If
// replies wait for commits, the host could not send them at the end of the batch anyway.
func (b *commandBatch) worthWorker() bool {
	return b.rt.durable && len(b.places) >= largeBatch && parallel.Enabled()
}

// Start implements op.Job.
func (d *batchDispatch) Start() { d.batch.rt.workers.Run(d) }

// quickCommand is the time up to which a command is so cheap that it should stay on its host's processor.
// Workers would keep moving the shards between the caches.
const quickCommand = 2 * time.Microsecond

// Allowance implements op.Job. If replies wait for commits, workers are cheaper for a large batch, because
// the commits then grow larger.
func (d *batchDispatch) Allowance() time.Duration {
	if d.batch.rt.durable {
		return 0
	}
	return time.Duration(len(d.batch.places)) * quickCommand
}

// Run implements job and op.Job.
func (d *batchDispatch) Run() {
	b := d.batch
	var (
		entered   *shard
		ran, busy *commandSlice // the outcome of the latest slice, which take has not recorded yet
	)
	defer func() { // also runs if a turn ends the goroutine
		if entered != nil {
			reason := recover()
			if _, lost := reason.(kind.Lost); !lost { // as in mailbox.drive
				entered.box.recover(reason)
			}
		}
		d.scatter(ran)
		b.release(1)
	}()
	r := b.rt.takeRunner()
	b.resolve(r)
	d.ahead.begin(b)
	now := time.Since(clockOrigin)
	if d.timed {
		d.startTimer(now)
	}
	late := b.deadline != 0 && b.deadline <= int64(now)
	for {
		p := d.take(ran, busy)
		if ran, busy = nil, nil; p == nil {
			break
		}
		if d.ahead.active() {
			d.ahead.advance(int(p.to))
		}
		switch s := p.shard; {
		case late:
			p.leaveFrom(int(p.from))
			ran = p
		case s.box.enter():
			entered = s
			if waits := s.runSlice(r, p, now); !waits {
				ran = p
			}
			if s.needsFlush || s.gate.mustCommit() {
				s.endQuantum()
			}
			s.checkInvariants()
			entered = nil
			s.box.leave()
		case p.retried:
			p.enqueue()
		default:
			p.retried, busy = true, p
		}
	}
	b.slices[0].shard.putRunner(r)
}

// runSlice runs a slice in a shard that the dispatch has entered, and reports whether the slice waits at the
// gate. The argument now is the time since clockOrigin at which the dispatch began.
func (s *shard) runSlice(r *commandRunner, p *commandSlice, now time.Duration) (waits bool) {
	s.clock.beginAt(now)
	if !s.free() {
		p.leaveFrom(int(p.from))
		return false
	}
	s.current, r.call.slices[0] = r.call, p
	flags := r.turn(s, p)
	waits = s.gate.delaySlice(p, flags)
	s.current = nil
	if t := s.ownership.leaseTerm(); t != nil && !waits {
		p.term, p.activation = t, s.activation
	}
	return waits
}

func (d *batchDispatch) startTimer(now time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer == nil {
		d.timer = time.AfterFunc(scatterAfter, d.timerFired)
	} else if !d.armed {
		d.timer.Reset(scatterAfter)
	}
	d.due, d.armed = now+scatterAfter, true
}

// timerFired scatters the slices if a dispatch is running and is due.
func (d *batchDispatch) timerFired() {
	d.mu.Lock()
	switch left := d.due - time.Since(clockOrigin); {
	case d.due == 0:
		d.armed = false
	case left > 0:
		d.timer.Reset(left)
	default:
		d.armed = false
		d.batch.open.Add(1) // the dispatch is still counted, because it has not reset d.due
		d.mu.Unlock()
		d.scatter(nil)
		d.batch.release(1)
		return
	}
	d.mu.Unlock()
}

// take records a slice that has run, or a slice whose shard was busy. Both may be nil. It returns the
// next slice, or nil if no slice remains.
func (d *batchDispatch) take(ran, busy *commandSlice) (p *commandSlice) {
	if d.timed {
		d.mu.Lock()
	}
	if ran != nil {
		d.ran = append(d.ran, ran)
	}
	if busy != nil {
		d.todo = append(d.todo, busy)
	}
	if d.next < len(d.todo) {
		p = d.todo[d.next]
		d.next++
	}
	if d.timed {
		d.mu.Unlock()
	}
	return p
}

// scatter puts the slices that have not been taken into the mailboxes of their shards, and reports the
// slices that have run. The argument is a further slice that has run, or nil.
func (d *batchDispatch) scatter(last *commandSlice) {
	d.mu.Lock()
	if last != nil {
		d.ran = append(d.ran, last)
	}
	todo, ran := d.todo[d.next:], d.ran[d.reported:]
	d.next, d.reported = len(d.todo), len(d.ran)
	d.due = 0
	d.mu.Unlock()
	d.report(ran)
	for _, p := range todo {
		p.enqueue()
	}
}

// report finishes slices that have had their turns, if their leases are still valid. It reads the
// clock once for all of them, because each reading takes a system call.
func (d *batchDispatch) report(ran []*commandSlice) {
	b := d.batch
	var (
		from, to uint32 // adjacent slices are reported together
		now      time.Duration
		read     bool
		unproven []*commandSlice
	)
	for _, p := range ran {
		if p.term != nil {
			if !read {
				now, read = b.rt.cfg.Clock(), true
			}
			if !b.rt.leases.Covers(p.term, now) {
				unproven = append(unproven, p)
				continue
			}
		}
		if p.from != to {
			b.finish(from, to)
			from = p.from
		}
		to = p.to
	}
	b.finish(from, to)
	for _, p := range unproven { // last, because this may run a shard while the reading of the clock grows old
		p.prove()
	}
}
