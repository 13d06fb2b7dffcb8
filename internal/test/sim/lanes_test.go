package sim_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/keyspace"
)

// This file has the faults and the checks of the plans that use several servers.

const (
	// outageBound is the time within which the shards on the other servers must work after another
	// fault, while one server is still down.
	outageBound = 45 * time.Second
	// slowCommit is the time that each commit of the slow server takes in checkSlowServer.
	slowCommit = 4 * time.Second
)

var serverFaults = []*fault{
	{"server down", func(s strike) bool { return s.failServer(nil) }},
	{"server out of reach", func(s strike) bool { return s.failServer(s.victim) }},
	{"flapping server", strike.flapServer},
	{"slow server", func(s strike) bool {
		return s.until(s.servers.slow(s.other%s.lanes, time.Duration(s.variant)*time.Millisecond))
	}},
	{"moves between servers", strike.moveShards},
}

func (s strike) failServer(only *machine) bool {
	return s.until(s.servers.fail(s.other%s.lanes, only, s.chance(0, 2)))
}

// flapServer causes many short outages, and slows the commits so that the outages interrupt some of them.
func (s strike) flapServer() bool {
	defer s.servers.slow(s.other%s.lanes, 100*time.Millisecond)()
	d := newDice(uint64(s.variant), 0)
	for end := time.Now().Add(s.lasts); time.Now().Before(end); pass(time.Millisecond + d.upTo(300*time.Millisecond)) {
		heal := s.servers.fail(s.other%s.lanes, nil, false)
		pass(time.Millisecond + d.upTo(50*time.Millisecond))
		heal()
	}
	return true
}

// moveShards repeatedly moves about a quarter of the shards at a time.
func (s strike) moveShards() bool {
	d := newDice(uint64(s.variant), 0)
	var moved atomic.Bool
	// The pause lets the clock advance even if another fault is holding all the chosen shards.
	for end := time.Now().Add(s.lasts); time.Now().Before(end); pass(time.Millisecond) {
		var moves sync.WaitGroup
		for range 1 + s.shards/4 {
			shard, to, hold := d.Uint32N(s.shards), d.IntN(s.lanes), time.Millisecond+d.upTo(300*time.Millisecond)
			moves.Go(func() {
				if s.servers.move(shard, to, hold) {
					moved.Store(true)
				}
			})
		}
		moves.Wait()
	}
	return moved.Load()
}

// stormWithOutage is like storm, but a server fails during the storm and stays down. The shards on
// the other servers must recover from the storm without that server, and then from the loss of a node.
func (w *world) stormWithOutage(l *load, schedule []event, o *plannedOutage) {
	healing := make(chan func(), 1)
	time.AfterFunc(o.at, func() {
		w.log.Info("a server fails until the other shards have recovered", "lane", o.lane)
		healing <- w.servers.fail(o.lane, nil, o.hangs)
	})
	w.storm(schedule)
	defer (<-healing)()
	recovered := func(from string) bool {
		err := poll(outageBound, 250*time.Millisecond, func(ctx context.Context) error { return l.writeExcept(ctx, o.lane) })
		if err != nil {
			w.violate("%v after %s, a shard still fails although its server is up: %v", outageBound, from, err)
		}
		return err == nil
	}
	if !recovered("the last fault") {
		return
	}
	m := w.members()[0]
	m.busy.take()
	defer m.busy.release()
	w.log.Info("a node fails until the other shards have recovered", "node", m.name, "with Consul's data", o.emptiesConsul)
	m.last().crash(keepAll)
	defer m.start()
	if o.emptiesConsul { // The other nodes then raise the epochs of their own shards along with the new ones.
		w.consul.Empty()
	}
	recovered("the loss of a node")
}

// checkSlowServer checks that a server with slow commits does not delay the writes to other servers.
func (w *world) checkSlowServer(l *load) bool {
	if w.servers == nil {
		return true
	}
	lane := w.servers.lane(0)
	defer w.servers.slow(lane, slowCommit)()
	// A single attempt proves nothing, because a shard may be moving to another node.
	err := poll(outageBound, 250*time.Millisecond, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, slowCommit/2)
		defer cancel()
		var slowWrite sync.WaitGroup
		defer slowWrite.Wait()
		for _, key := range keyOfEachShard(w.shards, 0) {
			if w.servers.lane(keyspace.Shard(key, w.shards)) == lane {
				slowWrite.Go(func() { _, _ = l.clients[0].Counter(key).Add(ctx, 1) })
			}
		}
		pass(slowCommit / 8)
		return l.writeExcept(ctx, lane)
	})
	if err != nil {
		w.violate("a slow server delays the writes to other servers: %v", err)
	}
	return !w.failed()
}

// writeExcept writes to each shard that is not on the given server.
func (l *load) writeExcept(ctx context.Context, lane int) error {
	w := l.world
	keys := slices.DeleteFunc(keyOfEachShard(w.shards, 0), func(key string) bool { return w.servers.lane(keyspace.Shard(key, w.shards)) == lane })
	return eachKey(keys, func(i int, key string) error { return l.increment(ctx, i, key) })
}
