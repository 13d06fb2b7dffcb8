package sim_test

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"sync"

	"github.com/anishathalye/porcupine"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
)

// maxUnknown limits a group's writes with an unknown outcome. At the limit, the group is replaced
// with a new one, because each such write may double the work of the linearizability check.
const maxUnknown = 3

// registers is the workload for counters, map entries and transactions. The workload checks that
// the history of those operations is linearizable.
type registers struct {
	world *world

	mu     sync.Mutex // guards the fields below and the groups' contents
	open   [2]*group
	groups []*group // all groups of this round
	made   int
}

// A group consists of two counters and a map entry, all in the same shard.
type group struct {
	tag     string
	history []porcupine.Operation
	unknown int
}

// values is the state of a group: its two counters, and the number in its map entry.
type values [3]int64

const entry = 2

// An access is an operation on a group. The first two values in access.change are added to the
// counters, and the third value, if not zero, replaces the map entry. The operation then reads the
// values that are selected in access.sees.
type access struct {
	change values
	sees   [3]bool
}

var registerModel = porcupine.Model{
	Init: func() any { return values{} },
	Step: func(state, input, output any) (bool, any) {
		v, _ := state.(values)
		a, _ := input.(access)
		v[0], v[1] = v[0]+a.change[0], v[1]+a.change[1]
		if a.change[entry] != 0 {
			v[entry] = a.change[entry]
		}
		seen, answered := output.(values)
		for i, sees := range a.sees {
			if answered && sees && seen[i] != v[i] {
				return false, v
			}
		}
		return true, v
	},
}

func (r *registers) begin() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open, r.groups = [2]*group{}, nil
	return 3
}

// group returns the open group with the given index, and replaces the group first if
// necessary.
func (r *registers) group(place int) *group {
	r.mu.Lock()
	defer r.mu.Unlock()
	if g := r.open[place]; g == nil || g.unknown >= maxUnknown {
		r.made++
		r.open[place] = &group{tag: fmt.Sprintf("{group%d}", r.made)}
		r.groups = append(r.groups, r.open[place])
	}
	return r.open[place]
}

func (g *group) key(i int) string { return g.tag + strconv.Itoa(i) }

func (r *registers) step(k *worker) {
	g, i, n := r.group(k.IntN(len(r.open))), k.IntN(2), int64(k.newID())
	var (
		a    access
		seen values
		res  result
	)
	switch k.IntN(6) {
	case 0, 1:
		a.change[i], a.sees[i] = n, true
		res = k.write(func(ctx context.Context, id string) (err error) {
			seen[i], err = once(k.client.Counter(g.key(i)), id).Add(ctx, n)
			return err
		})
	case 2:
		a.change[entry] = n
		res = k.write(func(ctx context.Context, id string) error {
			_, err := once(k.client.Map(g.key(entry)), id).Put(ctx, strconv.AppendInt(nil, n, 10), handles.PutOptions{})
			return err
		})
	case 3:
		a = access{values{-n, n}, [3]bool{true, true, true}}
		res = k.write(func(ctx context.Context, id string) (err error) {
			seen, err = g.transact(ctx, once(k.client.Txn(g.tag), id), n)
			return err
		})
	case 4:
		a.sees[i] = true
		res = k.attempt(func(ctx context.Context) (err error) {
			seen[i], err = k.client.Counter(g.key(i)).Get(ctx)
			return err
		})
	case 5:
		a.sees[entry] = true
		res = k.attempt(func(ctx context.Context) error {
			v, err := k.client.Map(g.key(entry)).Get(ctx)
			seen[entry] = number(v)
			return err
		})
	}
	r.record(g, a, seen, res)
}

// transact moves n from the first counter to the second, and returns all values.
func (g *group) transact(ctx context.Context, txn *handles.Txn, n int64) (seen values, err error) {
	first, second, e := txn.CounterAdd(g.key(0), -n), txn.CounterAdd(g.key(1), n), txn.MapGet(g.key(entry))
	if err := txn.Commit(ctx); err != nil {
		return seen, err
	}
	// The results have no errors, because the commit succeeded.
	seen[0], _ = first.Value()
	seen[1], _ = second.Value()
	v, _ := e.Value()
	seen[entry] = number(v)
	return seen, nil
}

// number returns the number in a map entry, or zero if the entry is absent.
func number(v handles.MapValue) int64 {
	n, _ := strconv.ParseInt(string(v.Value), 10, 64)
	return n
}

// record adds an operation to a group's history. An operation that was reported as not done
// is omitted, so the check fails if that operation had any effect.
func (r *registers) record(g *group, a access, seen values, res result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case res.outcome == done:
		g.history = append(g.history, porcupine.Operation{Input: a, Output: seen, Call: res.called, Return: res.returned})
	case res.outcome == unknown && a.change != values{}:
		g.history = append(g.history, porcupine.Operation{Input: a, Call: res.called, Return: math.MaxInt64})
		g.unknown++
	}
}

func (r *registers) check(c *client.Client) bool {
	w := r.world
	for _, g := range r.groups {
		read := w.eventually("the final values are read", func(ctx context.Context) error {
			called := w.steps.Add(1)
			seen, err := g.transact(ctx, c.Txn(g.tag), 0)
			if err == nil {
				r.record(g, access{sees: [3]bool{true, true, true}}, seen, result{outcome: done, called: called, returned: w.steps.Add(1)})
			}
			return err
		})
		if read && !porcupine.CheckOperations(registerModel, g.history) {
			for _, op := range g.history {
				w.log.Info("history", "group", g.tag, "called", op.Call, "returned", op.Return, "access", op.Input, "seen", op.Output)
			}
			w.violate("the history of %s is not linearizable; the log has it", g.tag)
		}
	}
	return !w.failed()
}
