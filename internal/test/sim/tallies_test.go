package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	protocol "github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// tallies is the workload for batches on the stream, which it speaks without package client. It
// sends numbered increments to any node, either in one wide batch or in a batch for each shard, as
// clients of release 0.2.0 do. It repeats all of the increments, in either form, until each has a
// reply. The workload checks that every command is answered at most once per attempt, that a
// repeated command gets its first reply, and that the replies count each counter up without a gap.
type tallies struct {
	world *world
	round int

	keys     []string
	values   map[string]int64
	sessions map[uint32]*tallySession // by shard
	stream   *protocol.Conn           // nil if there is no connection
	// declared is true if the stream knows the sessions. Declaring a session again would make the
	// node look it up again, and so defer the commands.
	declared bool
}

type tallySession struct {
	id            []byte
	last, settled uint64
}

// A tally is one increment.
type tally struct {
	key    string
	shard  uint32
	number uint64
	value  int64 // the first reply, or 0 if there was none
}

// A tallyPlace is the position of a command in an attempt.
type tallyPlace struct {
	batch uint64
	place uint32
}

func (r *tallies) begin() int {
	r.round, r.declared = r.round+1, false
	r.keys, r.values, r.sessions = nil, make(map[string]int64), make(map[uint32]*tallySession)
	for i := range 8 {
		key := fmt.Sprintf("tally-%d-%d", r.round, i)
		r.keys, r.sessions[keyspace.Shard(key, r.world.shards)] = append(r.keys, key), new(tallySession)
	}
	return 1
}

func (r *tallies) step(k *worker) {
	all := make([]*tally, 1+k.IntN(12))
	for i := range all {
		key := oneOf(k.dice, r.keys...)
		shard := keyspace.Shard(key, r.world.shards)
		r.sessions[shard].last++
		all[i] = &tally{key: key, shard: shard, number: r.sessions[shard].last}
	}
	for slices.ContainsFunc(all, func(one *tally) bool { return one.value == 0 }) || k.oneIn(8) {
		result := k.attempt(func(ctx context.Context) error { return r.attempt(ctx, k, all) })
		if r.stream != nil && (result.err != nil || k.oneIn(20)) {
			r.stream.Close()
			r.stream, r.declared = nil, false
		}
		if result.err != nil {
			pass(50*time.Millisecond + k.upTo(300*time.Millisecond))
		}
	}
	slices.SortFunc(all, func(a, b *tally) int { return int(a.value - b.value) })
	for _, one := range all {
		if r.values[one.key]++; one.value != r.values[one.key] {
			r.world.violate("an increment of %s returned %d, want %d", one.key, one.value, r.values[one.key])
		}
		r.sessions[one.shard].settled = r.sessions[one.shard].last
	}
}

// attempt sends the increments once, and waits for all of their results.
func (r *tallies) attempt(ctx context.Context, k *worker, all []*tally) error {
	if r.stream == nil {
		c, err := r.world.network.Host(clientIPs[0]).Dial(ctx, oneOf(k.dice, r.world.machines...).addr())
		if err != nil {
			return err
		}
		if r.stream, err = protocol.Dial(ctx, c, time.Second, protocol.ConnConfig{MaxFrame: 4 << 20}); err != nil {
			return err
		}
	}
	defer context.AfterFunc(ctx, r.stream.Close)()
	if err := r.openSessions(); err != nil {
		return err
	}
	frame, open := r.frame(all, k.oneIn(2))
	if err := r.stream.Send(frame); err != nil {
		return err
	}
	var failed error
	answer := func(at tallyPlace, reply []byte, e *quernv1.StreamError) {
		var added quernv1.CounterServiceAddResponse
		switch one := open[at]; {
		case one == nil:
			r.world.violate("command %d of batch %d was answered twice", at.place, at.batch)
		case e != nil:
			if failed = errors.New(e.GetReason()); e.GetReason() == failure.SessionExpired.String() || e.GetReason() == failure.Internal.String() {
				r.world.violate("an increment of %s failed with %v", one.key, e)
			}
		case proto.Unmarshal(reply, &added) != nil || added.GetValue() == 0 || one.value != 0 && one.value != added.GetValue():
			r.world.violate("an increment of %s returned %d after it had returned %d", one.key, added.GetValue(), one.value)
		default:
			one.value = added.GetValue()
		}
		delete(open, at)
	}
	for len(open) > 0 {
		m, err := r.receive()
		if err != nil {
			return err
		}
		eachAnswer(m, answer)
	}
	return failed
}

func (r *tallies) receive() (*quernv1.GrainServiceStreamResponse, error) {
	frame, err := r.stream.Recv()
	if err != nil {
		return nil, fmt.Errorf("the stream has ended: %v", err) //nolint:errorlint // the reason says nothing about the commands
	}
	m := new(quernv1.GrainServiceStreamResponse)
	return m, proto.Unmarshal(frame, m)
}

// openSessions opens the sessions that do not exist yet.
func (r *tallies) openSessions() error {
	missing := new(quernv1.GrainServiceStreamRequest)
	for shard, session := range r.sessions {
		if session.id == nil {
			missing.OpenSessions = append(missing.OpenSessions, shard)
		}
	}
	if len(missing.GetOpenSessions()) == 0 {
		return nil
	}
	frame, _ := proto.Marshal(missing)
	if err := r.stream.Send(frame); err != nil {
		return err
	}
	for n := len(missing.GetOpenSessions()); n > 0; {
		m, err := r.receive()
		if err != nil {
			return err
		}
		for _, opened := range m.GetSessions() {
			if n--; opened.GetError() != nil {
				return errors.New(opened.GetError().GetReason())
			}
			r.sessions[opened.GetShard()].id = opened.GetId()
		}
	}
	return nil
}

// frame encodes the increments, and returns the position of each.
func (r *tallies) frame(all []*tally, wide bool) (frame []byte, places map[tallyPlace]*tally) {
	m := &quernv1.GrainServiceStreamRequest{Methods: []*quernv1.StreamMethod{{Ref: 1, Procedure: handles.CounterAdd.Procedure}}}
	if !r.declared {
		r.declared = true
		for shard, session := range r.sessions {
			m.Sessions = append(m.Sessions, &quernv1.StreamSession{Shard: shard, Id: session.id})
		}
	}
	var (
		commands protocol.WideBatch
		requests []byte
	)
	places, batches := make(map[tallyPlace]*tally), make(map[uint32]*quernv1.StreamBatch)
	for i, one := range all {
		request, _ := proto.Marshal(&quernv1.CounterServiceAddRequest{Key: one.key})
		settled := r.sessions[one.shard].settled
		if wide {
			commands.Add(&protocol.Command{Number: one.number, Settled: settled, Hash: uint16(one.shard), Method: 1})
			requests, places[tallyPlace{1, uint32(i)}] = protocol.AppendBatchRequest(requests, request), one
			continue
		}
		b := batches[one.shard]
		if b == nil {
			b = &quernv1.StreamBatch{Id: uint64(i + 1), Shard: one.shard, Number: one.number, Settled: settled, Methods: []uint32{1}}
			batches[one.shard], m.Batches = b, append(m.Batches, b)
		}
		places[tallyPlace{b.GetId(), uint32(len(b.GetRequests()))}] = one
		b.Requests = append(b.Requests, request)
	}
	frame, _ = proto.Marshal(m)
	if wide {
		frame = append(commands.Append(frame, &protocol.Batch{ID: 1}, len(requests)), requests...)
	}
	return frame, places
}

// eachAnswer calls the given function for each command that a frame answers.
func eachAnswer(m *quernv1.GrainServiceStreamResponse, answer func(at tallyPlace, reply []byte, e *quernv1.StreamError)) {
	for _, one := range m.GetReplies() {
		answer(tallyPlace{one.GetId(), one.GetPlace()}, one.GetReply(), one.GetError())
	}
	for _, b := range m.GetBatches() {
		failed := make(map[uint32]*quernv1.StreamError)
		for _, e := range b.GetErrors() {
			failed[e.GetPart()] = e.GetError()
		}
		for i, reply := range b.GetReplies() {
			place := uint32(i)
			if len(b.GetPlaces()) > 0 {
				place = b.GetPlaces()[i]
			}
			if !slices.Contains(b.GetLater(), place) {
				answer(tallyPlace{b.GetId(), place}, reply, failed[place])
			}
		}
	}
}

func (r *tallies) check(to *client.Client) bool {
	w := r.world
	for key, want := range r.values {
		var value int64
		read := w.eventually("the tallies are read", func(ctx context.Context) (err error) {
			value, err = to.Counter(key).Get(ctx)
			return err
		})
		if read && value != want {
			w.violate("%s is %d after %d increments", key, value, want)
		}
	}
	return !w.failed()
}
