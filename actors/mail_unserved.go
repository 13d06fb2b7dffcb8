package actors

import (
	"log/slog"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/shape"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// A shard can have messages for a kind that its node does not serve: the name is mistyped, the kind
// was removed, or the node runs an older program. A stand-in grain then holds the inbox, so that
// operators can list and drop the messages. The stand-in runs no message, and only marks the due ones
// as stuck. Their times, their counts of failures and their timer stay as they are, so a node that
// serves the kind runs them as soon as it takes over the shard. A kind that the program has dropped
// needs no stand-in; see mail_dropped.go.

// markedAtOnce is the number of messages that one turn of a stand-in marks.
const markedAtOnce = 1000

// standIn is the kind and the state of the stand-in grains. It stores nothing under its own name.
type standIn struct{ Stateless }

func (standIn) Name() string { return "$unserved" }

func (standIn) New() State { return standIn{} }

// Apply implements State.
func (standIn) Apply(*Turn, proto.Message, proto.Message) (bool, error) { return false, kind.ErrMail }

func (g *grain) standsIn() bool {
	_, ok := g.kind.kind.(standIn)
	return ok
}

// unserved reports whether this node has no handlers for the grain's messages.
func (g *grain) unserved() bool { return g.standsIn() || g.ofDroppedKind() }

// mayAnswer reports whether an unserved grain can answer a request about the message with an ID, or about all its
// messages if the ID is empty. If it denies having an ID, other grains delete the results of that work's calls. Only the
// kind could find resumable work in a state, so the grain denies nothing until its kind has ended.
func (ml *mail) mayAnswer(g *grain, ib *inbox, id string) bool {
	if id == "" {
		return ib.size() > 0
	}
	return ib.find(id) != nil || (g.ofDroppedKind() && ml.shard.rt.drops.remaining() == 0)
}

// inboxHolder returns the kind index and the key of the grain that holds an inbox on this node.
func (r *Runtime) inboxHolder(name, key string) (int, string) {
	if index := r.catalog.KnownIndex(name); index >= 0 && r.kinds[index].userCode {
		return index, key
	}
	return r.kinds.standInIndex(), strconv.Itoa(len(name)) + " " + name + key // an operation can name any kind, so no separator would be safe
}

// inboxAddress is like address. For a stand-in, it differs from storedAddress.
func (g *grain) inboxAddress() kind.Address {
	at := g.address()
	return kind.Address{Kind: at.kind, Key: at.key}
}

// address returns the kind and the key under which the grain's messages and timers are stored.
func (g *grain) address() keyID {
	if !g.standsIn() {
		return keyID{g.kind.kind.Name(), g.key}
	}
	length, both, _ := strings.Cut(g.key, " ")
	n, _ := strconv.Atoi(length) // see inboxHolder
	return keyID{both[:n], both[n:]}
}

// fillUnserved continues newCall for a kind that the node does not serve. It fails with UNKNOWN_KIND
// unless the operation lists, retries or drops messages, or purges a grain of a dropped kind.
func (r *Runtime) fillUnserved(op *Operation) (*call, error) {
	var method string
	if command, ok := op.Command.(interface{ GetMethod() string }); ok {
		method = command.GetMethod()
	}
	changes := !op.ReadOnly && (method == invoke.GrainRetry || method == invoke.GrainDrop || method == kind.MethodPurge)
	if (method != invoke.GrainMessages && !changes) || len(op.Kind) > catalog.MaxName || op.Guard != nil {
		return nil, r.catalog.Unknown(op.Kind)
	}
	index, key := r.inboxHolder(op.Kind, op.Key)
	if method == kind.MethodPurge && !r.catalog.IsDropped(index) {
		return nil, failure.New(failure.UnknownKind, "%s, or declare Drops(%q) to purge the grains of a removed kind",
			asFailure(r.catalog.Unknown(op.Kind)).Message, shape.DroppedKind(op.Kind))
	}
	redirected := *op
	redirected.Key = key
	redirected.IdempotencyKey = "" // no node would ever remove the stored result
	c, err := r.fillRare(&redirected, index)
	if err == nil {
		c.represents = 0 // keeps the stand-in out of the list of hot keys
	}
	return c, err
}

// awaitsKind reports whether a stand-in has marked the message.
func (msg *message) awaitsKind() bool { return record.AwaitsKind(&msg.MessageRecord) }

// markUnserved marks a message in the inbox of a stand-in.
func (ml *mail) markUnserved(g *grain, msg *message) {
	rt, at := ml.shard.rt, g.address()
	if rt.mail.notices.first(notice{kind: at.kind}) {
		rt.log.Warn("message is waiting for a kind that this node does not serve; see quern grain list --stuck",
			slog.String("kind", at.kind), slog.String("key", at.key), slog.String("method", msg.handler()), slog.String("from", msg.GetFromKey()))
	}
	msg.Failure = record.FailureText(failure.New(failure.UnknownKind, "the shard's node does not serve kind %s", at.kind))
	ml.shard.gate.charge(len(msg.GetFailure()))
	ml.markChanged(g, msg)
}

// standInTurn marks the messages that are due.
func (ml *mail) standInTurn(g *grain, ib *inbox) {
	s := ml.shard
	var due []*message
	for msg := range ib.all {
		if !msg.kept() && !msg.queued() && msg.GetNextAtMs() <= s.now() && len(due) < markedAtOnce {
			due = append(due, msg)
		}
	}
	for _, msg := range due {
		ml.markUnserved(g, msg)
		if s.gate.full() {
			return
		}
	}
}
