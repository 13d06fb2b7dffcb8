package replicated

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
)

// This file asks the other replicas whether this one may give up its data and its vote, and answers for them.

// These are the replies on a connection for a barrier or a check. A replica that fails closes the connection.
const (
	replyWorking byte = 0 // the check goes on
	replyIntact  byte = 1
	replyDamaged byte = 2 // the replica has passed the barrier, but knows of damage
)

// workingEvery is the interval of replyWorking.
const workingEvery = stuckTimeout / 4

// survey returns the replicas that pass a barrier, which requires a majority, and those of them that know of no damage.
func (t *transport) survey(ctx context.Context, members []uint64) (current, intact []uint64) {
	replies := make([]byte, len(members))
	var asking sync.WaitGroup
	for i, member := range members {
		asking.Go(func() { replies[i] = t.request(ctx, connKey{member, carriesBarrier}) })
	}
	asking.Wait()
	for i, member := range members {
		if replies[i] != replyWorking {
			current = append(current, member)
		}
		if replies[i] == replyIntact {
			intact = append(intact, member)
		}
	}
	return current, intact
}

// firstChecked returns the first of the replicas that reads all its data without finding damage.
func (t *transport) firstChecked(ctx context.Context, members []uint64) (member uint64, ok bool) {
	for _, id := range members {
		if t.request(ctx, connKey{id, carriesCheck}) == replyIntact {
			return id, true
		}
	}
	return 0, false
}

// request returns a replica's reply to a barrier or a check, or replyWorking if that replica does not finish.
func (t *transport) request(ctx context.Context, key connKey) byte {
	f, err := t.open(ctx, key)
	if err != nil {
		return replyWorking
	}
	defer t.close(f.conn)
	for f.conn.SetDeadline(time.Now().Add(stuckTimeout)) == nil {
		reply, err := f.r.ReadByte()
		if err != nil {
			break
		}
		if reply != replyWorking {
			return reply
		}
	}
	return replyWorking
}

// serveBarrier proves that this replica is part of a group that has a majority.
func (t *transport) serveBarrier(f *frames) error {
	ctx, cancel := context.WithTimeoutCause(context.Background(), failingAfter, ErrNoMajority)
	defer cancel()
	if err := t.group.barrier(ctx); err != nil {
		return err
	}
	if t.disk.KnownDamage() != nil {
		return f.reply(replyDamaged)
	}
	return f.reply(replyIntact)
}

// serveCheck reads all of this replica's data, for as long as the other replica waits.
func (t *transport) serveCheck(f *frames) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	checked := make(chan struct{})
	var result error
	t.mu.Lock()
	if !t.ended {
		t.running.Go(func() { // keeps the disk open
			defer close(checked)
			result = t.disk.Verify(ctx)
		})
	}
	t.mu.Unlock()
	for wake.AfterOrSignal(workingEvery, checked, t.group.quit) && !isClosed(checked) {
		if err := f.reply(replyWorking); err != nil {
			return err
		}
	}
	if !isClosed(checked) {
		return ErrClosed
	}
	if result != nil {
		return result
	}
	return f.reply(replyIntact)
}

func (f *frames) reply(b byte) error { return errors.Join(f.w.WriteByte(b), f.w.Flush()) }

// needed reports whether this replica is part of a majority, and the given replicas would be none without it. A
// replica that is out of touch is of no use to the others, and its configuration may be outdated.
func (s *Store) needed(others []uint64) bool {
	lacksMajority := func(voters []uint64) bool {
		absent := slices.DeleteFunc(slices.Clone(voters), func(id uint64) bool { return slices.Contains(others, id) })
		return slices.Contains(voters, s.Member()) && 2*len(absent) >= len(voters)
	}
	needed, _ := ask(s.group, func(c *core) bool {
		now := c.configuration()
		return lacksMajority(now.Voters) || lacksMajority(now.Outgoing) || lacksMajority(c.votes.reliable)
	})
	return needed && s.group.failing.Load() == nil
}
