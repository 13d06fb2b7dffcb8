package crashes

import (
	"cmp"
	"encoding/binary"
	"hash/fnv"
	"log/slog"
	"slices"
	"strconv"

	"github.com/quern-io/quern/internal/shell"
)

// CallsID stands for the convicted calls of a grain where operators give the ID of a message.
const CallsID = "calls"

// loggedRuns is the number of lost runs that an activation logs.
const loggedRuns = 10

// Identify sets the ID of a run, given two numbers that distinguish it from the others at its grain. The IDs
// are stored, so all releases must compute the same ones.
func (r *Run) Identify(a, b uint64) {
	text := strconv.AppendBool([]byte(r.Kind+"\x00"+r.Key+"\x00"), r.Message)
	h := fnv.New64a()
	_, _ = h.Write(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(text, a), b)) // never fails
	r.ID = h.Sum64()
}

// Remedy tells an operator what to do about a convicted call.
func (r *Run) Remedy() string {
	return "Fix the handler, and then run: quern grain retry " + shell.Arguments(r.Kind, r.Key, CallsID)
}

// Convicted returns the calls that the node's shards refuse. Any goroutine may call it.
func (n *Node) Convicted() (calls []Run) {
	for _, value := range n.convicted.Range {
		run, _ := value.(Run)
		calls = append(calls, run)
	}
	slices.SortFunc(calls, func(a, b Run) int { return cmp.Compare(a.ID, b.ID) })
	return calls
}

func (l *Ledger) log(e *entry) *slog.Logger {
	return l.shard.Log().With(slog.String("kind", e.run.Kind), slog.String("key", e.run.Key), slog.String("method", e.run.Method))
}

// convict reports a run that has crashed a node. A message is then reported like all stuck messages.
func (l *Ledger) convict(e *entry) {
	e.enter(convicted)
	if e.run.Message {
		l.log(e).Error("the handler of a message crashes the node; parking the message until quern grain retry")
		return
	}
	l.node.convicted.Store(e, e.run)
	l.log(e).Error("the handler of a call crashes the node; refusing that call", slog.String("remedy", e.run.Remedy()))
}
