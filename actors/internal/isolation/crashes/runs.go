package crashes

import (
	"encoding/binary"
	"hash/fnv"
	"log/slog"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
	"github.com/quern-io/quern/internal/text/shell"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// This file says which calls, messages and tasks need marks, and applies the decisions to them.

const (
	// CallsID stands for the calls of a grain where operators give the ID of a message.
	CallsID = "calls"

	// ParkedText begins the stored error of a parked message. That contains evidenceText, unless release 0.5.0 has
	// parked the message, and becomes releasedText after a retry. The error of a suspect ends with delayedText.
	// These texts are a stored format, which earlier releases read and write too.
	ParkedText   = "CRASHES_NODE: "
	evidenceText = " has ended a process with "
	releasedText = "its handler has crashed nodes, and an operator has retried it"
	delayedText  = "so its next try is delayed"

	// longDelay is the delay of a message that keeps failing. One that must wait longer counts as having failed many times.
	longDelay = 5 * minute
	// markedChain is the number of messages in a chain that get a mark because its first sender had one.
	markedChain = 8
)

// Run describes a call, a message or a task.
type Run struct {
	// ID is the same for all tries; see [Run.Identify].
	ID     uint64 `json:"id,string"`
	Kind   string `json:"kind"`
	Key    string `json:"key"`
	Method string `json:"method"`
	// Message is false for a call.
	Message bool `json:"message,omitempty"`
}

// MessageRun describes a message or a task.
func MessageRun(grain kind.Address, m *storev1.MessageRecord) Run {
	handler := record.Handler(m)
	if handler == fanout.MethodEntry { // the subscriber's method ends the name; see fanout.Name
		handler = m.GetName()[strings.LastIndexByte(m.GetName(), '/')+1:]
	}
	run := Run{Kind: grain.Kind, Key: grain.Key, Method: m.GetKind() + "/" + handler, Message: true}
	if m.GetName() != "" && m.GetTask().GetMaxAttempts() == 1 && !m.GetTask().GetEnded() {
		run.Identify(0, xxhash.Sum64String(m.GetName())) // a queue starts such a task for each attempt of one job
	} else {
		run.Identify(uint64(m.GetOriginShard()), m.GetOriginNumber())
	}
	return run
}

// Identify sets the ID of a run, given two numbers that distinguish it from the others at its grain. The IDs
// are stored, so a release that computes other ones forgets the suspects and the stopped runs.
func (r *Run) Identify(a, b uint64) {
	text := strconv.AppendBool([]byte(r.Kind+"\x00"+r.Key+"\x00"), r.Message)
	h := fnv.New64a()
	_, _ = h.Write(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(text, a), b)) // never fails
	r.ID = h.Sum64()
}

// Grain returns the address of the run's grain.
func (r *Run) Grain() kind.Address { return kind.Address{Kind: r.Kind, Key: r.Key} }

// Remedy tells an operator what to do about a stopped call.
func (r *Run) Remedy() string {
	return "Fix the handler, and then run: quern grain retry " + shell.Arguments(r.Kind, r.Key, CallsID)
}

// DelayRemedy tells an operator how to end the delay of a suspect.
func (r *Run) DelayRemedy() string {
	if r.Message {
		return `Unless it is a job, "quern grain retry" ends the delay. For the message's ID, run: quern grain show ` + shell.Arguments(r.Kind, r.Key)
	}
	return "To end the delay, run: quern grain retry " + shell.Arguments(r.Kind, r.Key, CallsID)
}

func (r *Run) log(to *slog.Logger) *slog.Logger {
	return to.With(slog.String("kind", r.Kind), slog.String("key", r.Key), slog.String("method", r.Method))
}

func (e *entry) refusal() *failure.Error {
	if e.Message {
		return failure.New(failure.HandlerFailed, "%s", ParkedText+e.Method+evidenceText+e.Evidence)
	}
	return failure.New(failure.HandlerFailed, "this call of %s on %q is refused because it has crashed nodes with %s. %s", e.Method, e.Key, e.Evidence, e.Remedy())
}

// AdmitCall decides about a call. If its handler may run, [Ledger.End] must follow.
func (l *Ledger) AdmitCall(r Run, resent bool) Decision {
	d := l.admit(r, resent, 0)
	if d.Wait && l.shard.Stopping() {
		return Decision{Err: failure.New(failure.Stopping, "the node is stopping; nothing was done")}
	}
	return d
}

// Refusal returns the error for a step of a transaction if an equal call or step has been stopped.
func (l *Ledger) Refusal(r Run) error {
	if e := l.entries[r.ID]; e != nil && e.Stopped {
		return e.refusal()
	}
	return nil
}

// LostAgain reports whether the shard has just had a repeated loss. The reads of watchers and the visits of passes
// then count as resent. They resume after every loss, although they were hardly ever running.
func (l *Ledger) LostAgain() bool { return l.lostAgainWithin(minute) }

func (l *Ledger) lostAgainWithin(period int64) bool {
	n := len(l.losses)
	return n >= 2 && l.shard.Now()-l.losses[n-1].At < period
}

// inBacklog reports whether a message that was due at the given time may have caused the last loss. Such a message
// is near the front of the backlog, so the marks end after some seconds. They limit a grain to one message per commit.
func (l *Ledger) inBacklog(due int64) bool {
	n := len(l.losses)
	if n == 0 || due > l.losses[n-1].At {
		return false
	}
	if l.backlogEnds == 0 {
		l.backlogEnds = l.shard.Now() + int64(n)*10*second
	}
	return l.shard.Now() < l.backlogEnds
}

// MarksSent reports whether a message that the current turn sends needs a mark. It could otherwise run before the turn
// is durable, and its crash would count against the sender. The argument chain counts the messages that have led to it.
func (l *Ledger) MarksSent(sent *kind.Message, chain uint32) bool {
	return chain < markedChain && (l.current != nil || (sent.Ran.At != 0 && l.inBacklog(sent.Ran.At)))
}

// AdmitMessage is like [Ledger.AdmitCall]. The argument marked comes from [Ledger.MarksSent]. If the decision has an
// error, the message has been changed, so that it waits.
func (l *Ledger) AdmitMessage(grain kind.Address, m *storev1.MessageRecord, marked bool) Decision {
	if ParkedWithoutEvidence(m) {
		l.Unpark(grain, m)
	}
	if Parked(m) {
		m.Failures = max(m.GetFailures(), record.ManyFailures)
		m.NextAtMs = kind.MaxDue
		return Decision{Err: failure.New(failure.HandlerFailed, "%s", m.GetFailure()), Stopped: true}
	}
	due := m.GetSentAtMs()
	if m.GetTask() == nil {
		due = max(due, min(m.GetDueAtMs(), m.GetNextAtMs()))
	}
	again := marked || l.inBacklog(due)
	if !again && lossesOf(m) == 0 && !l.Watches(grain) && !l.marksReminders() {
		return Decision{}
	}
	d := l.admitStored(grain, m, again)
	switch {
	case d.Err == nil:
	case d.Stopped:
		m.Failures = max(m.GetFailures(), record.KeepsFailing)
		m.NextAtMs = l.shard.Now() + longDelay
	case d.Err.RetryAfter.Milliseconds() > longDelay:
		m.Failures = max(m.GetFailures(), record.ManyFailures)
	default: // a message that has failed keeps its place, and is listed as stuck from the third time
		m.Failures = max(m.GetFailures(), uint32(min(d.Lost, record.KeepsFailing)))
	}
	return d
}

// MayMarkTask reports whether an attempt of a task needs [Ledger.AdmitTask].
func (l *Ledger) MayMarkTask(grain kind.Address, m *storev1.MessageRecord) bool {
	return lossesOf(m) > 0 || (l.Active() && (m.GetTask().GetAttempt() > 0 || l.Watches(grain)))
}

// AdmitTask is like [Ledger.AdmitMessage] for an attempt of a task.
func (l *Ledger) AdmitTask(grain kind.Address, m *storev1.MessageRecord) Decision {
	if !l.Active() && lossesOf(m) == 0 {
		return Decision{}
	}
	interrupted := m.GetTask().GetAttempt() > m.GetFailures()
	d := l.admitStored(grain, m, interrupted)
	if d.Stopped {
		m.Failures += record.KeepsFailing // so that all releases list it as stuck; see Unpark
		m.NextAtMs = kind.MaxDue
	}
	return d
}

func (l *Ledger) admitStored(grain kind.Address, m *storev1.MessageRecord, again bool) Decision {
	run := MessageRun(grain, m)
	d := l.admitReminder(grain, m)
	if !d.Wait && d.Err == nil {
		d = l.admit(run, again, lossesOf(m))
	}
	if d.Stopped {
		run.log(l.shard.Log()).Error("the handler of a message crashes the node; parking the message until quern grain retry")
		m.Failure = d.Err.Message
		l.Forget(grain, m)
	} else if d.Err != nil {
		m.Failure = record.FailureText(d.Err)
		m.NextAtMs = l.shard.Now() + d.Err.RetryAfter.Milliseconds()
	}
	return d
}

// Delayed reports whether a message waits because it is a suspect.
func Delayed(m *storev1.MessageRecord) bool { return strings.HasSuffix(m.GetFailure(), delayedText) }

// lossesOf returns the number of losses that a message itself has recorded.
func lossesOf(m *storev1.MessageRecord) int {
	lost := int(m.GetTask().GetCrashes())
	if m.GetFailure() == releasedText || Delayed(m) {
		return max(lost, 1)
	}
	return lost
}

// Parked reports whether a message must not run until an operator retries it.
func Parked(m *storev1.MessageRecord) bool { return strings.HasPrefix(m.GetFailure(), ParkedText) }

// ParkedWithoutEvidence reports whether release 0.5.0 has parked a message.
func ParkedWithoutEvidence(m *storev1.MessageRecord) bool {
	return Parked(m) && !strings.Contains(m.GetFailure(), evidenceText)
}

// Unpark lets a message run again if it is parked or delayed. The caller makes it due.
func (l *Ledger) Unpark(grain kind.Address, m *storev1.MessageRecord) {
	for _, run := range []Run{MessageRun(grain, m), remindersRun(grain, m)} {
		if e := l.entries[run.ID]; e != nil {
			e.release()
		}
	}
	if !Parked(m) {
		return
	}
	m.Failure = releasedText
	if m.GetTask() != nil && !m.GetTask().GetEnded() { // crashes do not use up the attempts of a task
		m.Failures -= min(m.GetFailures(), record.KeepsFailing)
	}
}

// Forget removes the entry of a message that has been parked or dropped.
func (l *Ledger) Forget(grain kind.Address, m *storev1.MessageRecord) {
	if e := l.entries[MessageRun(grain, m).ID]; e != nil {
		l.remove(e)
		l.change()
	}
}
