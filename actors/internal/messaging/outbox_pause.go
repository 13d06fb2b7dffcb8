package messaging

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
)

// pause is the pause of a shard's grains. It is stored, so that it also applies to later owners.
type pause struct {
	// since is the time at which the grains were paused, by the shard's clock, or 0 if they are not paused.
	// The commit in flight writes the time committing, and the store has the time stored.
	since, committing, stored int64
	pending                   Pending
	// imposed is the start of a pause that Impose has caused, until that pause is stored.
	imposed int64
}

// Paused reports whether the grains are paused. The result is true from the turn that pauses the
// grains until their resumption is durable.
func (o *Outbox[M]) Paused() bool { return o.pause.since != 0 || o.pause.stored != 0 }

// SetPaused pauses or resumes the grains. The outbox must be loaded. The first result is the commits for
// which the reply must wait, and the second reports whether the call has changed anything.
func (o *Outbox[M]) SetPaused(paused bool) (_ Pending, changed bool) {
	p := &o.pause
	if paused == (p.since != 0) && p.imposed == 0 {
		return p.pending, false
	}
	if paused {
		p.since = o.shard.Now()
	} else {
		p.since = 0
		p.imposed = 0
	}
	p.pending |= Dirty
	return p.pending, true
}

// Impose pauses the grains of an outbox that has just been loaded. Such a pause stays in effect even if
// its commit is refused, and is then written by the next commit.
func (o *Outbox[M]) Impose() {
	if p := &o.pause; p.since == 0 {
		p.since = o.shard.Now()
		p.imposed = p.since
		p.pending = Dirty
	}
}

func (p *pause) encode(b *commit.Buffer) {
	if p.pending&Dirty == 0 && p.imposed == 0 {
		return
	}
	start := len(b.Arena)
	b.Arena = append(b.Arena, record.TablePause)
	middle := len(b.Arena)
	if p.since != 0 {
		b.Arena = binary.BigEndian.AppendUint64(b.Arena, uint64(p.since))
	}
	b.Add(start, middle, p.since == 0)
	p.committing = p.since
	p.pending = Committing
}

// committed is called when a commit is durable. It reports whether that commit resumed the grains.
func (p *pause) committed() (resumed bool) {
	if p.pending&Committing == 0 {
		return false
	}
	resumed = p.stored != 0 && p.committing == 0
	p.stored = p.committing
	p.imposed = 0
	p.pending &^= Committing
	return resumed
}

func (p *pause) rollback() {
	p.since = cmp.Or(p.stored, p.imposed)
	p.pending = 0
}

// The errors of [Outbox.Drop].
var (
	ErrNotPaused = errors.New("outbox: the grains are not paused")
	ErrInFlight  = errors.New("outbox: the message is being sent, or a commit has yet to end")
)

// Drop makes the next commit delete a message that All has yielded. The caller must ask for that commit.
// Drop returns [ErrNotPaused], or [ErrInFlight] if it may succeed a moment later.
//
// The message must not leave before that commit has ended. So the pause must be durable, and no change to
// it may be pending. A resumption then cannot take effect before the deletion does.
func (o *Outbox[M]) Drop(to uint32, number uint64) error {
	if o.pause.since == 0 {
		return ErrNotPaused
	}
	q := o.queues[to]
	pauseIsFirm := o.pause.stored != 0 && o.pause.pending == 0
	if !pauseIsFirm || q.sending > 0 || q.index(number) >= q.encoded {
		return ErrInFlight
	}
	d := entryID[M]{queue: q, number: number}
	if !slices.Contains(o.dropped, d) && !slices.Contains(o.droppedCommitting, d) {
		o.dropped = append(o.dropped, d)
	}
	return nil
}
