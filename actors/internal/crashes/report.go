package crashes

import (
	"cmp"
	"encoding/binary"
	"hash/fnv"
	"log/slog"
	"slices"
	"strconv"
	"time"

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

// A shard is in a crash loop from the loss number loopAt of a series, which one call cannot cause by itself,
// until it has had no loss for loopFor.
const (
	loopAt  = 4
	loopFor = 10 * time.Minute
)

// Loop describes shards that keep losing their owners.
type Loop struct {
	Shards int
	Losses int // the longest series
	// Methods lists the methods of the runs that were lost, and have not returned since.
	Methods []string
}

// Remedy tells an operator what to do about crashes that no conviction has ended.
func (Loop) Remedy() string {
	return `Unless somebody has killed or cut off the nodes, the cause is at the end of their logs, or in the kernel's log. ` +
		`If it is a handler, run "quern grain block KIND/METHOD" until you have fixed it.`
}

func (l *Ledger) loops() bool {
	return l.losses.Count >= loopAt && l.shard.Now()-l.losses.LastAt < loopFor.Milliseconds()
}

// reportLoop updates the ledger's part of [Node.Loop].
func (l *Ledger) reportLoop() {
	if !l.loops() {
		l.node.loops.Delete(l)
		return
	}
	loop := Loop{Shards: 1, Losses: l.losses.Count}
	for _, e := range l.entries {
		if e.inherited && !slices.Contains(loop.Methods, e.run.Method) {
			loop.Methods = append(loop.Methods, e.run.Method)
		}
	}
	l.node.loops.Store(l, loop)
}

// Loop describes the node's shards that are in a crash loop. Any goroutine may call it.
func (n *Node) Loop() (all Loop) {
	for _, value := range n.loops.Range {
		one, _ := value.(Loop)
		all.Shards += one.Shards
		all.Losses = max(all.Losses, one.Losses)
		all.Methods = append(all.Methods, one.Methods...)
	}
	slices.Sort(all.Methods)
	all.Methods = slices.Compact(all.Methods)
	return all
}
