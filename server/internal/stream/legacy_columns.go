package stream

import (
	"bytes"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
)

// This file exists only to support 0.1.0 clients. Later clients send batches instead; see
// batch.go.
//
// A 0.1.0 client sends columns. A column combines the counter adds or map puts of several callers,
// split into slices by shard, which the protocol calls parts. Each slice runs as one multi-key
// operation under its own sequence number. Its result is stored in the same format as in 0.1.0, so
// that a retry finds the result on any node.

// These are the size limits of a column.
const (
	maxColumnSlices = 1024
	maxColumnKeys   = handles.MaxManyKeys
)

// putMany is the method for a slice that consists of map puts.
var putMany = &handles.Method{Kind: handles.KindMany, Name: "PutMany", Procedure: handles.MapPut.Procedure, Write: true, Many: true}

// column is a column in progress. The goroutine that completes the column's last slice sends
// the reply.
type column struct {
	stream    *stream
	id        uint64
	metrics   *admit.Metrics
	bytes     int
	slices    []columnSlice
	remaining atomic.Int32 // number of slices that have not completed
}

// columnSlice is one slice of a column. It implements op.Completer.
type columnSlice struct {
	submission

	of      *column
	passage handles.Passage
	reply   []byte
	err     *failure.Error
}

// Column implements wire.RequestVisitor.
func (s *stream) Column(encoded []byte) error {
	var in quernv1.StreamColumn
	if err := proto.Unmarshal(encoded, &in); err != nil {
		return failure.New(failure.InvalidField, "cannot decode column: %v", err)
	}
	if !fits(&in) {
		return failure.New(failure.InvalidField, "invalid column: missing ID, lists of inconsistent length, or too many parts or keys")
	}
	n := len(in.GetCounts())
	if refused := s.beginSome(n, len(encoded)); refused != nil {
		return refused
	}
	c := &column{stream: s, id: in.GetId(), bytes: len(encoded), slices: make([]columnSlice, n)}
	c.remaining.Store(int32(n))
	refused := s.enterColumn(&in, c)
	key := 0
	for i, count := range in.GetCounts() {
		p := &c.slices[i]
		p.of, p.done = c, p
		p.err = refused
		if refused == nil {
			p.err = s.columnOperation(&in, i, key, key+int(count), p)
		}
		key += int(count)
	}
	begun := 0
	defer func() { // fails the remaining slices if the backend panics
		for ; begun < n; begun++ {
			c.slices[begun].err = ErrCutOff
			c.arrive()
		}
	}()
	for begun < n {
		p := &c.slices[begun]
		begun++
		if p.err != nil {
			c.arrive()
		} else {
			s.submit(&p.submission)
		}
	}
	return nil
}

// fits reports whether a column has an ID, is within the size limits, and has lists of consistent
// length.
func fits(c *quernv1.StreamColumn) bool {
	slices, keys, all := len(c.GetCounts()), len(c.GetKeys()), 0
	for _, n := range c.GetCounts() {
		if n == 0 || n > maxColumnKeys {
			return false
		}
		all += int(n)
	}
	one := func(n int) bool { return n == 0 || n == slices }
	each := func(n int) bool { return n == 0 || n == keys }
	return c.GetId() != 0 && slices > 0 && slices <= maxColumnSlices && keys <= maxColumnKeys && keys == all && len(c.GetShards()) == slices &&
		one(len(c.GetNumbers())) && one(len(c.GetSettled())) && one(len(c.GetSettledOther())) &&
		each(len(c.GetDeltas())) && each(len(c.GetValues())) && (len(c.GetDeltas()) == 0 || len(c.GetValues()) == 0)
}

// enterColumn admits a column through the limiter. If enterColumn returns an error, all slices fail
// with that error.
func (s *stream) enterColumn(in *quernv1.StreamColumn, c *column) *failure.Error {
	spec := s.methodOf(in.GetMethod())
	switch {
	case spec == nil:
		return errNoMethod(in.GetMethod())
	case spec.method != handles.CounterAddMany && (spec.method != handles.MapPut || !s.service.takesPuts() || len(in.GetValues()) == 0):
		return failure.New(failure.UnknownMethod, "method %s does not support columns", spec.method.Procedure)
	}
	refused := s.admit(false)
	if refused == nil {
		c.metrics = spec.metrics
	}
	return refused
}

// takesPuts reports whether this node accepts columns of puts. A cluster node does not accept
// them, because a node can forward bulk adds but not bulk puts.
func (g *Service) takesPuts() bool { return g.cfg.Peer == nil }

// columnOperation builds the operation for a slice, whose keys are in.Keys[from:to].
func (s *stream) columnOperation(in *quernv1.StreamColumn, slice, from, to int, p *columnSlice) *failure.Error {
	shard := in.GetShards()[slice]
	if shard >= s.service.backend.Shards() {
		return failure.New(failure.InvalidField, "shard %d does not exist", shard)
	}
	op, need := &p.op, access.NeedOf(handles.CounterAddMany.Procedure)
	if len(in.GetValues()) > 0 {
		need = access.PutMany
		op.Method, op.Reply = putMany, &quernv1.StreamPuts{}
		op.Request = &quernv1.StreamColumn{Keys: in.GetKeys()[from:to], Values: in.GetValues()[from:to]}
	} else {
		q := &quernv1.CounterServiceAddManyRequest{Keys: in.GetKeys()[from:to]}
		if len(in.GetDeltas()) > 0 {
			q.Deltas = in.GetDeltas()[from:to]
		}
		op.Method = handles.CounterAddMany
		op.Request = q
		op.Reply = &quernv1.CounterServiceAddManyResponse{}
	}
	if refused := s.check(need, op.Request); refused != nil {
		return refused
	}
	op.Info = s.user()
	op.Key, op.Passage = in.GetKeys()[from], &p.passage
	op.Origin, op.Placed = handles.Origin{Shard: shard}, true
	p.deadline = s.deadline(in.GetTimeoutMs())
	session := s.shardState(shard).session
	if len(in.GetNumbers()) == 0 || in.GetNumbers()[slice] == 0 {
		return nil
	}
	if session == nil {
		return errNoSession(shard)
	}
	p.setSession(&session.Session, handles.Session{Number: in.GetNumbers()[slice]})
	if len(in.GetSettled()) > 0 {
		op.Session.Settled = in.GetSettled()[slice]
	}
	if len(in.GetSettledOther()) > 0 {
		op.Session.SettledOther = in.GetSettledOther()[slice]
	}
	return nil
}

// Completed implements op.Completer.
func (p *columnSlice) Completed(epoch uint64, err error) {
	s := p.of.stream
	retried, err := s.again(&p.submission, p, err)
	if retried {
		return
	}
	if epoch != 0 {
		p.op.Origin.Epoch = epoch
	}
	if err == nil {
		p.reply = bytes.Clone(p.passage.Reply)
		if p.reply == nil { // cloned because a forwarded reply aliases the owner's frame
			p.reply, err = codec.Append([]byte{}, p.op.Reply)
		}
	}
	if err != nil {
		p.err = s.failure(err)
	}
	p.of.arrive()
}

// arrive records that a slice has completed. After the last slice, arrive sends the column's reply.
func (c *column) arrive() {
	if c.remaining.Add(-1) != 0 {
		return
	}
	s := c.stream
	reply := &quernv1.StreamColumnReply{Id: c.id, Replies: make([][]byte, len(c.slices))}
	for i := range c.slices {
		p := &c.slices[i]
		reply.Replies[i] = p.reply
		if p.err != nil {
			reply.Replies[i] = nil
			reply.Errors = append(reply.Errors, &quernv1.StreamPartError{Part: uint32(i), Error: wire.NewStreamError(p.err)})
			if c.metrics != nil {
				c.metrics.Fail(p.err.Reason)
			}
		}
	}
	s.mu.Lock()
	if c.metrics != nil {
		s.countFinished(nil, false)
		c.metrics.OK.Add(len(c.slices) - len(reply.GetErrors()))
	}
	for i := range c.slices {
		if o := &c.slices[i].op.Origin; o.Epoch != 0 && o.Epoch >= s.shardStates.at(o.Shard).announced {
			s.origin(o)
		}
	}
	s.seal()
	s.out.replies, _ = wire.AppendColumnReply(s.out.replies, reply) // cannot fail, because all strings are valid UTF-8
	s.answeredSome(len(c.slices), c.bytes)
}
