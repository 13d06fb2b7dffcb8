package sim_test

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/handles"
)

const (
	// staleBound is the time within which an owner must notice that a node of another Consul has replaced it.
	staleBound = time.Second
	// rivalLogged is a part of the message with which it reports that.
	rivalLogged = "a second Consul"
	// slowTakeoverBound is the time within which all shards must have owners if each write to Consul takes slowWrite.
	slowTakeoverBound = time.Minute
	slowWrite         = 2 * time.Second
)

var slowConsul = fault{"slow writes to Consul", func(s strike) bool {
	s.consul.SlowWrites(time.Second + time.Duration(2*s.variant)*time.Millisecond)
	return s.until(func() { s.consul.SlowWrites(0) })
}}

// checkSlowTakeover crashes a node while Consul's writes are slow.
func (w *world) checkSlowTakeover() bool {
	members := w.members()
	if !w.uses(slowTakeover) || len(members) < 3 {
		return true
	}
	if !w.eventually("the cluster is healthy before Consul becomes slow", w.operator.healthy) {
		return false
	}
	lost, other := members[len(members)-1], members[0].running()
	w.consul.SlowWrites(slowWrite)
	lost.last().crash(keepAll)
	err := poll(slowTakeoverBound, time.Second, func(ctx context.Context) error {
		return eachKey(keyOfEachShard(w.shards, 0), func(_ int, key string) error {
			_, err := handles.NewCounter(other, key).Add(ctx, 1)
			return err
		})
	})
	if err != nil {
		w.violate("the shards of %s have no owners after %v of slow writes to Consul: %v", lost.name, slowTakeoverBound, err)
	}
	w.consul.SlowWrites(0)
	lost.start()
	return w.eventually("the cluster is healthy after a slow takeover", w.operator.healthy)
}

// checkSecondConsul restarts one node with another Consul for a while. Reads may then be stale only briefly, and the
// nodes must name the cause.
func (w *world) checkSecondConsul() bool {
	members := w.members()
	if !w.uses(secondConsul) || len(members) < 2 {
		return true
	}
	stray, other := members[len(members)-1], members[0]
	restart := func(consul *clustertest.FakeConsul) {
		stray.last().crash(keepAll)
		stray.otherConsul.Store(consul)
		stray.start()
	}
	consul := clustertest.New()
	consul.Latency = w.latency
	w.twoConsuls.Store(true)
	before := w.timesTaken(namedRival)
	restart(consul)
	w.eventually("a node starts with a second Consul", func(context.Context) error {
		if stray.running() == nil {
			return errNoNode
		}
		return nil
	})
	for i := 0; i < 6 && !w.failed(); i++ {
		w.checkStaleness(stray, other)
		w.checkStaleness(other, stray)
	}
	if w.timesTaken(namedRival) == before {
		w.violate("no node has reported the second Consul of %s", stray.name)
	}
	restart(nil)
	defer w.twoConsuls.Store(false)
	return w.eventually("the cluster is healthy after a second Consul", w.operator.healthy)
}

// checkStaleness writes through one machine, and reads through another. Either call may fail.
func (w *world) checkStaleness(writer, reader *machine) {
	const key = "two-consuls"
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	written, writeErr := handles.NewCounter(writer.running(), key).Add(ctx, 1)
	pass(staleBound)
	read, readErr := handles.NewCounter(reader.running(), key).Get(ctx)
	if errors.Join(writeErr, readErr) == nil && read < written {
		w.violate("%s read %d, %v after %s had written %d", reader.name, read, staleBound, writer.name, written)
	}
}

// hearRival checks that a node reports a second Consul only if there is one.
func (w *world) hearRival(p *process, message string) {
	switch {
	case !strings.Contains(message, rivalLogged):
	case w.twoConsuls.Load():
		w.take(namedRival)
	case w.has(&stealEpoch): // the fault acts like a node of another Consul
	default:
		w.violate("%s logs without a cause: %s", p.name, message)
	}
}
