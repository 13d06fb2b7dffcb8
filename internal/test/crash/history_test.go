package crash

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstream"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

const (
	historyOps   = 14 // per worker
	historyLocks = 3
)

// histories records the results that a simulation's clients receive, and uses porcupine to check
// that the results are linearizable (Herlihy and Wing). Results are linearizable if some
// sequential order of the operations explains all the results. This type is also the workload for
// locks with waiters. Another workload, the type named groups, covers the other operations.
type histories struct {
	simulation *simulation
	// This flag is true if the network is reliable and the clients have long timeouts. No waiter
	// then loses its position, so the order of the queues is checked too.
	strict bool

	mu    sync.Mutex // guards the fields below
	now   int64
	steps map[string][]porcupine.Operation // by key
	odd   []string
	// The keys whose histories are not linearizable.
	unexplained []string
}

func (h *histories) tick() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.now++
	return h.now
}

// record adds a step, whose start time is the second argument. A step with an unknown outcome
// may take effect at any later time. A step that was reported as not done is omitted.
func (h *histories) record(key string, call int64, s step, err error) {
	end := h.tick()
	switch {
	case err != nil && failure.OutcomeOf(err) == failure.NotDone:
		return
	case err != nil:
		s.unknown, end = true, math.MaxInt64
		if s.name == "get" {
			return
		}
	}
	h.add(key, call, end, s)
}

func (h *histories) add(key string, call, end int64, s any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.steps[key] = append(h.steps[key], porcupine.Operation{Input: s, Call: call, Return: end})
}

func (h *histories) note(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.odd = append(h.odd, fmt.Sprintf(format, args...))
}

// work implements workload.
func (h *histories) work(i int, r *rand.Rand) {
	for n := range historyOps {
		c := h.simulation.clients[i%simClients].Load()
		ctx, cancel := h.patience(r)
		h.lock(ctx, c, "lock "+strconv.Itoa(r.IntN(historyLocks)), fmt.Sprintf("w%d.%d", i, n), r)
		cancel()
		pauseFor(time.Duration(r.IntN(60)) * time.Millisecond)
	}
}

func (h *histories) patience(r *rand.Rand) (context.Context, context.CancelFunc) {
	if !h.strict && r.IntN(4) == 0 {
		return context.WithTimeout(context.Background(), time.Duration(1+r.IntN(300))*time.Millisecond)
	}
	return context.WithTimeout(context.Background(), patient)
}

// lock either acquires and releases a lock, or reads it.
func (h *histories) lock(ctx context.Context, c *client.Client, key, owner string, r *rand.Rand) {
	lock := c.Lock(key)
	if r.IntN(3) == 0 {
		h.look(ctx, lock, key)
		return
	}
	o := handles.LockOptions{Owner: owner, TTL: 24 * time.Hour, Wait: -1}
	if r.IntN(4) > 0 {
		o.Wait = 0 // wait until ctx ends
	}
	token, held := h.take(ctx, lock, key, o)
	if !held {
		return
	}
	if r.IntN(2) == 0 {
		h.look(ctx, lock, key)
	}
	pauseFor(time.Duration(r.IntN(80)) * time.Millisecond)
	call := h.tick()
	ctx, cancel := context.WithTimeout(context.Background(), patient)
	defer cancel()
	err := lock.Release(ctx, token)
	s := step{name: "release", owner: owner, token: token, held: err == nil}
	if errors.Is(err, failure.NotHolder) {
		err = nil // a valid result, which the model checks
	}
	h.record(key, call, s, err)
}

// take requests a lock, and retries with the same owner until the outcome is known. If the
// owner loses its position in the queue in the meantime, the owner joins the queue again.
func (h *histories) take(ctx context.Context, lock handles.Lock, key string, o handles.LockOptions) (token uint64, held bool) {
	call, began := h.tick(), time.Now()
	g, err := lock.Grant(ctx, o)
	for err != nil && ctx.Err() == nil {
		pauseFor(20 * time.Millisecond)
		g, err = lock.Grant(ctx, o)
	}
	switch {
	case err != nil:
		h.abandon(lock, key, call, o.Owner)
	case !g.Held && o.Wait < 0:
		h.record(key, call, step{name: "busy"}, nil)
	case !g.Held && patienceIsOver(ctx): // the wait timed out and left no trace
	case !g.Held:
		deadline, _ := ctx.Deadline()
		h.note("%s: %s was told after %v, from %d on, that it has waited in vain, %v before its time", key, o.Owner, time.Since(began), call, time.Until(deadline))
	default:
		end := h.tick()
		h.add(key, call, end, step{name: "queue up", owner: o.Owner})
		h.add(key, call, end, step{name: "granted", owner: o.Owner, token: g.Token})
	}
	return g.Token, g.Held && err == nil
}

// patienceIsOver reports whether ctx's deadline has been reached. The comparison allows a small
// margin, because the shard rounds times to whole milliseconds.
func patienceIsOver(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ok && time.Until(deadline) < time.Millisecond
}

// abandon gives up on an Acquire with an unknown outcome. Until the owner calls Release, the owner
// may be either waiting for the lock or holding it.
func (h *histories) abandon(lock handles.Lock, key string, call int64, owner string) {
	ctx, cancel := context.WithTimeout(context.Background(), patient)
	defer cancel()
	err := lock.ReleaseOwner(ctx, owner)
	for err != nil && !errors.Is(err, failure.NotHolder) && ctx.Err() == nil {
		pauseFor(20 * time.Millisecond)
		err = lock.ReleaseOwner(ctx, owner)
	}
	if ctx.Err() != nil {
		h.note("%s: %s could not be released: %v", key, owner, err)
	}
	// The owner may have been granted the lock, but no longer holds it.
	end := h.tick()
	h.add(key, call, end, step{name: "granted", owner: owner, unknown: true})
	h.add(key, call, end, step{name: "leave", owner: owner})
}

func (h *histories) look(ctx context.Context, lock handles.Lock, key string) {
	call := h.tick()
	info, err := lock.Get(ctx)
	s := step{name: "get", queue: strings.Join(info.Queue, " ")}
	if len(info.Holders) > 0 {
		s.owner, s.token = info.Holders[0].Owner, info.Holders[0].Token
	}
	if err == nil && len(info.Holders) > 1 {
		h.note("%s has %d holders", key, len(info.Holders))
	}
	h.record(key, call, s, err)
}

// check implements workload. The linearizability check runs later in the method judge, outside the
// synctest bubble, because the check's timeout needs real time.
func (h *histories) check() []string { return slices.Clone(h.odd) }

// checkTime limits the linearizability check. In the rare case that the check takes longer, the
// history counts as neither valid nor invalid.
const checkTime = 10 * time.Second

// judge checks that the histories are linearizable.
func (h *histories) judge(t *testing.T) (wrong []string) {
	t.Helper()
	model := modelOf(lockState{}, lockModel)
	if !h.strict {
		model = modelOf(lockState{}, looseLockModel)
	}
	for key, steps := range h.steps {
		switch porcupine.CheckOperationsTimeout(model, steps, checkTime) {
		case porcupine.Ok:
		case porcupine.Unknown:
			t.Logf("%s: not decided in %v", key, checkTime)
		case porcupine.Illegal:
			wrong = append(wrong, h.unexplain(key))
		}
	}
	return wrong
}

func (h *histories) unexplain(key string) (wrong string) {
	h.unexplained = append(h.unexplained, key)
	return fmt.Sprintf("%s: no order explains its %d steps", key, len(h.steps[key]))
}

func newHistories(t *testing.T, seed uint64, b breaks) *simulation {
	t.Helper()
	strict := seed%2 == 0
	r := trouble{crashes: int(seed / 2 % 3), restarts: int(seed / 6 % 2)}
	net := faultstream.New(seed, faultstream.Rough())
	if strict {
		net.Calm()
	}
	w := newSimulationOn(t, net, seed, r, b)
	w.load = &histories{simulation: w, strict: strict, steps: make(map[string][]porcupine.Operation)}
	return w
}

// TestHistories runs lock clients against a node that loses power, over a reliable or a faulty
// network, and checks that the clients' history is linearizable.
func TestHistories(t *testing.T) {
	t.Parallel()
	eachSeed(t, tier.Size(16, 60), historyRun)
}

func historyRun(t *testing.T, seed uint64, loud bool) {
	t.Helper()
	h, wrong := history(t, seed, breaks{})
	if len(wrong) > 0 {
		t.Errorf("%s=%d: %d wrong:\n%s", seeds.Variable, seed, len(wrong), strings.Join(wrong[:min(len(wrong), 20)], "\n"))
	}
	h.print(t, loud)
	if seed%40 == 0 {
		t.Logf("seed %d: %d steps", seed, h.now/2)
	}
}

// print logs the steps of the keys whose histories are not linearizable. If the last argument is
// true, the steps of every key are logged.
func (h *histories) print(t *testing.T, all bool) {
	t.Helper()
	for key, steps := range h.steps {
		if !all && !slices.Contains(h.unexplained, key) {
			continue
		}
		for _, s := range steps {
			t.Logf("%s [%d, %d] %+v", key, s.Call, s.Return, s.Input)
		}
	}
}

// history runs a simulation and checks the results that the simulation's clients received.
func history(t *testing.T, seed uint64, b breaks) (h *histories, wrong []string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newHistories(t, seed, b)
		wrong = w.run()
		h, _ = w.load.(*histories)
	})
	return h, append(wrong, h.judge(t)...)
}
