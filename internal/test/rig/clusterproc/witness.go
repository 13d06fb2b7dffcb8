package clusterproc

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Witness checks the operations that clients observed, in consecutive time windows. Every
// operation must have finished before the next window begins. A Witness is not safe for concurrent
// use.
type Witness struct {
	// Durable is true if acknowledged writes must survive the loss of the node that owns their
	// shard. If Durable is false, a new owner may start with empty state, and the missing writes
	// do not count as lost.
	Durable bool
	// TTL is the lease duration with which clients acquire locks.
	TTL time.Duration

	values map[uint32]int64        // each counter's value after the previous window
	open   map[uint32]int64        // adds with an unknown outcome that may still be applied
	owners map[ownership]uint8     // the node that replied in each epoch
	epochs map[uint32]uint64       // each shard's highest observed epoch
	tokens map[uint32]int64        // each lock's highest observed token
	floors map[valueOf]int64       // each counter's highest observed value
	given  map[givenValue]struct{} // the values that adds have returned
}

type (
	ownership struct {
		shard uint32
		epoch uint64
	}
	// valueOf identifies a counter. If the store is not durable, each epoch has a separate
	// counter.
	valueOf struct {
		key   uint32
		epoch uint64
	}
	givenValue struct {
		valueOf
		value int64
	}
)

// Verdict is the result of checking one window.
type Verdict struct {
	// Ops is the number of counter and lock operations that were started. The other three fields
	// count those operations by outcome.
	Ops, Acked, Refused, Unknown int
	// Lost counts the acknowledged adds that are missing. Doubled counts the excess adds, which no
	// acknowledged or unknown operation accounts for.
	Lost, Doubled int64
	// Wrong describes the first few violations of each kind.
	Wrong []string
	wrong map[string]int
}

// Verdict.Wrong lists at most this many violations of one kind.
const most = 5

func (v *Verdict) add(kind, format string, args ...any) {
	if v.wrong == nil {
		v.wrong = make(map[string]int)
	}
	v.wrong[kind]++
	if v.wrong[kind] <= most {
		v.Wrong = append(v.Wrong, kind+": "+fmt.Sprintf(format, args...))
	}
}

// Broken returns the number of violations of one kind: "two owners", "epoch", "value", "token",
// "two holders", "lost" or "doubled".
func (v *Verdict) Broken(kind string) int { return v.wrong[kind] }

// Judge checks the operations of one window, which may be in any order. The after map holds the
// counters' values at the end of the window.
func (w *Witness) Judge(ops []Op, after map[uint32]int64) Verdict {
	if w.owners == nil {
		w.owners = make(map[ownership]uint8)
		w.epochs = make(map[uint32]uint64)
		w.tokens = make(map[uint32]int64)
		w.floors = make(map[valueOf]int64)
		w.given = make(map[givenValue]struct{})
		w.open = make(map[uint32]int64)
	}
	v := Verdict{Ops: len(ops)}
	for i := range ops {
		switch ops[i].Outcome {
		case Done:
			v.Acked++
		case NotDone:
			v.Refused++
		case Unknown:
			v.Unknown++
		}
	}
	w.oneOwner(ops, &v)
	w.inTime(ops, &v)
	w.bounded(ops, &v)
	w.holders(ops, &v)
	w.counted(ops, after, &v)
	return v
}

// oneOwner checks that only one node replies for a shard in each epoch.
func (w *Witness) oneOwner(ops []Op, v *Verdict) {
	for i := range ops {
		op := &ops[i]
		if op.Outcome != Done || op.Node == 0 || op.Epoch == 0 {
			continue
		}
		o := ownership{op.Shard, op.Epoch}
		if first, ok := w.owners[o]; !ok {
			w.owners[o] = op.Node
		} else if first != op.Node {
			v.add("two owners", "shard %d: in epoch %d, both n%d and n%d replied", op.Shard, op.Epoch, first, op.Node)
		}
	}
}

// inTime checks real-time order. An operation that started after a reply was received must not see
// a lower epoch or an older state than that reply did.
func (w *Witness) inTime(ops []Op, v *Verdict) {
	var begun, ended []*Op
	for i := range ops {
		if ops[i].Outcome == Done {
			begun, ended = append(begun, &ops[i]), append(ended, &ops[i])
		}
	}
	slices.SortFunc(begun, func(a, b *Op) int { return cmp.Compare(a.Sent, b.Sent) })
	slices.SortFunc(ended, func(a, b *Op) int { return cmp.Compare(a.End, b.End) })
	next := 0
	for _, op := range begun {
		for ; ended[next].End < op.Sent; next++ {
			w.received(ended[next])
		}
		w.follows(op, v)
	}
	for _, op := range ended[next:] {
		w.received(op)
	}
}

// received records the epoch, value or token that a reply revealed.
func (w *Witness) received(op *Op) {
	w.epochs[op.Shard] = max(w.epochs[op.Shard], op.Epoch)
	switch op.Kind {
	case Add, Get:
		at := w.valueOf(op)
		w.floors[at] = max(w.floors[at], op.Value)
	case Grant:
		w.tokens[op.Key] = max(w.tokens[op.Key], op.Value)
	case Release:
	}
}

// follows checks op's reply against the replies that were received before op started.
func (w *Witness) follows(op *Op, v *Verdict) {
	if seen := w.epochs[op.Shard]; op.Epoch != 0 && op.Epoch < seen {
		v.add("epoch", "shard %d: reply in epoch %d from n%d after a reply in epoch %d", op.Shard, op.Epoch, op.Node, seen)
	}
	switch op.Kind {
	case Add, Get:
		at := w.valueOf(op)
		seen, known := w.floors[at]
		if known && (op.Value < seen || op.Kind == Add && op.Value == seen) {
			v.add("value", "key %d: value %d from n%d in epoch %d after value %d was observed", op.Key, op.Value, op.Node, op.Epoch, seen)
		}
		if op.Kind == Add {
			g := givenValue{at, op.Value}
			if _, twice := w.given[g]; twice {
				v.add("value", "key %d: two adds returned %d", op.Key, op.Value)
			}
			w.given[g] = struct{}{}
		}
	case Grant:
		if seen := w.tokens[op.Key]; op.Value <= seen {
			v.add("token", "lock %d: token %d was granted after token %d was observed", op.Key, op.Value, seen)
		}
	case Release:
	}
}

func (w *Witness) valueOf(op *Op) valueOf {
	if w.Durable {
		return valueOf{key: op.Key}
	}
	return valueOf{op.Key, op.Epoch}
}

// bounded checks that no reply has a value that is too high. The limit is the counter's value
// before the window, plus all adds that had started by the time of the reply and were not
// rejected.
func (w *Witness) bounded(ops []Op, v *Verdict) {
	began := make(map[uint32][]int64)
	for i := range ops {
		if op := &ops[i]; op.Kind == Add && op.Outcome != NotDone {
			began[op.Key] = append(began[op.Key], op.Sent)
		}
	}
	for _, times := range began {
		slices.Sort(times)
	}
	for i := range ops {
		op := &ops[i]
		if op.Outcome != Done || op.Kind != Add && op.Kind != Get {
			continue
		}
		n, _ := slices.BinarySearch(began[op.Key], op.End)
		if upper := w.values[op.Key] + w.open[op.Key] + int64(n); op.Value > upper {
			v.add("doubled", "key %d: value %d from n%d, want at most %d", op.Key, op.Value, op.Node, upper)
		}
	}
}

// holders checks that two clients never believe that they hold the same lock at the same time.
func (w *Witness) holders(ops []Op, v *Verdict) {
	if !w.Durable {
		return // a new owner forgets the holder, so only the tokens can be checked
	}
	released := make(map[valueOf]int64)
	for i := range ops {
		if op := &ops[i]; op.Kind == Release {
			released[valueOf{op.Key, uint64(op.Value)}] = op.Sent
		}
	}
	type tenure struct{ from, until, token int64 }
	tenures := make(map[uint32][]tenure)
	for i := range ops {
		op := &ops[i]
		if op.Kind != Grant || op.Outcome != Done {
			continue
		}
		h := tenure{op.End, op.Sent + int64(w.TTL), op.Value}
		if at, ok := released[valueOf{op.Key, uint64(op.Value)}]; ok {
			h.until = min(h.until, at)
		}
		if h.from <= h.until { // a grant may arrive after its lease has ended
			tenures[op.Key] = append(tenures[op.Key], h)
		}
	}
	for key, of := range tenures {
		slices.SortFunc(of, func(a, b tenure) int { return cmp.Compare(a.from, b.from) })
		for i := 1; i < len(of); i++ {
			if of[i].from < of[i-1].until {
				v.add("two holders", "lock %d: tokens %d and %d were held at the same time", key, of[i-1].token, of[i].token)
			}
		}
	}
}

// counted checks the final values. Every acknowledged add must be included. Any excess must
// come from adds with an unknown outcome, which may be applied in a later window.
func (w *Witness) counted(ops []Op, after map[uint32]int64, v *Verdict) {
	acked, unknown := make(map[uint32]int64), make(map[uint32]int64)
	for i := range ops {
		switch op := &ops[i]; {
		case op.Kind != Add:
		case op.Outcome == Done:
			acked[op.Key]++
		case op.Outcome == Unknown:
			unknown[op.Key]++
		}
	}
	for key, value := range after {
		low := w.values[key] + acked[key]
		if w.Durable && value < low {
			v.Lost += low - value
			v.add("lost", "key %d is %d, want at least its previous value %d plus %d acknowledged adds", key, value, w.values[key], acked[key])
		}
		open := w.open[key] + unknown[key]
		if value > low+open {
			v.Doubled += value - low - open
			v.add("doubled", "key %d is %d, want at most its previous value %d plus %d acknowledged adds and %d adds with an unknown outcome", key, value, w.values[key], acked[key], open)
		}
		if w.Durable {
			// Only a durable store shows how many of the unknown adds have been applied.
			open = max(0, open-max(0, value-low))
		}
		w.open[key] = open
	}
	w.values = after
}

// Pause is a period during which no operation on a key succeeded.
type Pause struct {
	Key    uint32
	From   int64
	Length time.Duration
}

// LongestPause returns the longest interval between the time at which an operation was due and the
// next successful reply for the same key. LongestPause considers only the counter operations that
// the given filter accepts. Intervals are clipped so that none starts before the from parameter.
func LongestPause(ops []Op, from int64, of func(*Op) bool) Pause {
	type times struct{ due, answered []int64 }
	keys := make(map[uint32]*times)
	last := int64(0)
	for i := range ops {
		op := &ops[i]
		if op.Kind != Add && op.Kind != Get || !of(op) {
			continue
		}
		last = max(last, op.End)
		t := keys[op.Key]
		if t == nil {
			t = new(times)
			keys[op.Key] = t
		}
		t.due = append(t.due, op.Due)
		if op.Outcome == Done {
			t.answered = append(t.answered, op.End)
		}
	}
	var longest Pause
	for key, t := range keys {
		slices.Sort(t.due)
		slices.Sort(t.answered)
		next := 0
		for _, answer := range append(t.answered, last) {
			if next < len(t.due) && t.due[next] < answer {
				began := max(t.due[next], from)
				if p := (Pause{key, began, time.Duration(answer - began)}); p.Length > longest.Length {
					longest = p
				}
			}
			for next < len(t.due) && t.due[next] <= answer {
				next++
			}
		}
	}
	return longest
}

// FirstAnswer returns the time of a node's first successful reply, or 0 if there is none.
// Operations that were sent before the given time are ignored.
func FirstAnswer(ops []Op, node uint8, since int64) int64 {
	first := int64(0)
	for i := range ops {
		op := &ops[i]
		if op.Outcome == Done && op.Node == node && op.Sent >= since && (first == 0 || op.End < first) {
			first = op.End
		}
	}
	return first
}
