package crashes

import (
	"hash/fnv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/fanout"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file turns calls and messages into runs, and applies the verdicts to them.

// Call describes a call of a user-defined kind, a read for its watchers or followers, the visit of a pass, or the
// steps of a transaction that run in one turn.
type Call struct {
	Grain   kind.Address
	Method  string
	Command proto.Message
	Steps   []kind.Step // nil unless the call is a transaction
	Resent  bool
	Polled  bool // see Run.Polled
	// Hash returns the hash of the request to a declared method. It may panic, because it runs the user's code.
	Hash func() (kind.Hash, error)
}

// BeginCall is like [Ledger.Begin]. If the error is not nil, the call must fail with it.
func (l *Ledger) BeginCall(c Call) (Verdict, error) {
	if l.entries == nil {
		return Proceed, nil
	}
	run, mayCrash := c.run()
	if !mayCrash {
		return Proceed, nil
	}
	switch verdict := l.Begin(run); {
	case verdict == Refuse:
		return Refuse, failure.New(failure.HandlerFailed, "this call of %s on %q is refused because it has crashed nodes. %s", run.Method, run.Key, run.Remedy())
	case verdict == Wait && l.shard.Stopping():
		return Refuse, failure.New(failure.Stopping, "the node is stopping; nothing was done")
	default:
		return verdict, nil
	}
}

// run describes the call. It returns false if the call runs none of the user's code.
func (c *Call) run() (_ Run, mayCrash bool) {
	hash, mayCrash := c.hash()
	if !mayCrash {
		return Run{}, false
	}
	run := Run{Kind: c.Grain.Kind, Key: c.Grain.Key, Method: c.name(), Polled: c.Polled}
	if c.Resent {
		run.Doubt = LostOnce
	}
	run.Identify(hash.Released, hash.Exact)
	return run, true
}

// name returns what reports call the code that runs.
func (c *Call) name() string {
	if _, visit := c.Command.(*kind.Visit); visit {
		return "an upgrade or an index function of " + c.Grain.Kind
	}
	if c.Steps != nil {
		return "a transaction with " + stepNames(c.Steps)
	}
	return c.Method
}

// hash distinguishes the call from the others at its grain. It returns false if the call runs none of the
// user's code. It leaves it to the turn to report an invalid request or a panic.
func (c *Call) hash() (_ kind.Hash, mayCrash bool) {
	switch q := c.Command.(type) {
	case *kind.Visit: // a grain has one at a time
		return kind.Hash{}, true
	case *quernv1.GrainCommand:
		if strings.HasPrefix(q.GetMethod(), "$") {
			return hashBuiltIn(q)
		}
	}
	defer func() { _ = recover() }()
	hash, err := c.Hash()
	return hash, err == nil
}

// hashBuiltIn is like Call.hash for a method that every kind has. Those that decode a state or an entry run the
// user's upgrades and unmarshalers. The others must always work, because they are the remedies.
func hashBuiltIn(q *quernv1.GrainCommand) (_ kind.Hash, mayCrash bool) {
	switch q.GetMethod() {
	case handles.GrainState, handles.GrainFollow, handles.GrainDelete, kind.MethodEdit:
		h := fnv.New64a()
		_, _ = h.Write(append([]byte(q.GetMethod()+"\x00"), q.GetRequest()...)) // never fails
		return kind.Hash{Released: h.Sum64()}, true
	default:
		return kind.Hash{}, false
	}
}

// stepNames lists the first few methods that a transaction calls.
func stepNames(steps []kind.Step) string {
	var names []string
	for i := range steps {
		if q, ok := steps[i].Command.(*quernv1.GrainCommand); ok && len(names) < 4 {
			names = append(names, q.GetKind()+"/"+q.GetMethod())
		}
	}
	return strings.Join(names, ", ")
}

// The stored error of a message begins with ParkedText while the message is parked, and is releasedText once
// an operator has retried it.
const (
	ParkedText   = "CRASHES_NODE: "
	releasedText = "its handler has crashed nodes, and an operator has retried it"
)

const (
	// A parked message holds back the later messages of its sender for orderedFor milliseconds, about as long
	// as a message that keeps failing.
	orderedFor = 5 * 60_000
	// doubtedChain is the number of messages in a chain that inherit the doubt about its first sender.
	doubtedChain = 8
)

// Parked reports whether a message must not run until an operator retries it.
func Parked(m *storev1.MessageRecord) bool { return strings.HasPrefix(m.GetFailure(), ParkedText) }

// Unpark lets a message run again, as a suspect. It does nothing unless the message is parked.
func Unpark(m *storev1.MessageRecord) {
	if !Parked(m) {
		return
	}
	m.Failure = releasedText
	if m.GetTask() != nil && !m.GetTask().GetEnded() { // crashes do not use up the attempts of a task
		m.Failures -= min(m.GetFailures(), record.KeepsFailing)
	}
}

// MayDoubt reports whether a message needs BeginMessage because of its age or its failures.
func (l *Ledger) MayDoubt(m *storev1.MessageRecord) bool {
	return m.GetFailures() > 0 || m.GetSentAtMs() <= l.activated
}

// BeginMessage is like [Ledger.Begin]. The doubt comes from [Ledger.OfSent], and watched from [Ledger.Watches].
// If the result is Refuse, it has parked the message, in a form that all releases list as stuck.
func (l *Ledger) BeginMessage(grain kind.Address, m *storev1.MessageRecord, doubt Doubt, watched bool) Verdict {
	wasDue := m.GetTask() != nil || min(m.GetDueAtMs(), m.GetNextAtMs()) <= l.activated
	switch {
	case Parked(m):
		m.Failures = max(m.GetFailures(), record.OrderedFailures)
		m.NextAtMs = kind.MaxDue
		return Refuse
	case m.GetFailure() == releasedText:
		doubt = Suspected
	case m.GetSentAtMs() <= l.activated && wasDue && l.inherits():
		doubt = LostOnce
	}
	if doubt == Trusted && !watched {
		return Proceed
	}
	run := messageRun(grain, m, doubt)
	verdict := l.Begin(run)
	if verdict == Refuse {
		m.Failure = ParkedText + run.Method + " is parked"
		m.Failures = max(m.GetFailures(), record.KeepsFailing)
		m.NextAtMs = l.shard.Now() + orderedFor
	}
	return verdict
}

func messageRun(grain kind.Address, m *storev1.MessageRecord, doubt Doubt) Run {
	handler := record.Handler(m)
	if handler == fanout.MethodEntry { // the subscriber's method ends the name; see fanout.Name
		handler = m.GetName()[strings.LastIndexByte(m.GetName(), '/')+1:]
	}
	run := Run{Kind: grain.Kind, Key: grain.Key, Method: m.GetKind() + "/" + handler, Message: true, Doubt: doubt}
	run.Identify(uint64(m.GetOriginShard()), m.GetOriginNumber())
	return run
}

// OfSent returns the doubt about a message that the current turn sends, and that can run before the turn is
// durable. If it ran without a mark, its crash would be blamed on the sender, or on nobody. The argument chain
// is the number of messages that have led to it.
func (l *Ledger) OfSent(sent *kind.Message, chain uint32) Doubt {
	switch {
	case chain >= doubtedChain:
		return Trusted
	case sent.Ran.At != 0 && sent.Ran.At <= l.activated && l.inherits(): // it was stored in a hold
		return LostOnce
	case l.current == nil:
		return Trusted
	case l.current.lost == 0:
		return Unproven
	default:
		return LostOnce
	}
}
