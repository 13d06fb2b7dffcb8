package sim_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// slowHandlers is the workload for slow handlers that fail and that call each other. The workload
// checks that a write made by such a handler is applied exactly once. If the handler's caller was
// told that the call was not done, the write must not be applied at all. The workload also checks
// that messages whose handlers deadlock are eventually applied.
type slowHandlers struct {
	world *world
	keys  []string // each round uses new keys, so that a restore does not affect the round's keys
	round int

	mu    sync.Mutex     // guards the field calls
	calls map[int]result // the results of calls to runErrand, by ID
}

// A clerk is the state of the kind Clerk. The fields hold the IDs of errands.
type clerk struct {
	// The errands for which other clerks' handlers wrote to this clerk.
	Stamps []int
	// The first field lists the errands that this clerk sent as messages. The second lists the
	// errands that were refused because their recipients had too long a backlog.
	Sent, Returned []int
	// The errands that this clerk finished.
	Done []int
}

// An errand tells one clerk (the field At) to write a stamp to another clerk (the field To). Until
// the time in FailsUntil, the handler fails after making that write.
type errand struct {
	ID         int
	At, To     string
	FailsUntil time.Time
}

var (
	runErrand   = grains.Write[errand, none]("Clerk", "Run")
	sendErrands = grains.Write[[]errand, none]("Clerk", "Send")
	stamp       = grains.Write[int, none]("Clerk", "Stamp")
	showClerk   = grains.Read[none, clerk]("Clerk", "Show")
)

func clerkKind() *grains.Kind {
	return grains.New("Clerk",
		grains.OnWrite(runErrand, (*clerk).run),
		grains.OnWrite(sendErrands, func(c *clerk, t *grains.Turn, errands []errand) (none, error) {
			for _, e := range errands {
				c.Sent = append(c.Sent, e.ID)
				runErrand.Send(t, e.At, e)
			}
			return none{}, nil
		}),
		grains.OnRefusal(runErrand, func(c *clerk, _ *grains.Turn, r grains.Refused[errand]) error {
			c.Returned = append(c.Returned, r.In.ID)
			return nil
		}),
		grains.OnWrite(stamp, func(c *clerk, _ *grains.Turn, id int) (none, error) {
			c.Stamps = append(c.Stamps, id)
			return none{}, nil
		}),
		grains.OnRead(showClerk, func(c *clerk, _ *grains.View, _ none) (clerk, error) { return *c, nil }))
}

func (c *clerk) run(t *grains.SlowTurn, e errand) (none, error) {
	pass(20 * time.Millisecond) // so that handlers overlap
	if _, err := callOrBatch(t, t, stamp, e.To, e.ID, e.ID%2 == 0); err != nil {
		return none{}, err
	}
	if time.Now().Before(e.FailsUntil) {
		return none{}, errors.New("not yet")
	}
	c.Done = append(c.Done, e.ID)
	return none{}, nil
}

func (c *slowHandlers) begin() int {
	c.round++
	c.keys, c.calls = nil, make(map[int]result)
	for i := range 8 {
		c.keys = append(c.keys, fmt.Sprintf("clerk%d-%d", c.round, i))
	}
	return 1
}

func (c *slowHandlers) operate(k *worker) {
	defer pass(k.upTo(time.Second)) // each deadlock takes time, so a faster pace would only build a backlog
	pair := k.Perm(len(c.keys))
	e := errand{ID: k.newID(), At: c.keys[pair[0]], To: c.keys[pair[1]], FailsUntil: time.Now().Add(oneOf(k.dice, 0, time.Second, 3*time.Second))}
	if k.oneIn(2) {
		back := errand{ID: k.newID(), At: e.To, To: e.At}
		k.try(func(ctx context.Context) error {
			_, err := sendErrands.Call(ctx, k.client, c.keys[pair[2]], []errand{e, back})
			return err
		})
		return
	}
	key := oneOf(k.dice, "", fmt.Sprint("op-", e.ID))
	if k.oneIn(4) {
		k.abandonNext(50 * time.Millisecond)
	}
	r := k.try(func(ctx context.Context) error {
		_, err := once(runErrand, key).Call(ctx, k.client, e.At, e)
		return err
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls[e.ID] = r
}

func (c *slowHandlers) check(by *client.Client) bool {
	var stamps, finished map[int]int
	ended := c.world.eventually("all errands of clerks are done", func(ctx context.Context) error {
		sent, returned := make(map[int]int), make(map[int]int)
		stamps, finished = make(map[int]int), make(map[int]int)
		for _, key := range c.keys {
			state, err := showClerk.Call(ctx, by, key, none{})
			if err != nil {
				return fmt.Errorf("%s: %w", key, err)
			}
			countIDs(sent, state.Sent)
			countIDs(returned, state.Returned)
			countIDs(stamps, state.Stamps)
			countIDs(finished, state.Done)
		}
		for id := range sent {
			if returned[id] == 0 && (finished[id] == 0 || stamps[id] == 0) {
				return fmt.Errorf("errand %d was finished %d times and has %d stamps", id, finished[id], stamps[id])
			}
		}
		return nil
	})
	if !ended {
		return false
	}
	for id, n := range stamps {
		if n > 1 || finished[id] > 1 {
			c.world.violate("errand %d was finished %d times and has %d stamps", id, finished[id], n)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, r := range c.calls {
		if r.outcome == notDone && stamps[id] > 0 || r.outcome == done && stamps[id] == 0 {
			c.world.violate("errand %d has %d stamps, although its caller got %v", id, stamps[id], r.err)
		}
	}
	return !c.world.failed()
}

func countIDs(counts map[int]int, ids []int) {
	for _, id := range ids {
		counts[id]++
	}
}
