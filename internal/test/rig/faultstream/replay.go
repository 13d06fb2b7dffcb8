package faultstream

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A record holds a stream's recent frames and the outcomes of their operations, for replays.
type record struct {
	mu      sync.Mutex // guards the fields below
	base    quernv1.GrainServiceStreamRequest
	frames  []*quernv1.GrainServiceStreamRequest
	current map[uint64][]*quernv1.StreamOperation // the latest operations sent with each ID
	fate    map[*quernv1.StreamOperation]fate
	broken  bool
}

// A fate is the outcome of an operation. The zero value means that there has been no reply.
type fate uint8

const (
	done    fate = iota + 1 // applied, or possibly applied
	notDone                 // rejected; only the client may retry the operation
)

// kept is the number of recent frames that can be replayed.
const kept = 64

func newRecord() *record {
	return &record{
		current: make(map[uint64][]*quernv1.StreamOperation), fate: make(map[*quernv1.StreamOperation]fate),
	}
}

// sent records a frame from the client.
func (r *record) sent(b []byte) {
	m := new(quernv1.GrainServiceStreamRequest)
	if proto.Unmarshal(b, m) != nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range m.GetOperations() {
		r.current[o.GetId()] = []*quernv1.StreamOperation{o}
	}
	for _, b := range m.GetBatches() {
		all := operations(b)
		r.current[b.GetId()] = all
		m.Operations = append(m.Operations, all...)
	}
	r.frames = append(r.frames, m)
	if len(r.frames) > kept {
		fold(&r.base, r.frames[0])
		r.frames = r.frames[1:]
	}
}

// fold adds m's method and session declarations to the frame base, because later frames refer to
// the declarations.
func fold(base, m *quernv1.GrainServiceStreamRequest) {
	base.Methods = append(base.Methods, m.GetMethods()...)
	for _, s := range m.GetSessions() {
		if !s.GetClose() {
			base.Sessions = append(base.Sessions, s)
		}
	}
}

// answered records a frame from the server, and returns the sessions that the frame opens.
func (r *record) answered(b []byte) []Session {
	r.mu.Lock()
	defer r.mu.Unlock()
	v := &answers{record: r}
	_ = wire.ReadResponse(b, v)
	return v.opened
}

// answers is the visitor that processes a frame from the server. The visitor runs while the
// record's mutex is held.
type answers struct {
	record *record
	opened []Session
}

func (*answers) Hello(*quernv1.StreamHello) error    { return nil }
func (*answers) Origin(uint32, uint64, []byte) error { return nil }
func (*answers) Pong(uint64) error                   { return nil }

func (v *answers) Session(shard uint32, id []byte, closed bool, e *failure.Error) error {
	if !closed && e == nil {
		v.opened = append(v.opened, Session{shard, string(id)})
	}
	return nil
}

func (v *answers) Reply(id uint64, place uint32, _ []byte, e *failure.Error) error {
	v.record.ended(id, int(place), e)
	return nil
}

// ended records the reply to an operation. The caller holds mu.
func (r *record) ended(id uint64, place int, e *failure.Error) {
	all := r.current[id]
	if place >= len(all) {
		return
	}
	r.fate[all[place]] = done
	if e != nil && e.Outcome() == failure.NotDone {
		r.fate[all[place]] = notDone
	}
}

// broke records that the client will receive no more replies.
func (r *record) broke() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.broken = true
}

// again returns the frames to replay, starting at a random frame. The result begins with an extra
// frame, which holds the declarations that the replayed frames refer to.
func (r *record) again(chance *rand.Rand) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.frames) == 0 {
		return nil
	}
	base := proto.CloneOf(&r.base)
	first := chance.IntN(len(r.frames))
	for _, m := range r.frames[:first] {
		fold(base, m)
	}
	all := []*quernv1.GrainServiceStreamRequest{base}
	for _, m := range r.frames[first:] {
		copied := &quernv1.GrainServiceStreamRequest{Methods: m.GetMethods(), Sessions: m.GetSessions()}
		for _, o := range m.GetOperations() {
			if f := r.fate[o]; f == done || f == 0 && r.broken {
				copied.Operations = append(copied.Operations, o)
			}
		}
		all = append(all, copied)
	}
	var frames [][]byte
	for _, m := range all {
		if b, err := proto.Marshal(m); err == nil {
			frames = append(frames, b)
		}
	}
	return frames
}

// replayLater replays some of c's frames on a new stream after a delay.
func (n *Network) replayLater(c *conn, after time.Duration) {
	r := rand.New(rand.NewPCG(n.seed^1, uint64(after)))
	own := rand.New(rand.NewPCG(n.seed^2, uint64(after)))
	n.spawn(func() {
		if n.pause(context.Background(), after) != nil {
			return
		}
		ghost := newConn(n, context.Background(), fmt.Sprintf("%s, replayed after %v", c.name, after), calmPlan(), own)
		defer ghost.cut()
		if !n.begin(ghost) {
			return
		}
		frames := c.log.again(r)
		n.note("%s: %d frames", ghost.name, len(frames))
		ghost.down.leave() // discard the replies
		for _, b := range frames {
			if ghost.up.send(b, upTo(r, n.faults.Delay)) != nil {
				return
			}
		}
		ghost.up.end(io.EOF)
		<-ghost.far.Done() // the server has replied to everything
	})
}
