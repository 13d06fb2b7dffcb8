package hangs

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/bits"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/backoff"
)

// Place says where a handler runs.
type Place uint8

// The places of handlers.
const (
	OnShard  Place = iota
	OffShard       // an ordinary handler that is contained, or that reads entries from the store
	Slow           // a slow handler, which never blocks a shard, so that its hangs are only reported
)

// Hang describes a run for the case that it is abandoned.
type Hang struct {
	Handler

	Key   string
	Place Place
	// After is the time after which the run is abandoned.
	After time.Duration
	// Func and Receiver identify the run's goroutine, which is inside that method of that pointer.
	Func     string
	Receiver any
}

// Run is one run of a handler. The zero value is a run that has not entered and was not abandoned.
type Run struct {
	of        *handlerState // set while the run has a slot
	grain     *quarantine   // set if the run has caused a quarantine
	hang      Hang          // set by Enter
	began     time.Time
	abandoned bool
	ended     bool
}

// Enter gives a slot to a run off the shard, and abandons the run if it has not ended after h.After. It
// waits while other runs that may still return have the free slots. It fails like [Node.Admit] if the
// handler must not start, or if ctx ends first.
func (n *Node) Enter(ctx context.Context, r *Run, h Hang) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	of := n.stateOf(h.Handler)
	defer of.signal()
	for {
		if err := n.refusal(of, h.Key); err != nil {
			return err
		}
		if !of.contained || of.running < n.slots(of) {
			break
		}
		if ctx.Err() != nil {
			return failure.Wrap(kind.ErrNotAdmitted, failure.Overloaded, "too many runs of %s have not returned yet", h.Handler).After(time.Second)
		}
		of.waiting++
		n.mu.Unlock()
		select {
		case <-of.wake:
		case <-ctx.Done():
		}
		n.mu.Lock()
		of.waiting--
	}
	of.running++
	r.of = of
	r.hang = h
	r.began = time.Now()
	n.timed[r] = struct{}{}
	return nil
}

// signal wakes a run that waits for a slot, if there is one.
func (of *handlerState) signal() {
	if of.waiting == 0 {
		return
	}
	select {
	case of.wake <- struct{}{}:
	default:
	}
}

// End notes that a run has returned. It must be called for every run that has entered or may be abandoned.
func (n *Node) End(r *Run) {
	n.mu.Lock()
	defer n.mu.Unlock()
	r.ended = true
	of := r.of
	if of == nil {
		return
	}
	r.of = nil
	delete(n.timed, r)
	of.running--
	if r.abandoned {
		of.abandoned--
		of.spins = of.spins && of.abandoned > 0
	}
	if r.grain != nil {
		r.grain.abandoned--
		r.grain.returnedInTime = time.Since(r.began) < abandonAgainAfter
	}
	of.signal()
}

// Abandoned reports whether a run has been abandoned.
func (n *Node) Abandoned(r *Run) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return r.abandoned
}

// Expire abandons a run that has entered, unless it has ended or has been abandoned before.
func (n *Node) Expire(r *Run) {
	n.mu.Lock()
	_, timed := n.timed[r]
	h := r.hang
	h.After = min(h.After, time.Since(r.began).Round(time.Second))
	n.mu.Unlock()
	if timed {
		n.Abandon(r, h)
	}
}

// Abandon records and logs a hang, unless the run has been abandoned before. The run need not have entered,
// and may have ended meanwhile.
func (n *Node) Abandon(r *Run, h Hang) {
	of, hangs := n.record(r, h)
	if of == nil {
		return
	}
	attrs := []any{slog.String("kind", h.Kind), slog.String("method", h.String()), slog.String("key", h.Key), slog.Duration("after", h.After)}
	if bits.OnesCount(uint(hangs)) == 1 { // reading the stacks is costly, so it must become rare
		attrs = append(attrs, slog.String("stack", n.inspect(of, r, h)))
	}
	n.cfg.Log.Error(h.describe(), attrs...) //nolint:sloglint // says what to look for
}

func (h Hang) describe() string {
	switch h.Place {
	case OnShard:
		return fmt.Sprintf("%s has been blocked in its turn for %v, possibly by a call to its own shard; use Send instead of such a call", h.Handler, h.After)
	case OffShard:
		return fmt.Sprintf("%s has not returned after %v; %s continues without it, and its result is dropped", h.Handler, h.After, h.Key)
	default:
		return fmt.Sprintf("%s is still running %v after its context ended; %s continues without it, and its result is dropped", h.Handler, h.After, h.Key)
	}
}

// record returns the handler's state and its number of hangs, or nil if the run was already abandoned.
func (n *Node) record(r *Run, h Hang) (of *handlerState, hangs int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if r.abandoned {
		return nil, 0
	}
	r.abandoned = true
	delete(n.timed, r)
	n.total++
	of = r.of
	if of == nil {
		of = n.stateOf(h.Handler)
	}
	of.hangs++
	of.last = n.cfg.Now()
	of.keys = slices.Insert(slices.DeleteFunc(of.keys, func(key string) bool { return key == h.Key }), 0, h.Key)
	of.keys = of.keys[:min(len(of.keys), namedKeys)]
	if !r.ended {
		if r.of == nil {
			r.of = of
			r.began = time.Now().Add(-h.After)
			of.running++
		}
		of.abandoned++
	}
	if h.Place != Slow {
		n.contain(of, r, h)
	}
	of.signal()
	return of, of.hangs
}

// contain contains a handler, and starts the quarantine of a grain. n.mu must be held.
func (n *Node) contain(of *handlerState, r *Run, h Hang) {
	if !of.contained {
		of.contained = true
		n.publish()
	}
	if len(of.grains) >= 2*waitingSlots { // the runs return in the end, so that the slots do not limit the map
		for other, q := range of.grains {
			if q.abandoned == 0 {
				delete(of.grains, other)
			}
		}
	}
	q := of.grains[h.Key]
	if q == nil {
		q = new(quarantine)
		of.grains[h.Key] = q
	}
	q.length = backoff.Grow(q.length, firstQuarantine, maxQuarantine)
	q.until = of.last.Add(q.length)
	q.returnedInTime = r.ended && h.After < abandonAgainAfter
	if !r.ended {
		r.grain = q
		q.abandoned++
	}
}

// inspect returns the stack of an abandoned run, and notes whether its handler spins.
func (n *Node) inspect(of *handlerState, r *Run, h Hang) string {
	all := n.cfg.Stacks()
	if all == nil {
		return n.inspectProfile(of, r, h)
	}
	stack := n.findStack(all, h)
	n.classify(of, r, stack)
	return stack
}

// classify notes whether a handler spins, given the stack of an abandoned run.
func (n *Node) classify(of *handlerState, r *Run, stack string) {
	header, _, _ := strings.Cut(stack, "\n")
	n.mu.Lock()
	defer n.mu.Unlock()
	if !r.ended && stack != notFound {
		of.spins = strings.Contains(header, "[runnable") || strings.Contains(header, "[running")
	}
}

const (
	notFound = "not found"
	// tracer is a function that only waits for a handler on another goroutine.
	tracer = "crashes.(*Trace).Do"
)

// findStack returns the stack of a run. Earlier runs that were abandoned on the same shard match too, so
// findStack prefers a goroutine that it has not returned before.
func (n *Node) findStack(all []byte, h Hang) string {
	frame := fmt.Appendf(nil, "%s(%p", h.Func, h.Receiver)
	found := notFound
	for one := range bytes.SplitSeq(all, []byte("\n\n")) {
		if !bytes.Contains(one, frame) || bytes.Contains(one, []byte(tracer+"(")) {
			continue
		}
		found = string(one)
		if n.examine(found) {
			break
		}
	}
	return found
}

// examine reports whether this is the first call for the goroutine of a stack.
func (n *Node) examine(stack string) bool {
	var id int
	_, _ = fmt.Sscanf(stack, "goroutine %d", &id) // every stack begins like this
	n.mu.Lock()
	defer n.mu.Unlock()
	first := !n.examined[id]
	n.examined[id] = true
	return first
}
