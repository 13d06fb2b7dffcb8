package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// maxUnknown limits a group's writes with an unknown outcome. At the limit, the group is replaced
// with a new one, because each such write may double the work of the linearizability check.
const maxUnknown = 3

// registers is the workload for single operations and transactions on the same counters, map entries
// and locks. It checks that their history is linearizable, with each transaction as one operation.
type registers struct {
	world   *world
	workers int

	mu     sync.Mutex // guards the fields below, and the groups' histories
	open   [2]*group
	groups []*group // all groups of this phase
	made   int
}

// A group consists of counters, map entries and one lock, all in the same shard.
type group struct {
	tag      string
	history  history[change]
	unknown  int
	versions [groupKeys]atomic.Uint64 // a version of each entry that a finished call has seen
}

func (g *group) counter(i int) string { return g.tag + "counter" + strconv.Itoa(i) }
func (g *group) entry(i int) string   { return g.tag + "map" + strconv.Itoa(i) }
func (g *group) lock() string         { return g.tag + "lock" }

func (r *registers) begin() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open, r.groups = [2]*group{}, nil
	return r.workers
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

func (r *registers) operate(k *worker) {
	g := r.group(k.IntN(len(r.open)))
	switch k.IntN(8) {
	case 0, 1:
		r.single(k, g, g.draw(k, oneOf(k.dice, counterGet, counterAdd, counterAdd, counterSwap), k.IntN(groupKeys)))
	case 2, 3:
		r.single(k, g, g.draw(k, oneOf(k.dice, entryGet, entryGet, entryPut, entryDelete, entrySwap), k.IntN(groupKeys)))
	case 4:
		r.useLock(k, g)
	default:
		r.transact(k, g, 0)
	}
}

// draw returns an access with random arguments. The numbers are small, so that comparisons often succeed.
func (g *group) draw(k *worker, v verb, key int) access {
	return access{
		verb: v, key: key, delta: k.Int64N(11) - 4, was: k.Int64N(20), value: k.Int64N(20),
		expect: g.versions[key].Load(), text: strconv.Itoa(k.newID()),
	}
}

// useLock tries to acquire the lock, and runs a transaction with its token. Sometimes it runs another
// one after the release, when the token is stale.
func (r *registers) useLock(k *worker, g *group) {
	owner := fmt.Sprint("owner", k.newID())
	try, res := r.single(k, g, access{verb: lockTry, text: owner})
	acquired := res.outcome == done && try.changed
	if !acquired && res.outcome != unknown {
		r.single(k, g, access{verb: lockGet})
		return
	}
	release := access{verb: lockRelease, text: owner}
	if acquired {
		r.transact(k, g, try.serial)
		pass(k.upTo(80 * time.Millisecond))
		release.serial = try.serial
	}
	r.single(k, g, release)
	if acquired && k.oneIn(2) {
		r.transact(k, g, try.serial)
	}
}

// single runs and records an access outside a transaction.
func (r *registers) single(k *worker, g *group, a access) (access, result) {
	call := func(ctx context.Context, id string) error { return g.call(ctx, k.client, id, &a) }
	var res result
	if a.writes() && a.verb != lockTry && a.verb != lockRelease {
		res = k.write(call)
	} else {
		res = k.try(func(ctx context.Context) error { return call(ctx, "") })
	}
	r.record(g, change{accesses: []access{a}}, res)
	return a, res
}

// call runs an access with an idempotency key, which may be empty, and stores the result in the access.
func (g *group) call(ctx context.Context, c *client.Client, id string, a *access) (err error) {
	counter := once(c.Counter(g.counter(a.key)), id)
	entry := once(c.Map(g.entry(a.key)), id)
	lock := c.Lock(g.lock())
	switch a.verb {
	case counterAdd:
		a.value, err = counter.Add(ctx, a.delta)
	case counterSwap:
		_, a.changed, err = counter.CompareAndSet(ctx, a.was, a.value)
	case entryGet:
		var read handles.MapValue
		read, err = entry.Get(ctx)
		a.text, a.serial = string(read.Value), read.Version
	case entryPut:
		a.serial, err = entry.Put(ctx, []byte(a.text), handles.PutOptions{})
	case entryDelete:
		_, err = entry.Delete(ctx)
	case entrySwap:
		a.serial, a.changed, err = entry.CompareAndSwap(ctx, a.expect, []byte(a.text))
	case lockGet:
		info, err := lock.Get(ctx)
		for _, h := range info.Holders {
			a.text, a.serial = h.Owner, h.Token
		}
		return err
	case lockTry:
		grant, err := lock.Grant(ctx, handles.LockOptions{Owner: a.text, TTL: endlessLease, Wait: -1})
		a.serial, a.changed = grant.Token, grant.Held
		return err
	case lockRelease:
		a.changed, err = release(ctx, lock, a.text, a.serial)
	default:
		a.value, err = counter.Get(ctx)
	}
	return err
}

// transact runs and records a random transaction. If token is not 0, the transaction requires that the
// lock is held with that token.
func (r *registers) transact(k *worker, g *group, token uint64) {
	var c change
	if token != 0 {
		c.conditions = append(c.conditions, condition{on: onToken, serial: token})
	}
	for range oneOf(k.dice, 0, 0, 1, 2) {
		key := k.IntN(groupKeys)
		c.conditions = append(c.conditions, condition{
			on: oneOf(k.dice, onCounter, onCounter, onPresence, onVersion), key: key,
			is: handles.Comparison(1 + k.IntN(6)), value: k.Int64N(25), serial: g.versions[key].Load(),
		})
	}
	c.accesses = readAll()
	if !k.oneIn(4) {
		for key := range groupKeys {
			counter := g.draw(k, oneOf(k.dice, counterGet, counterSet, counterAdd, counterAdd), key)
			counter.bounded = counter.verb == counterAdd && k.oneIn(2)
			c.accesses[2*key] = counter
			c.accesses[2*key+1] = g.draw(k, oneOf(k.dice, entryGet, entryDelete, entryPut, entryPut), key)
		}
	}
	commit := func(ctx context.Context, id string) error {
		return g.commit(ctx, once(k.client.Txn(g.tag), id), c)
	}
	// A write with an idempotency key is repeated until it succeeds, so it must be able to succeed.
	mayFail := len(c.conditions) > 0 || slices.ContainsFunc(c.accesses, func(a access) bool { return a.bounded })
	if mayFail {
		r.record(g, c, k.try(func(ctx context.Context) error { return commit(ctx, "") }))
	} else {
		r.record(g, c, k.write(commit))
	}
}

// readAll returns accesses that read each counter and each entry of a group.
func readAll() (all []access) {
	for key := range groupKeys {
		all = append(all, access{verb: counterGet, key: key}, access{verb: entryGet, key: key})
	}
	return all
}

// commit runs a change as a transaction, and stores the results in the change's accesses.
func (g *group) commit(ctx context.Context, txn *handles.Txn, c change) error {
	for _, one := range c.conditions {
		switch one.on {
		case onCounter:
			txn.IfCounter(g.counter(one.key), one.is, one.value)
		case onPresence:
			txn.IfPresent(g.entry(one.key))
		case onVersion:
			txn.IfVersion(g.entry(one.key), one.serial)
		case onToken:
			txn.IfHeld(handles.Guard{Lock: g.lock(), Token: one.serial})
		}
	}
	var collects []func() error
	for i := range c.accesses {
		collects = append(collects, g.include(txn, &c.accesses[i]))
	}
	if err := txn.Commit(ctx); err != nil {
		return err
	}
	for i, collect := range collects {
		if err := collect(); err != nil {
			return failure.New(failure.Internal, "operation %d of a committed transaction has the error %v", i, err)
		}
	}
	return nil
}

// include adds an access to a transaction. After the commit, collect stores the result in the access.
func (g *group) include(txn *handles.Txn, a *access) (collect func() error) {
	value := func(answer handles.CounterAnswer) func() error {
		return func() (err error) {
			a.value, err = answer.Value()
			return err
		}
	}
	version := func(answer handles.MapAnswer) func() error {
		return func() (err error) {
			a.serial, err = answer.Version()
			return err
		}
	}
	switch a.verb {
	case counterGet:
		return value(txn.CounterGet(g.counter(a.key)))
	case counterSet:
		return value(txn.CounterSet(g.counter(a.key), a.value))
	case counterAdd:
		if a.bounded {
			return value(txn.CounterAddBounded(g.counter(a.key), a.delta, handles.AddOptions{Max: new(int64(counterBound))}))
		}
		return value(txn.CounterAdd(g.counter(a.key), a.delta))
	case entryPut:
		return version(txn.MapPut(g.entry(a.key), []byte(a.text), handles.PutOptions{}))
	case entryDelete:
		return version(txn.MapDelete(g.entry(a.key)))
	default:
		answer := txn.MapGet(g.entry(a.key))
		return func() error {
			read, err := answer.Value()
			a.text, a.serial = string(read.Value), read.Version
			return err
		}
	}
}

// record adds a change to a group's history. The failure of a condition or a bound is a result, which
// the model checks. Any other change that was reported as not done is omitted, so the check fails if it
// had any effect.
func (r *registers) record(g *group, c change, res result) {
	switch {
	case errors.Is(res.err, failure.ConditionFailed):
		c.failedCondition = positionIn(res.err)
	case errors.Is(res.err, failure.Limit):
		c.failedAccess = positionIn(res.err)
	case res.outcome == notDone:
		return
	case res.outcome == unknown && !slices.ContainsFunc(c.accesses, access.writes):
		return
	}
	c.unknown = res.outcome == unknown
	for _, a := range c.accesses {
		if res.outcome == done && (a.verb == entryGet || a.verb == entryPut || a.verb == entrySwap) {
			g.versions[a.key].Store(a.serial)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	g.history.add(c, res)
	if c.unknown {
		g.unknown++
	}
}

// positionIn returns the position, counted from 1, of the condition or the operation that an error
// names. If the error names none, the result matches no position.
func positionIn(err error) int {
	_, rest, _ := strings.Cut(err.Error(), "[")
	digits, _, _ := strings.Cut(rest, "]")
	index, err := strconv.Atoi(digits)
	if err != nil {
		return -1
	}
	return index + 1
}

func (r *registers) check(c *client.Client) bool {
	w := r.world
	for _, g := range r.groups {
		read := w.eventually("the final values are read", func(ctx context.Context) error {
			last := change{accesses: readAll()}
			called := w.clock.Add(1)
			err := g.commit(ctx, c.Txn(g.tag), last)
			if err == nil {
				r.record(g, last, result{outcome: done, called: called, returned: w.clock.Add(1)})
			}
			return err
		})
		if read {
			checkHistory(w, g.tag, g.history, groupState.apply)
		}
	}
	return !w.failed()
}
