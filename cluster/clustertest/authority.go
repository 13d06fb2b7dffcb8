package clustertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
)

// Join implements cluster.Membership.
func (c *Client) Join(ctx context.Context, m cluster.Member, lockDelay time.Duration) (cluster.Session, error) {
	ctx, cancel := bounded(ctx)
	defer cancel()
	fc, self := c.consul, memberKey{c.cluster, m.Incarnation}
	m.Passing = true
	var opened cluster.Session
	err := c.write(ctx, "join", func(now time.Time) error {
		joined := cmp.Or(fc.state.members[self].joined, fc.state.index+1)
		fc.setMember(self, member{Member: m, joined: joined, ttl: c.checkTTL, due: now.Add(c.checkTTL)})
		opened = fc.newSession()
		fc.state.index++
		fc.state.sessions[opened] = session{member: self, delay: lockDelay, ends: now.Add(sessionGrace * cluster.SessionTTL)}
		return nil
	})
	if err != nil {
		return "", err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.self = self
	c.session = opened
	c.renewed = time.Now()
	return opened, nil
}

// KeepAlive implements cluster.Membership.
func (c *Client) KeepAlive(ctx context.Context, s cluster.Session) error {
	ctx, cancel := bounded(ctx)
	defer cancel()
	c.mu.Lock()
	self := c.self
	due := c.session != s || time.Since(c.renewed) >= cluster.SessionTTL/2
	c.mu.Unlock()
	if s == "" {
		return noSession("keep alive")
	}
	fc := c.consul
	err := c.request(ctx, "pass the check", inMemory, func(now time.Time) error {
		m, found := fc.state.members[self]
		if !found {
			return noSession("pass the check")
		}
		passed := m.Passing
		m.Passing, m.due = true, now.Add(m.ttl)
		fc.state.members[self] = m
		if !passed {
			fc.memberChanged(self.cluster)
		}
		return nil
	})
	if err != nil || !due {
		return err
	}
	err = c.request(ctx, "renew the session", inMemory, func(now time.Time) error {
		held, found := fc.state.sessions[s]
		if !found {
			return noSession("renew the session")
		}
		held.ends = now.Add(sessionGrace * cluster.SessionTTL)
		fc.state.sessions[s] = held
		return nil
	})
	if err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.session, c.renewed = s, time.Now()
	}
	return err
}

// Announce implements cluster.Membership.
func (c *Client) Announce(ctx context.Context, s cluster.Session, state cluster.State) error {
	const what = "announce the node's state"
	ctx, cancel := bounded(ctx)
	defer cancel()
	c.mu.Lock()
	self := c.self
	c.mu.Unlock()
	return c.write(ctx, what, func(now time.Time) error {
		m, found := c.consul.state.members[self]
		if !found || s == "" {
			return noSession(what)
		}
		if err := c.alive(what, s); err != nil {
			return err
		}
		if m.Passing && m.State == state {
			m.due = now.Add(m.ttl)
			c.consul.state.members[self] = m
			return nil
		}
		m.Passing = true
		m.State = state
		m.due = now.Add(m.ttl)
		c.consul.setMember(self, m)
		return nil
	})
}

// Leave implements cluster.Membership.
func (c *Client) Leave(ctx context.Context, s cluster.Session) error {
	ctx, cancel := bounded(ctx)
	defer cancel()
	c.mu.Lock()
	self := c.self
	c.mu.Unlock()
	return c.write(ctx, "leave", func(now time.Time) error {
		c.endSession(s, now)
		c.consul.removeMember(self, now)
		return nil
	})
}

// EndSession implements cluster.Membership.
func (c *Client) EndSession(ctx context.Context, s cluster.Session) error {
	ctx, cancel := bounded(ctx)
	defer cancel()
	return c.write(ctx, "end the session", func(now time.Time) error {
		c.endSession(s, now)
		return nil
	})
}

// endSession ends a session without a lock-delay for the leader's lock. The caller must hold the
// FakeConsul's mutex.
func (c *Client) endSession(s cluster.Session, now time.Time) {
	if lead := (key{cluster: c.cluster, kind: aLeader}); s != "" && c.consul.state.entries[lead].holder == s {
		c.consul.put(lead, "", "")
	}
	c.consul.endSession(s, now)
}

// Ping implements cluster.Membership.
func (c *Client) Ping(ctx context.Context) error {
	ctx, cancel := bounded(ctx)
	defer cancel()
	if err := c.send(ctx, sendOptions{use: inMemory}, func() {}); err != nil {
		return fault("ask for the leader", err)
	}
	return nil
}

// Members implements cluster.Membership.
func (c *Client) Members(ctx context.Context, w cluster.Watch) (members cluster.Members, err error) {
	fc := c.consul
	index := func() uint64 { return max(1, fc.state.roster[c.cluster]) }
	members.Index, members.IndexReset, err = c.watch(ctx, "read the members", w, index, func() { members.List = fc.roster(c.cluster) })
	return members, err
}

// Sessions implements cluster.Membership.
func (c *Client) Sessions(ctx context.Context) (map[cluster.Incarnation]bool, error) {
	ctx, cancel := bounded(ctx)
	defer cancel()
	alive := make(map[cluster.Incarnation]bool)
	err := c.send(ctx, sendOptions{}, func() {
		for _, s := range c.consul.state.sessions {
			if s.member.cluster == c.cluster {
				alive[s.member.incarnation] = true
			}
		}
	})
	if err != nil {
		return nil, fault("read the sessions", err)
	}
	return alive, nil
}

// Establish implements cluster.Registry.
func (c *Client) Establish(ctx context.Context, want cluster.Record) (cluster.Record, error) {
	ctx, cancel := bounded(ctx)
	defer cancel()
	k := key{cluster: c.cluster, kind: aRecord}
	var record cluster.Record
	err := c.write(ctx, "establish the cluster", func(time.Time) error {
		if e, found := c.consul.state.entries[k]; !found || recordOf(e).Index == want.Index {
			fresh, err := want.Complete()
			if err != nil {
				return err
			}
			fresh.Index = 0
			c.consul.put(k, fresh, "")
		}
		record = recordOf(c.consul.state.entries[k])
		return record.Fit(want)
	})
	if err != nil {
		return cluster.Record{}, err
	}
	return record, nil
}

// Table implements cluster.Registry.
func (c *Client) Table(ctx context.Context, w cluster.Watch) (cluster.Table, error) {
	fc := c.consul
	var table cluster.Table
	index, fell, err := c.watch(ctx, "read the table", w,
		func() uint64 { return fc.tableIndex(c.cluster) }, func() { table = fc.table(c.cluster, func(uint32) bool { return true }) })
	table.Index, table.IndexReset = index, fell
	return table, err
}

// TableIndex implements cluster.Registry.
func (c *Client) TableIndex(ctx context.Context, w cluster.Watch) (uint64, error) {
	index, _, err := c.watch(ctx, "read the table's index", w, func() uint64 { return c.consul.tableIndex(c.cluster) }, func() {})
	return index, err
}

// Excerpt implements cluster.Registry.
func (c *Client) Excerpt(ctx context.Context, shards []uint32) (cluster.Table, error) {
	const what = "read an excerpt of the table"
	if len(shards) > cluster.MaxExcerpt {
		return cluster.Table{}, fault(what, errors.New("too many operations"))
	}
	ctx, cancel := bounded(ctx)
	defer cancel()
	var table cluster.Table
	err := c.send(ctx, sendOptions{}, func() {
		table = c.consul.table(c.cluster, func(shard uint32) bool { return slices.Contains(shards, shard) })
	})
	if err != nil {
		return cluster.Table{}, fault(what, err)
	}
	return table, nil
}

// Lead implements cluster.Registry.
func (c *Client) Lead(ctx context.Context, s cluster.Session) (bool, error) {
	ctx, cancel := bounded(ctx)
	defer cancel()
	var leads bool
	err := c.write(ctx, "acquire leadership", func(now time.Time) error {
		k := key{cluster: c.cluster, kind: aLeader}
		if s != "" && now.Before(c.consul.delays[k]) { // check the lock-delay before the session, as in Acquire
			return nil
		}
		if err := c.alive("acquire leadership", s); err != nil {
			return err
		}
		v, _ := c.lock(k, s, "", now)
		leads = v == cluster.Done
		return nil
	})
	return err == nil && leads, err
}

// PutRecord implements cluster.Registry.
func (c *Client) PutRecord(ctx context.Context, s cluster.Session, r cluster.Record) error {
	const what = "write the cluster's record"
	if s == "" {
		return noSession(what)
	}
	ctx, cancel := bounded(ctx)
	defer cancel()
	fc := c.consul
	return c.write(ctx, what, func(time.Time) error {
		k := key{cluster: c.cluster, kind: aRecord}
		if fc.state.entries[key{cluster: c.cluster, kind: aLeader}].holder != s || fc.state.entries[k].index != r.Index {
			return fmt.Errorf("clustertest: %s: %w", what, cluster.ErrIndexMoved)
		}
		r.Index = 0
		fc.put(k, r, "")
		return nil
	})
}

// PutOrder implements cluster.Registry.
func (c *Client) PutOrder(ctx context.Context, node string, o cluster.Order) error {
	ctx, cancel := bounded(ctx)
	defer cancel()
	return c.write(ctx, "write a node's order", func(time.Time) error {
		c.consul.put(key{cluster: c.cluster, kind: anOrder, node: node}, o, "")
		return nil
	})
}

// PutChallenge implements cluster.Registry.
func (c *Client) PutChallenge(ctx context.Context, member cluster.Incarnation) (uint64, error) {
	ctx, cancel := bounded(ctx)
	defer cancel()
	var index uint64
	err := c.write(ctx, "write the challenge", func(time.Time) error {
		index = c.consul.put(key{cluster: c.cluster, kind: aChallenge}, member, "")
		return nil
	})
	if err != nil {
		return 0, err
	}
	return index, nil
}

// PutReplica implements cluster.Registry.
func (c *Client) PutReplica(ctx context.Context, node string, r cluster.Replica) error {
	ctx, cancel := bounded(ctx)
	defer cancel()
	return c.write(ctx, "write a replica's entry", func(time.Time) error {
		c.consul.put(key{cluster: c.cluster, kind: aReplica, node: node}, r, "")
		return nil
	})
}

// Stand implements cluster.Registry.
func (c *Client) Stand(ctx context.Context, s cluster.Session, of cluster.Candidate) (cluster.Session, error) {
	const what = "register as a candidate"
	ctx, cancel := bounded(ctx)
	defer cancel()
	fc, stands := c.consul, s
	err := c.write(ctx, what, func(now time.Time) error {
		if s == "" {
			stands = fc.newSession()
			fc.put(key{cluster: c.cluster, kind: aCandidate, node: string(stands)}, of, stands)
		} else if err := c.alive(what, s); err != nil {
			return err
		}
		fc.state.sessions[stands] = session{ends: now.Add(sessionGrace * cluster.SessionTTL)}
		return nil
	})
	if err != nil {
		return s, err
	}
	return stands, nil
}

// Withdraw implements cluster.Registry.
func (c *Client) Withdraw(ctx context.Context, s cluster.Session) error {
	ctx, cancel := bounded(ctx)
	defer cancel()
	return c.write(ctx, "withdraw as a candidate", func(now time.Time) error {
		c.consul.endSession(s, now)
		return nil
	})
}

// PutPlacement implements cluster.Registry.
func (c *Client) PutPlacement(ctx context.Context, s cluster.Session, index uint64, value []byte) (uint64, error) {
	const what = "write the placement"
	if s == "" {
		return 0, noSession(what)
	}
	ctx, cancel := bounded(ctx)
	defer cancel()
	fc := c.consul
	var put uint64
	err := c.write(ctx, what, func(time.Time) error {
		k := key{cluster: c.cluster, kind: aPlacement}
		if fc.state.entries[key{cluster: c.cluster, kind: aLeader}].holder != s || fc.state.entries[k].index != index {
			return fmt.Errorf("clustertest: %s: %w", what, cluster.ErrIndexMoved)
		}
		put = fc.put(k, string(value), "")
		return nil
	})
	if err != nil {
		return 0, err
	}
	return put, nil
}

// Create implements cluster.Locks.
func (c *Client) Create(ctx context.Context, locks []cluster.LockWrite) ([]cluster.Result, error) {
	return c.each(ctx, "create locks", logged, locks, maxOps, func(k key, l cluster.LockWrite, _ time.Time) (cluster.Verdict, uint64) {
		if _, found := c.consul.state.entries[k]; found {
			return cluster.Moved, 0
		}
		return cluster.Done, c.consul.put(k, l.Value, "")
	}, nil)
}

// Acquire implements cluster.Locks.
func (c *Client) Acquire(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	const what = "acquire locks"
	return c.each(ctx, what, logged, locks, maxOps/2, func(k key, l cluster.LockWrite, now time.Time) (cluster.Verdict, uint64) {
		e, found := c.consul.state.entries[k]
		switch {
		// Like Consul, check the lock-delay before anything else.
		case now.Before(c.consul.delays[k]):
			return cluster.Delayed, 0
		case c.alive(what, s) != nil:
			return cluster.Refused, 0
		case (found && e.index == l.Index) || (e.holder != "" && e.holder != s):
			return c.lock(k, s, l.Value, now)
		default:
			return cluster.Moved, 0
		}
	}, func() error { return given(what, s) })
}

// Release implements cluster.Locks.
func (c *Client) Release(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	const what = "release locks"
	return c.each(ctx, what, logged, locks, maxOps/2, func(k key, l cluster.LockWrite, _ time.Time) (cluster.Verdict, uint64) {
		switch e := c.consul.state.entries[k]; {
		case e.holder != s:
			return cluster.Gone, 0
		case e.index != l.Index:
			return cluster.Moved, 0
		default:
			return cluster.Done, c.consul.put(k, l.Value, "")
		}
	}, func() error { return given(what, s) })
}

// CheckHeld implements cluster.Locks.
func (c *Client) CheckHeld(ctx context.Context, s cluster.Session, shards []uint32) ([]cluster.Result, error) {
	const what = "check held locks"
	locks := make([]cluster.LockWrite, len(shards))
	for i, shard := range shards {
		locks[i].Shard = shard
	}
	return c.each(ctx, what, consistent, locks, maxOps, func(k key, _ cluster.LockWrite, _ time.Time) (cluster.Verdict, uint64) {
		if c.consul.state.entries[k].holder != s {
			return cluster.Gone, 0
		}
		return cluster.Done, 0
	}, func() error { return given(what, s) })
}

// lock acquires or rewrites a lock for a session. The caller must hold the FakeConsul's mu.
func (c *Client) lock(k key, s cluster.Session, value any, now time.Time) (cluster.Verdict, uint64) {
	switch e := c.consul.state.entries[k]; {
	case now.Before(c.consul.delays[k]):
		return cluster.Delayed, 0
	case e.holder != "" && e.holder != s:
		return cluster.Held, 0
	default:
		return cluster.Done, c.consul.put(k, value, s)
	}
}

func (c *Client) alive(what string, s cluster.Session) error {
	if _, found := c.consul.state.sessions[s]; !found {
		return noSession(what)
	}
	return nil
}

func given(what string, s cluster.Session) error {
	if s == "" {
		return noSession(what)
	}
	return nil
}

func noSession(what string) error {
	return fmt.Errorf("clustertest: %s: %w", what, cluster.ErrSessionLost)
}

// each calls do for every lock, grouping the locks into transactions whose maximum size is the
// together parameter. If one lock is refused, the whole transaction that contains the lock is
// refused. If check is not nil, it runs first and can refuse the transaction.
func (c *Client) each(
	ctx context.Context, what string, use diskUse, locks []cluster.LockWrite, together int,
	do func(key, cluster.LockWrite, time.Time) (cluster.Verdict, uint64), check func() error,
) ([]cluster.Result, error) {
	ctx, cancel := bounded(ctx)
	defer cancel()
	results := make([]cluster.Result, len(locks))
	for i, l := range locks {
		results[i] = cluster.Result{Shard: l.Shard, Verdict: cluster.Refused}
	}
	for from := 0; from < len(locks); from += together {
		chunk := locks[from:min(len(locks), from+together)]
		got := make([]cluster.Result, len(chunk))
		err := c.request(ctx, what, use, func(now time.Time) error {
			if check != nil {
				if err := check(); err != nil {
					return err
				}
			}
			refused := false
			for i, l := range chunk {
				got[i].Shard = l.Shard
				got[i].Verdict, got[i].Index = do(key{cluster: c.cluster, kind: aLock, shard: l.Shard}, l, now)
				refused = refused || got[i].Verdict == cluster.Refused
			}
			if refused {
				return noSession(what)
			}
			return nil
		})
		switch {
		case err == nil:
			copy(results[from:], got)
		case errors.Is(err, cluster.ErrSessionLost) && got[0].Verdict != cluster.Unknown:
			copy(results[from:], got)
			return results, err
		case errors.Is(err, cluster.ErrSessionLost), errors.Is(err, cluster.ErrDenied):
			return results, err
		default:
			// The request may still run later and modify the variable got, so the request's
			// outcome is unknown.
			for i := range chunk {
				results[from+i].Verdict = cluster.Unknown
			}
			return results, err
		}
	}
	return results, nil
}
