package actors

import "github.com/quern-io/quern/actors/internal/session"

// If a state cannot be encoded, only its grain is rolled back. This file removes the results that depend
// on that state from their sessions, which are still committed.

// takeBack fails the calls in q that depend on g, whose changes are discarded, and removes their
// results from their sessions.
func (ss *sessions) takeBack(g *grain, q *waitQueue, err error) {
	changed := make(map[resultKey]bool)
	for c := range q.all {
		switch {
		case len(c.slices) > 0:
			ss.takeBackCommands(g, c, err, changed)
		case c.grain == g && c.numbered:
			ss.forget(c.client, c.client.session().Window(&c.session), c.session.Number)
			changed[c.resultKey()] = true
		}
	}
	failed := q.extract(func(c *call) bool {
		if c.numbered && c.grain == c.client && changed[c.resultKey()] { // a retry whose kept result may have been removed
			kept := c.kept()
			if kept == nil {
				return true
			}
			c.err = c.replay(kept)
		}
		return c.grain == g
	})
	failed.fail(err)
}

// takeBackCommands fails the commands that used a grain whose change is rolled back. It removes
// those commands' results from their sessions, and adds the keys of the results to the given map.
func (ss *sessions) takeBackCommands(g *grain, c *call, err error, changed map[resultKey]bool) {
	for _, p := range c.slices {
		b := p.batch
		for _, place := range p.places() {
			if b.changes[place].grain != g {
				continue
			}
			cmd, client := &b.list[place], b.changes[place].client
			kept := cmd.Err == nil || !isNoAnswer(cmd.Err)
			b.fail(cmd, err)
			if kept && client != nil && client.session().IsOpen() {
				ss.forget(client, &client.session().Default, cmd.Number)
				changed[resultKey{client, false, cmd.Number}] = true
			}
		}
	}
}

// forget removes the result of an undone turn from a window of the session g.
func (ss *sessions) forget(g *grain, window *session.Window, number uint64) {
	weight := g.weight()
	window.Forget(number)
	ss.shard.residents.charge(g.weight() - weight)
}

// resultKey identifies a kept result by its session, window and number.
type resultKey struct {
	client *grain
	waits  bool
	number uint64
}

func (c *call) resultKey() resultKey { return resultKey{c.client, c.session.Waits, c.session.Number} }
