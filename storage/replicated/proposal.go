package replicated

import (
	"encoding/binary"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/sys/backoff"
)

// proposal is an entry that a caller is waiting for. The caller and the group agree on the
// proposal's fate through the atomic state field, so either side can abandon the proposal without
// waiting for the other side.
type proposal struct {
	number  uint64
	data    []byte
	busy    bool // see bundles
	state   atomic.Int32
	done    chan struct{} // closed once outcome or err is set
	outcome outcome
	err     error // ErrOverloaded or errSkipped

	// term is the term of the leader that the proposal was sent to. Only the group uses this
	// field.
	term uint64
}

const (
	// The state waiting means that no leader has the proposal, and no earlier copy of the proposal
	// can be committed.
	waiting int32 = iota
	// The state sent means that the proposal was sent to a leader and may be in the log.
	sent
	// The state settled means that the outcome is known, or can never be known.
	settled
	// The state abandoned means that the caller has stopped waiting.
	abandoned
)

func newProposal(data []byte) *proposal {
	return &proposal{data: data, done: make(chan struct{})}
}

// settle records the result and wakes the caller.
func (p *proposal) settle(o outcome, err error) {
	p.outcome, p.err = o, err
	if p.state.Swap(settled) != abandoned {
		close(p.done)
	}
}

// leave abandons the proposal on behalf of the caller and returns the proposal's previous state. A
// proposal that was waiting will never be sent.
func (p *proposal) leave() int32 { return p.state.Swap(abandoned) }

// proposals holds this process's proposals that have no outcome yet.
//
// The leader of a term receives the proposals as a numbered stream, and accepts each proposal only
// after its predecessor. It is therefore safe to resend proposals that may have been lost.
// Proposals that a leader left unfinished are sent to the next leader once this replica has
// applied an entry of a later term. Terms never decrease along the log, so an entry of the old
// term that has not been applied by then will never be applied.
type proposals struct {
	origin uint64
	last   uint64 // the last number assigned
	// Invariant: bytes is the size of the proposals in waiting and sent. The limit in add relies on this.
	bytes int

	waiting []*proposal // in order
	// sent is in the order in which the proposals were sent.
	//
	// Invariant: their terms never decrease, and lie between core.appliedTerm and the field "term". The
	// methods reached and overdue rely on this, because they take a prefix and a suffix.
	sent []*proposal

	// stream is the id of this term's stream, and position is the position of the last proposal in
	// that stream. The id starts at a random value and may wrap, because it is only compared for equality.
	stream, position uint64
	term             uint64
	// idleTicks counts the ticks in which no proposal of the stream was applied. The proposals are
	// resent when the count reaches resendAfter.
	idleTicks, resendAfter int
}

const (
	// resendTicks is the initial number of ticks without progress after which all proposals are
	// resent.
	resendTicks = 5
	// maxResendTicks limits the delay before a resend, which doubles with each resend.
	maxResendTicks = 80
	// maxWaitingBytes limits the total size of the pending proposals.
	maxWaitingBytes = 256 << 20
	// messageBytes is the approximate size limit of a message with many entries.
	messageBytes = 1 << 20
)

// add queues a caller's proposal. It returns false if too many proposals are pending.
func (ps *proposals) add(p *proposal) bool {
	if ps.bytes > 0 && ps.bytes+len(p.data) > maxWaitingBytes {
		return false
	}
	ps.last++
	p.number = ps.last
	binary.LittleEndian.PutUint64(p.data[1:], ps.origin)
	binary.LittleEndian.PutUint64(p.data[9:], p.number)
	ps.bytes += len(p.data)
	ps.waiting = append(ps.waiting, p)
	return true
}

// forget drops the proposals that were abandoned before they were sent.
func (ps *proposals) forget() {
	kept := ps.waiting[:0]
	for _, p := range ps.waiting {
		if p.state.Load() == abandoned {
			ps.bytes -= len(p.data)
			continue
		}
		kept = append(kept, p)
	}
	clear(ps.waiting[len(kept):])
	ps.waiting = kept
}

// begin starts a stream for the leader of a term.
func (ps *proposals) begin(term uint64) {
	ps.term, ps.position = term, 0
	ps.stream++
	ps.idleTicks, ps.resendAfter = 0, resendTicks
}

// take marks the waiting proposals as sent in this term and returns them.
func (ps *proposals) take() []*proposal {
	ps.forget()
	taken := make([]*proposal, 0, len(ps.waiting))
	for _, p := range ps.waiting {
		if !p.state.CompareAndSwap(waiting, sent) { // the caller has just abandoned the proposal
			ps.bytes -= len(p.data)
			continue
		}
		p.term = ps.term
		taken = append(taken, p)
	}
	ps.waiting = nil
	ps.sent = append(ps.sent, taken...)
	ps.position += uint64(len(taken))
	return taken
}

// untake undoes the last call to take, because the leader did not accept the proposals.
func (ps *proposals) untake(taken []*proposal) {
	ps.sent = ps.sent[:len(ps.sent)-len(taken)]
	ps.position -= uint64(len(taken))
	ps.waiting = append(ps.unsend(taken), ps.waiting...)
}

// unsend returns the lost proposals whose callers are still waiting, so that they can be sent
// again.
func (ps *proposals) unsend(lost []*proposal) []*proposal {
	var again []*proposal
	for _, p := range lost {
		if p.state.CompareAndSwap(sent, waiting) {
			again = append(again, p)
		} else {
			ps.bytes -= len(p.data)
		}
	}
	return again
}

// applied settles the proposal whose entry was applied, if this process made the proposal.
func (ps *proposals) applied(o outcome) {
	if o.origin != ps.origin {
		return
	}
	for i, p := range ps.sent {
		if p.number != o.number {
			continue
		}
		ps.bytes -= len(p.data)
		copy(ps.sent[1:i+1], ps.sent[:i])
		ps.sent[0] = nil
		ps.sent = ps.sent[1:]
		ps.idleTicks, ps.resendAfter = 0, resendTicks
		p.settle(o, nil)
		return
	}
}

// reached is called when an entry of the given term has been applied. Proposals of earlier terms
// that still have no outcome were lost, and are queued again.
func (ps *proposals) reached(term uint64) {
	n := 0
	for n < len(ps.sent) && ps.sent[n].term < term {
		n++
	}
	if n == 0 {
		return
	}
	ps.waiting = append(ps.unsend(ps.sent[:n]), ps.waiting...)
	ps.sent = ps.sent[n:]
}

// skipped is called when this replica has installed a snapshot, which may include any proposal that
// was sent.
func (ps *proposals) skipped() {
	for _, p := range ps.sent {
		ps.bytes -= len(p.data)
		p.settle(outcome{}, errSkipped)
	}
	ps.sent = nil
	ps.begin(ps.term)
}

// resendSoon makes the next tick resend all proposals that were sent to the leader and have no
// outcome.
func (ps *proposals) resendSoon() { ps.idleTicks, ps.resendAfter = resendTicks, resendTicks }

// overdue counts a tick. It returns the proposals that are due to be resent, and the stream
// position of the first such proposal.
func (ps *proposals) overdue() (again []*proposal, first uint64) {
	for len(ps.sent) > len(again) && ps.sent[len(ps.sent)-1-len(again)].term == ps.term {
		again = ps.sent[len(ps.sent)-1-len(again):]
	}
	if len(again) == 0 {
		return nil, 0
	}
	ps.idleTicks++
	if ps.idleTicks < ps.resendAfter {
		return nil, 0
	}
	ps.idleTicks, ps.resendAfter = 0, backoff.Grow(ps.resendAfter, resendTicks, maxResendTicks)
	return again, ps.position - uint64(len(again)) + 1
}

// messages builds the messages that carry proposals to the leader of their term.
func (ps *proposals) messages(from, to uint64, list []*proposal, first uint64) []*raftpb.Message {
	var messages []*raftpb.Message
	var m *raftpb.Message
	size := 0
	for i, p := range list {
		if m == nil || size+len(p.data) > messageBytes {
			m = &raftpb.Message{
				Type: raftpb.MsgProp.Enum(), From: new(from), To: new(to), Term: new(ps.term),
				Index: new(first + uint64(i)), Context: binary.LittleEndian.AppendUint64(nil, ps.stream),
			}
			messages, size = append(messages, m), 0
		}
		m.Entries = append(m.Entries, &raftpb.Entry{Data: p.data})
		if p.busy {
			m.Reject = new(true) // raft does not use this field in proposals
		}
		size += len(p.data)
	}
	return messages
}

// admissions maps each proposal stream to the position of the last proposal that the leader has
// accepted from that stream. The map lasts for one term, because each term has new streams.
type admissions map[uint64]uint64

// admit accepts and returns the proposals in a message, except those that the leader has already
// accepted. If an earlier proposal of the stream is missing, admit drops the whole message.
func (d admissions) admit(m *raftpb.Message) ([]*raftpb.Entry, error) {
	if len(m.GetContext()) != 8 || m.GetIndex() == 0 {
		return nil, errEntry
	}
	stream := binary.LittleEndian.Uint64(m.GetContext())
	next := d[stream] + 1
	entries := m.GetEntries()
	if m.GetIndex() > next || next-m.GetIndex() >= uint64(len(entries)) {
		return nil, nil
	}
	entries = entries[next-m.GetIndex():]
	for _, e := range entries {
		if e.GetType() != raftpb.EntryNormal {
			return nil, errEntry
		}
		if _, _, err := cutHeader(e.GetData()); err != nil {
			return nil, err
		}
	}
	d[stream] += uint64(len(entries))
	return entries, nil
}
