package spec

import (
	"fmt"
	"slices"
)

// A job is a run of a slow handler, or an attempt of a task. Each of its calls is an event of its own, and so is
// its end. The request or the message that has caused the job stays in its place until then.
type job struct {
	turn

	key    string
	script *Script
	task   bool
	// ticket is that of the client's request, or 0 if a message has caused the job.
	ticket int
	// waiting is as in a draft.
	waiting []string

	// next is the index of the next action.
	next int
	// replays is set if one of the job's writes has been refused, which every later run will be told too.
	replays bool
}

// busy reports whether a slow handler of a grain is running. A task does not occupy its grain.
func (w *world) busy(key string) bool {
	for _, j := range w.jobs {
		if j.key == key && !j.task {
			return true
		}
	}
	return false
}

func (w *world) beginSlowCall(ticket int, in invocation) {
	s := in.Steps[0]
	// An unfinished call belongs to its user, who is stored under the idempotency key, within reach of a purge.
	// That record is kept a little longer than a result, so that it outlasts the results of the handler's writes.
	if in.caller.User != "" {
		in.expires++
		w.remember(in, result{reply: unfinished, named: []string{s.To}})
	}
	t := turn{id: in.id, caller: in.caller, now: w.hour, due: w.hour}
	w.jobs[t.id] = job{turn: t, key: s.To, script: s.Script, ticket: ticket, waiting: w.draft(s.To).waiting}
}

func (w *world) beginSlowMessage(m message) {
	w.jobs[m.id] = job{turn: w.turnOf(m), key: m.to, script: m.script, waiting: w.draft(m.to).waiting}
}

func (w *world) beginAttempt(m message) {
	w.jobs[m.id] = job{turn: w.turnOf(m), key: m.to, script: m.script, task: true}
}

// nextCall returns the call that a job makes next, or nil.
func (j job) nextCall() *Call {
	if j.next == len(j.script.Actions) {
		return nil
	}
	return j.script.Actions[j.next].Call
}

func (w *world) mayContinue(j job) bool {
	return j.nextCall() == nil || !w.mustWait(j.nextCall())
}

// continueJob makes a job's next call, or ends the job.
func (w *world) continueJob(id string) {
	j := w.jobs[id]
	delete(w.jobs, id)

	// A fault can interrupt a job at any point. That does not count as a failure, and the job runs again from the
	// start, with the same ID.
	if w.faulty && w.either() {
		return
	}
	// A canceled attempt may stop at any point. Its own grain rejects its writes, but other grains do not check.
	c := j.nextCall()
	if j.task && w.grain(j.key).find(id) == nil {
		writesOwnGrain := func(s Step) bool { return s.To == j.key && s.Method != Read }
		if c == nil || slices.ContainsFunc(c.Steps, writesOwnGrain) || w.either() {
			return
		}
	}

	// Each run gets the job's lock at once, with a token of its own. An earlier run can then neither renew, release nor
	// regain the lock, and cannot write to a grain that has accepted a write of the later run, if only as a replay.
	// Tokens have no other effect: a write is replayed under any later token.
	if c == nil && j.script.Locked {
		j.seen = append(slices.Clone(j.seen), SoleHolder)
	}

	switch {
	case c != nil:
		w.jobs[id] = w.callFrom(j)
	case j.task:
		w.endAttempt(j)
	default:
		w.endSlowHandler(j)
	}
}

// callFrom makes a job's next call. The call takes effect at once, and stays even if the job fails later.
func (w *world) callFrom(j job) job {
	a := j.script.Actions[j.next]
	in := invocation{Call: a.Call, id: fmt.Sprint(j.id, ".", j.next), caller: Caller{Key: j.key, User: j.caller.User}}

	// A write gets an idempotency key from the job's ID and its position among the job's writes to that grain. So
	// later runs get a replay of its reply or its refusal. Reads, transactions that only read, and writes through
	// Afresh run again.
	if a.isReplayed() {
		position := 0
		for _, earlier := range j.script.Actions[:j.next] {
			if earlier.isReplayed() && earlier.Call.keeper() == in.keeper() {
				position++
			}
		}
		in.idempotencyKey = fmt.Sprint(j.work(), "#", position)
		// The results of a message's or a task's writes are kept for as long as it is pending, or its work is
		// unfinished.
		in.expires = forever
		if j.ticket != 0 {
			in.expires = w.hour + Retention
			in.id += fmt.Sprint("@", w.hour)
			if c := w.requests[j.ticket].call; c != nil && c.IdempotencyKey != "" {
				w.edit(j.key).results[c.logName()] = result{reply: Reply(j.id), called: []string{j.key}}
			}
		}
	}

	var reply Reply
	if j.readsBeforeWrite() {
		reply = w.readOrRecall(fmt.Sprint(j.work(), ".", j.next), in)
	} else {
		reply = w.invoke(in)
	}
	// If a fault loses the reply, the job repeats the call.
	if w.faulty && w.either() {
		return j
	}
	j.seen = append(slices.Clone(j.seen), string(reply))
	j.replays = j.replays || (reply == Refused && a.isReplayed())
	j.next++
	return j
}

// readsBeforeWrite reports whether a job's next call only reads, and a later one writes to one of its grains.
func (j job) readsBeforeWrite() bool {
	read := j.nextCall()
	writesThere := func(s Step) bool {
		return s.Method != Read && slices.ContainsFunc(read.Steps, func(r Step) bool { return r.To == s.To })
	}
	return !read.Writes() && slices.ContainsFunc(j.script.Actions[j.next+1:], func(a Action) bool {
		return a.isReplayed() && slices.ContainsFunc(a.Call.Steps, writesThere)
	})
}

// readOrRecall performs a read that the job's own write may have changed. It may get the reply of an earlier run
// instead. The programs of sums.go check that it does whenever the result depends on that.
func (w *world) readOrRecall(name string, in invocation) Reply {
	earlier := w.observed[name]
	for _, reply := range earlier {
		if w.either() {
			return reply
		}
	}
	reply := w.invoke(in)
	if !slices.Contains(earlier, reply) {
		w.observed[name] = append(slices.Clone(earlier), reply)
	}
	return reply
}

// work returns the ID that a job's writes derive their keys from. The tasks for one piece of work share it, also
// after one of them has ended or was canceled, and in another cluster.
func (j job) work() string {
	if j.script.Resumable {
		return fmt.Sprint("work ", j.script.ID, " of ", j.key)
	}
	return j.id
}

func (a Action) isReplayed() bool { return a.Op == Invoke && a.Call.Writes() }

// endSlowHandler performs the rest of a slow handler's script, which means the same as in any other handler.
func (w *world) endSlowHandler(j job) {
	d := w.draft(j.key)
	d.waiting = j.waiting
	if j.ticket == 0 {
		w.handle(*d.find(j.id), j.turn, d)
		return
	}
	in := w.invocationOf(w.requests[j.ticket])
	t := j.turn
	t.id = fmt.Sprint("ticket ", j.ticket)
	reply, ok := t.run(d, j.script)
	if ok {
		w.succeed(in, reply, d)
	} else {
		w.reject(in, failure{j.key, reply})
	}
	w.answer(j.ticket, reply)
}

// endAttempt ends an attempt. A reply or a refusal ends its task, and the grain then receives the result exactly
// once. After a failure, the task runs again unless it has used up its attempts. A "not now" uses up none.
func (w *world) endAttempt(j job) {
	m := w.edit(j.key).find(j.id)
	reply := Saw(j.seen)
	switch {
	case j.script.failsAt(w.hour) && m.attempts != 1:
		m.attempts = max(0, m.attempts-1)
		m.retryAt = w.hour + 1
		return
	case j.script.failsAt(w.hour) && j.replays:
		reply = Replayed
	case j.script.failsAt(w.hour):
		reply = Failed
	case j.script.putsOffAt(w.hour):
		m.retryAt = w.hour + 1
		return
	case j.script.Has(Refuse):
		reply = Refused
	}
	m.note = NoteResult(m.name, reply)
	m.ended = w.hour
}
