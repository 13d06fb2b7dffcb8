package hangs

import (
	"cmp"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

const (
	// containedFor is how long a handler stays contained after its last hang.
	containedFor = 10 * time.Minute
	// A quarantine lasts for firstQuarantine, and doubles with each further hang, up to maxQuarantine.
	firstQuarantine = 5 * time.Second
	maxQuarantine   = 5 * time.Minute
	// waitingSlots is the number of slots of a handler that does not spin.
	waitingSlots = 10_000
	// A tick that is late by leastStall is reported for stallFor.
	leastStall = 50 * time.Millisecond
	stallFor   = 2 * time.Minute
	// namedKeys is the number of keys in a Report.
	namedKeys = 3
)

// spinningSlots returns the number of slots of a handler that spins. Each such run delays every other
// goroutine of its processor by about 10 ms.
func spinningSlots(processors int) int { return 8 + 4*processors }

// Handler names a handler as kind.Handler does.
type Handler struct{ Kind, Method string }

func (h Handler) String() string { return h.Kind + "/" + h.Method }

// Declared reports whether the name can belong to a handler that a program has declared. Other names stand
// for the program's code that the runtime calls by itself, as when it computes indexes or shows a state.
func (h Handler) Declared() bool {
	return !strings.ContainsAny(h.Method, "$ ") && h.Method != "" && h.Method[0] != '/'
}

// Config configures a Node.
type Config struct {
	Log        *slog.Logger
	Processors int
	// Now measures quarantines and containment. Nil means time.Now, which always measures runs.
	Now func() time.Time
	// Stacks returns the stacks of all goroutines, in the format of runtime.Stack, or nil if there are too many.
	// The default returns the real ones.
	Stacks func() []byte
}

// Node has the hangs of one node. Its methods may be called concurrently.
type Node struct {
	cfg Config
	// contained is nil if no handler is contained. An empty method stands for a whole kind. The map is
	// replaced under mu, and never changes.
	contained atomic.Pointer[map[Handler]bool]
	paused    atomic.Int64 // see Paused

	mu        sync.Mutex // guards the fields below, and those of the handler states and the runs
	handlers  map[Handler]*handlerState
	timed     map[*Run]struct{} // the runs that have entered, and have neither ended nor been abandoned
	examined  map[int]bool      // the IDs of the goroutines whose stacks were logged
	total     uint64            // the runs that were ever abandoned
	tickedAt  time.Time
	stall     time.Duration // see Stall
	stalledAt time.Time
}

// handlerState holds the runs and the hangs of one handler.
type handlerState struct {
	Handler

	running   int // the runs that have a slot
	abandoned int // those of them that were abandoned
	waiting   int // the runs that wait for a slot
	// wake tells one waiting run to look at the slots again. That run passes the signal on.
	wake chan struct{}

	hangs     int       // the runs that were abandoned
	last      time.Time // when the last of them was
	keys      []string  // the keys of the last ones, the latest first
	spins     bool      // the last stack that was examined was not waiting; false if abandoned is 0
	contained bool
	confined  bool // the handler has code that must run on the shard
	grains    map[string]*quarantine
}

// quarantine is the quarantine of one grain for one handler.
type quarantine struct {
	returnedInTime bool // the last abandoned run would have met the usual limit

	length    time.Duration
	until     time.Time
	abandoned int // the abandoned runs that have not returned
}

// New returns a Node without hangs.
func New(cfg Config) *Node {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Stacks == nil {
		cfg.Stacks = stacksIfFew
	}
	return &Node{cfg: cfg, handlers: make(map[Handler]*handlerState), timed: make(map[*Run]struct{}), examined: make(map[int]bool)}
}

// AnyContained reports whether any handler is contained. If none is, [Node.Admit] lets all handlers pass.
func (n *Node) AnyContained() bool { return n.contained.Load() != nil }

// Admit returns nil if a handler may run on the shard, and kind.ErrContained if it must run off the
// shard. If the handler must not run now, Admit returns OVERLOADED with the cause kind.ErrNotAdmitted.
func (n *Node) Admit(h Handler, key string) error {
	contained := n.contained.Load()
	if contained == nil || (!(*contained)[h] && !(*contained)[Handler{Kind: h.Kind}]) {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if of := n.handlers[h]; of != nil {
		if err := n.refusal(of, key); err != nil {
			return err
		}
	}
	return kind.ErrContained
}

// refusal returns an error if a handler must not start on a grain. n.mu must be held.
func (n *Node) refusal(of *handlerState, key string) error {
	refuse := func(wait time.Duration, format string, args ...any) error {
		return failure.Wrap(kind.ErrNotAdmitted, failure.Overloaded, format, args...).After(wait)
	}
	if n.exhausted(of) {
		return refuse(firstQuarantine, "%d runs of %s did not return; this node rejects the method until it restarts", of.abandoned, of.Handler)
	}
	q := of.grains[key]
	if q == nil {
		return nil
	}
	if of.spins && q.abandoned > 0 {
		return refuse(q.length, "%s of %s did not return; the grain rejects the method while that run keeps computing", of.Handler, key)
	}
	if wait := q.until.Sub(n.cfg.Now()); wait > 0 {
		return refuse(wait, "%s of %s did not return; the grain rejects calls for %v", of.Handler, key, wait.Round(time.Millisecond))
	}
	return nil
}

func (n *Node) slots(of *handlerState) int {
	if of.spins {
		return spinningSlots(n.cfg.Processors)
	}
	return waitingSlots
}

// exhausted reports whether abandoned runs have all slots of a contained handler.
func (n *Node) exhausted(of *handlerState) bool { return of.contained && of.abandoned >= n.slots(of) }

// stateOf returns the state of a handler, which may be new. n.mu must be held.
func (n *Node) stateOf(h Handler) *handlerState {
	of := n.handlers[h]
	if of == nil {
		of = &handlerState{Handler: h, wake: make(chan struct{}, 1), grains: make(map[string]*quarantine)}
		n.handlers[h] = of
	}
	return of
}

// publish recomputes n.contained. n.mu must be held.
func (n *Node) publish() {
	contained := make(map[Handler]bool)
	kinds := make(map[string]bool)
	for h, of := range n.handlers {
		if !of.contained {
			continue
		}
		contained[h] = true
		contained[Handler{Kind: h.Kind}] = kinds[h.Kind] // true from the second handler on
		kinds[h.Kind] = true
	}
	if len(contained) == 0 {
		n.contained.Store(nil)
		return
	}
	n.contained.Store(&contained)
}

// Tick measures how late a ticker with the given period has fired. During that delay, the process was paused or
// short of processors, so the delay does not count toward any handler's time limit.
func (n *Node) Tick(now time.Time, period time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	late := now.Sub(cmp.Or(n.tickedAt, now)) - period
	n.tickedAt = now
	if late < leastStall {
		return
	}
	if late >= n.stall || now.Sub(n.stalledAt) >= stallFor/2 {
		n.stall = late
		n.stalledAt = now
	}
	n.paused.Add(int64(late))
	for r := range n.timed {
		r.began = r.began.Add(late)
	}
}

// Paused returns the total time that [Node.Tick] has found the process not to run.
func (n *Node) Paused() time.Duration { return time.Duration(n.paused.Load()) }

// Stall returns approximately the longest delay that [Node.Tick] has measured in the last two minutes, or 0.
func (n *Node) Stall() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if time.Since(n.stalledAt) >= stallFor {
		return 0
	}
	return n.stall
}

// Sweep abandons the runs off the shard that have passed their limits, and forgets old hangs. One
// goroutine calls it several times a second.
func (n *Node) Sweep() {
	for _, r := range n.sweep(n.cfg.Now()) {
		n.Expire(r)
	}
}

func (n *Node) sweep(now time.Time) (overdue []*Run) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for r := range n.timed {
		if cmp.Or(n.tickedAt, time.Now()).Sub(r.began) >= r.hang.After {
			overdue = append(overdue, r)
		}
	}
	for h, of := range n.handlers {
		if now.Sub(of.last) < containedFor || of.spins || n.exhausted(of) || (of.confined && of.abandoned > 0) {
			continue
		}
		if of.contained {
			of.contained = false
			of.grains = make(map[string]*quarantine)
			n.publish()
		}
		if of.running == 0 && of.waiting == 0 {
			delete(n.handlers, h)
		}
	}
	return overdue
}

// Report describes a handler that has hung in the last ten minutes, or whose abandoned runs go on.
type Report struct {
	Handler

	Keys    []string  // of the last hangs, the latest first
	Hangs   int       // the runs that were abandoned
	Last    time.Time // when the last of them was
	Recent  bool      // that was in the last ten minutes
	Running int       // the abandoned runs that have not returned
	Spins   bool      // they use processors
	Refused bool      // they have all slots
}

// Reports returns the reports in the order of their handlers.
func (n *Node) Reports() (all []Report) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, h := range slices.SortedFunc(maps.Keys(n.handlers), compareHandlers) {
		of := n.handlers[h]
		recent := n.cfg.Now().Sub(of.last) < containedFor
		if !recent && of.abandoned == 0 {
			continue
		}
		all = append(all, Report{
			Handler: h, Keys: slices.Clone(of.keys), Hangs: of.hangs, Last: of.last, Recent: recent,
			Running: of.abandoned, Spins: of.spins, Refused: n.exhausted(of),
		})
	}
	return all
}

func compareHandlers(a, b Handler) int {
	return slices.Compare([]string{a.Kind, a.Method}, []string{b.Kind, b.Method})
}

// Counts returns the number of runs that were ever abandoned, and of those that have not returned.
func (n *Node) Counts() (total uint64, running int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, of := range n.handlers {
		running += of.abandoned
	}
	return n.total, running
}
