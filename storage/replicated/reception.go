package replicated

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

var (
	errForgotten   = errors.New("replicated: the receiver has restarted, or has taken another snapshot")
	errInterrupted = errors.New("replicated: the connection that carries the snapshot is interrupted")
)

// A reception is the receiver's side of one snapshot. It outlasts the connections that carry the snapshot,
// and presents their chunks as one stream.
type reception struct {
	message *raftpb.Message
	offer   offer

	// feeds hands each new connection to the reader.
	feeds chan *feed
	// latest is the newest connection, and shortage describes a lack of room that the snapshot will probably
	// run into. Both are guarded by transport.mu.
	latest   *feed
	shortage error
	// replaced is closed when another reception takes over, and quit when the group stops.
	replaced chan struct{}
	quit     <-chan struct{}
	// done is closed when the reception has ended, with the outcome err.
	done chan struct{}
	err  error

	// The remaining fields belong to the reader. current is nil between two connections.
	current *feed
	chunks  uint64 // received so far
	due     uint64 // the value of chunks at which the sender waits for a receipt
	rest    []byte
	ended   bool
}

// A feed is one connection of a reception. Calling drop closes the channel dropped, and then the connection.
type feed struct {
	*frames

	drop    func()
	dropped <-chan struct{}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// takeImage serves a connection that begins or resumes a snapshot.
func (t *transport) takeImage(f *frames, from uint64) error {
	m, err := f.readMessage()
	if err != nil {
		return err
	}
	if m.GetType() != raftpb.MsgSnap || m.GetFrom() != from || m.GetTo() != t.id.member {
		return errFrame
	}
	var o offer
	if err := f.readJSON(&o); err != nil {
		return err
	}
	ctx, drop := context.WithCancel(context.Background())
	defer drop()
	in := &feed{f, drop, ctx.Done()}
	r, err := t.receptionFor(m, o, in)
	if err != nil {
		return in.conclude(err)
	}
	select {
	case r.feeds <- in:
	case <-r.done:
		return in.conclude(r.err)
	case <-in.dropped:
		return errInterrupted
	}
	select {
	case <-r.done:
	case <-in.dropped:
		return errInterrupted
	}
	if r.err != nil { // the sender is still writing, and learns the reason when it reconnects
		return r.err
	}
	return in.conclude(nil)
}

// conclude tells the sender the outcome of its transfer.
func (f *feed) conclude(err error) error {
	if err == nil {
		return f.writeJSON(receipt{Done: true})
	}
	return errors.Join(err, f.writeJSON(receipt{Busy: errors.Is(err, errArriving), Refusal: err.Error()}))
}

// receptionFor returns the reception that a connection belongs to, which it starts if necessary.
func (t *transport) receptionFor(m *raftpb.Message, o offer, in *feed) (*reception, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.reception
	switch {
	case t.ended:
		return nil, ErrClosed
	case old != nil && old.offer.ID == o.ID:
		old.latest.drop()
		old.latest = in
		return old, nil
	case o.Resumed:
		return nil, errForgotten
	case old != nil && old.outranks(m, o):
		return nil, errArriving
	case old != nil:
		close(old.replaced)
		old.latest.drop()
	}
	r := &reception{
		message: m, offer: o, latest: in, quit: t.group.quit,
		feeds: make(chan *feed), replaced: make(chan struct{}), done: make(chan struct{}),
	}
	t.reception = r
	t.running.Go(func() {
		defer close(r.done)
		if old != nil {
			<-old.done
		}
		t.log.Info("receiving snapshot", slog.Uint64("member", m.GetFrom()))
		r.err = t.receive(r)
		if r.err != nil && !t.stopped() {
			t.log.Warn("receiving snapshot failed", slog.Uint64("member", m.GetFrom()), slog.Any("err", r.err))
		}
	})
	return r, nil
}

func (r *reception) index() uint64 { return r.message.GetSnapshot().GetMetadata().GetIndex() }

// outranks reports whether r should go on although another snapshot is offered. A former leader may finish
// its transfer if the new leader has the entries that follow. transport.mu must be held.
func (r *reception) outranks(m *raftpb.Message, o offer) bool {
	if isClosed(r.done) || isClosed(r.latest.dropped) || m.GetFrom() == r.message.GetFrom() {
		return false
	}
	return m.GetTerm() < r.message.GetTerm() || o.First <= r.index()+1
}

// receive stores the snapshot, and passes it to raft once all of it has arrived.
func (t *transport) receive(r *reception) error {
	if err := t.checkRoom(r); err != nil {
		t.group.fail(err)
		return err
	}
	image, err := t.disk.Receive(context.Background(), r.message.GetSnapshot().GetMetadata(), r)
	if err != nil {
		return err
	}
	_, _ = io.Copy(io.Discard, r) // the sender reads the outcome only after it has written the empty frame
	if !t.group.do(func(c *core) { c.install(c.readdress(r.message), image) }) {
		return errors.Join(ErrClosed, image.Close())
	}
	return nil
}

// checkRoom returns ErrCrowded if this replica should give up its data to make room for the snapshot. Any other
// shortage is only reported, because the size is an estimate.
func (t *transport) checkRoom(r *reception) error {
	err := t.disk.Fit(r.offer.Bytes)
	if errors.Is(err, ErrCrowded) {
		switch {
		case t.disk.Applied()+1 >= r.offer.First: // an earlier snapshot may have just been installed
		case r.offer.Needed:
			err = fmt.Errorf("%w; the old data is kept until a majority can commit without this replica", err)
		default:
			return err
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	r.shortage = err
	return nil
}

// readdress makes a former leader's snapshot come from the current leader, because raft would ignore it
// otherwise. That is safe if all of the snapshot was committed by the term of m, since every later leader has
// those entries.
func (c *core) readdress(m *raftpb.Message) *raftpb.Message {
	now := c.raw.BasicStatus()
	if m.GetTerm() >= now.GetTerm() || now.Lead == raft.None || now.Lead == c.self {
		return m
	}
	return &raftpb.Message{Type: m.Type, From: new(now.Lead), To: m.To, Term: new(now.GetTerm()), Snapshot: m.GetSnapshot()}
}

// Read implements io.Reader.
func (r *reception) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.ended {
			return 0, io.EOF
		}
		if r.current == nil {
			if err := r.awaitFeed(); err != nil {
				return 0, err
			}
		}
		if err := r.readChunk(); err != nil {
			r.current.drop()
			r.current = nil
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

func (r *reception) awaitFeed() error {
	patience := time.NewTimer(fillPatience)
	defer patience.Stop()
	select {
	case r.current = <-r.feeds:
		r.due = r.chunks
		return nil
	case <-patience.C:
		return errStalled
	case <-r.replaced:
		return errInterrupted
	case <-r.quit:
		return ErrClosed
	}
}

func (r *reception) readChunk() (err error) {
	if r.chunks == r.due {
		if err := r.current.writeJSON(receipt{Chunks: r.chunks}); err != nil {
			return err
		}
		r.due += windowChunks
	}
	if r.rest, err = r.current.readSoon(); err != nil {
		return err
	}
	r.chunks++
	r.ended = len(r.rest) == 0
	return nil
}

// Progress describes how far a replica is from having caught up.
type Progress struct {
	// Copying is set from the first offer of a snapshot until the replica has its data. Copied and Size are then
	// the bytes that the snapshot takes on this disk so far, and on the sender's disk.
	Copying      bool
	Copied, Size int64
	// Obstacle is what hinders the copy, or has made it start over. It is nil if nothing has.
	Obstacle error
	// Behind is the number of committed entries that the replica knows of and has not applied.
	Behind uint64
}

// Progress describes this replica, or returns the zero value if it has stopped. Progress does not block.
func (s *Store) Progress() Progress {
	t := s.others
	if t.group == nil || t.stopped() {
		return Progress{}
	}
	applied := s.disk.Applied()
	p := Progress{Behind: max(s.group.announced.Load(), applied) - applied}
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.reception
	if r == nil || r.index() <= applied {
		return p
	}
	p.Copying = true
	p.Copied, p.Size = s.disk.Received(), r.offer.Bytes
	switch {
	case isClosed(r.done) && (r.err == nil || errors.Is(r.err, errArriving)): // a snapshot is being installed
		return p
	case isClosed(r.done):
		p.Obstacle = r.err
	case r.offer.Obstacle != "":
		p.Obstacle = fmt.Errorf("the previous try failed: %s", r.offer.Obstacle)
	case isClosed(r.latest.dropped):
		p.Obstacle = errInterrupted
	}
	p.Obstacle = cmp.Or(r.shortage, p.Obstacle)
	return p
}
