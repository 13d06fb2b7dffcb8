package lease

import (
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/keyspace"
)

// Bounds of [Config.Delay].
const (
	MinDelay = time.Second
	MaxDelay = time.Minute
)

// MaxEpoch is the highest epoch, because a fencing token holds the epoch in its upper 32 bits. The
// runtime refuses to raise an epoch any further.
const MaxEpoch = 1<<32 - 1

// Config configures a machine. All nodes of a cluster need the same Delay; the
// other fields may differ.
type Config struct {
	// Shards is the number of shards.
	Shards uint32
	// Incarnation identifies this process.
	Incarnation string
	// Delay is how long a lock must be free before another node may serve the lock's shard. Delay
	// must be between MinDelay and MaxDelay. Zero means 2 s.
	Delay time.Duration
	// Margin allows for clocks that run at different rates. A lease lasts for Delay minus Margin,
	// measured from the start of its renewal. Margin must be less than half of Delay. Zero means a
	// tenth of Delay.
	Margin time.Duration
	// RenewEvery is the interval between lease renewals. Zero means a quarter of Delay.
	RenewEvery time.Duration
	// Retry is the pause after a failed request. Zero means a twentieth of Delay.
	Retry time.Duration
	// Witness indicates that all nodes share a store that can report the current epoch of a shard.
	// A shard can then be served after its lease has ended; see [Confirm].
	Witness bool
	// NextEpoch returns the lowest epoch that may follow an epoch of another owner. Nil means that any
	// higher epoch may.
	NextEpoch func(found uint64) uint64
}

func (c *Config) validate() error {
	or := func(d *time.Duration, value time.Duration) {
		if *d == 0 {
			*d = value
		}
	}
	or(&c.Delay, 2*time.Second)
	or(&c.Margin, c.Delay/10)
	or(&c.RenewEvery, c.Delay/4)
	or(&c.Retry, c.Delay/20)
	switch {
	case !keyspace.ValidShards(c.Shards):
		return fmt.Errorf("lease: invalid number of shards %d: %w", c.Shards, ErrConfig)
	case c.Incarnation == "":
		return fmt.Errorf("lease: no incarnation: %w", ErrConfig)
	case c.Delay < MinDelay || c.Delay > MaxDelay:
		return fmt.Errorf("lease: delay %v is not between %v and %v: %w", c.Delay, MinDelay, MaxDelay, ErrConfig)
	case c.Margin < 0 || c.Margin >= c.Delay/2:
		return fmt.Errorf("lease: margin %v is out of range for delay %v: %w", c.Margin, c.Delay, ErrConfig)
	case c.RenewEvery < 0 || c.RenewEvery > c.Delay/2 || c.Retry < 0:
		return fmt.Errorf("lease: renewal interval %v or retry interval %v is out of range: %w", c.RenewEvery, c.Retry, ErrConfig)
	}
	return nil
}

// ErrConfig is returned by [New] for an invalid Config.
var ErrConfig = errors.New("bad configuration")

// Machine decides when one node acquires, serves and releases shards. It is not safe for
// concurrent use. The first argument of every event method is the time of the event on
// CLOCK_BOOTTIME, which never goes backward.
type Machine struct {
	cfg  Config
	omit omit

	now time.Duration
	// session is the node's session, or "" while the node has no session.
	session string
	// cluster is the ID of the cluster record, and base is the record's base epoch.
	cluster string
	base    uint64
	// index is the index of the last reading that was not stale.
	index uint64
	// renewDue is when the next renewal starts.
	renewDue time.Duration
	// restUntil is the end of the pause after a slow write; see restDelays.
	restUntil time.Duration
	// serial is a counter that numbers requests and acquisitions, so that late outcomes can be
	// recognized.
	serial uint64
	states []state
	// out collects the decisions for the current event.
	out []Decision
}

// omit disables safety rules, so that the tests can verify that they detect a missing rule.
type omit struct {
	// wait makes the machine acquire a free lock without waiting.
	wait bool
	// afterGap makes the machine renew a lapsed lease as if the lease had not lapsed.
	afterGap bool
	// renewStart makes the machine measure a lease from the end of its renewal instead of from the
	// start.
	renewStart bool
	// store makes the machine serve a shard under an epoch that the store refused.
	store bool
	// firstRenewal makes a start without a lease count its delay from the read of the store's epoch.
	firstRenewal bool
	// secondRenewal makes a start without a lease raise the epoch right after its first renewal.
	secondRenewal bool
}

// New returns a machine that has no session, has read nothing and wants no shards. It returns
// [ErrConfig] if cfg is invalid.
func New(cfg Config) (*Machine, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	m := &Machine{cfg: cfg, states: make([]state, cfg.Shards)}
	for i := range m.states {
		m.states[i].shard = uint32(i)
	}
	return m, nil
}

// Clock handles the passing of time. Call Clock no later than the time that [Machine.Wake]
// returns. A later call is safe, but the machine makes no progress until then.
func (m *Machine) Clock(at time.Duration) []Decision {
	return m.each(at, func(*state) {})
}

// Want tells the machine whether the shard is assigned to this node. A served shard that is no
// longer wanted is still served until [Machine.GiveUp] is called.
func (m *Machine) Want(at time.Duration, shard uint32, wanted bool) []Decision {
	return m.on(at, shard, func(s *state) { s.wanted = wanted })
}

// SessionBegan tells the machine about a new session, which will hold the locks from now on.
func (m *Machine) SessionBegan(at time.Duration, id string) []Decision {
	if id == m.session {
		return m.Clock(at)
	}
	m.session = id
	return m.each(at, func(s *state) {
		if s.held == nil && s.pending == 0 {
			return // this node has no lock to lose, so its wait for a free lock continues
		}
		s.pending = 0
		m.drop(s, SessionEnded)
	})
}

// SessionLost tells the machine that the session is gone, along with all its locks.
func (m *Machine) SessionLost(at time.Duration) []Decision {
	return m.SessionBegan(at, "")
}

// Cluster sets the ID of the cluster record and the record's base epoch. The ID is different each
// time that the record is created, and every epoch must exceed the base epoch. A new ID restarts
// the wait for all free locks.
func (m *Machine) Cluster(at time.Duration, id string, base uint64) []Decision {
	changed := id != m.cluster
	m.cluster, m.base = id, base
	return m.each(at, func(s *state) {
		if changed {
			m.restartCount(s)
		}
	})
}

// on handles an event for one shard. It ignores shard numbers that are out of range, which a node
// of another cluster might send.
func (m *Machine) on(at time.Duration, shard uint32, event func(*state)) []Decision {
	if shard >= m.cfg.Shards {
		return m.Clock(at)
	}
	m.now, m.out = max(m.now, at), nil
	s := &m.states[shard]
	m.checkLease(s)
	event(s)
	m.advance(s)
	m.renew()
	return m.out
}

// each handles an event that concerns all shards.
func (m *Machine) each(at time.Duration, event func(*state)) []Decision {
	m.now, m.out = max(m.now, at), nil
	for i := range m.states {
		m.checkLease(&m.states[i])
		event(&m.states[i])
		m.advance(&m.states[i])
	}
	m.renew()
	return m.out
}

func (m *Machine) decide(d Decision) { m.out = append(m.out, d) }

// nextSerial returns a new serial number.
func (m *Machine) nextSerial() uint64 {
	m.serial++
	return m.serial
}
