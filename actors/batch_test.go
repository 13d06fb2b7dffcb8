package actors_test

import (
	"errors"
	"runtime"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/mapentry"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

func withMap(c *actors.Config) { c.Kinds = append(c.Kinds, mapentry.Kind{}) }

// A command is one command of a batch, together with its outcome.
type command struct {
	method         *handles.Method
	key            string
	request, reply proto.Message
	number         uint64 // the command's number in the session, for retries
	err            error
	left           bool // the batch did not run the command, so the caller must submit it separately
}

func commandAdd(key string, delta int64) *command {
	return &command{method: handles.CounterAdd, key: key, request: &quernv1.CounterServiceAddRequest{Key: key, Delta: &delta}, reply: &quernv1.CounterServiceAddResponse{}}
}

func commandGet(key string) *command {
	return &command{method: handles.CounterGet, key: key, request: &quernv1.CounterServiceGetRequest{Key: key}, reply: &quernv1.CounterServiceGetResponse{}}
}

func commandPut(key, value string) *command {
	return &command{method: handles.MapPut, key: key, request: &quernv1.MapServicePutRequest{Key: key, Value: []byte(value)}, reply: &quernv1.MapServicePutResponse{}}
}

// value returns the value in the command's reply, or 0 if the command failed.
func (c *command) value() int64 {
	if got, ok := c.reply.(interface{ GetValue() int64 }); ok && c.err == nil {
		return got.GetValue()
	}
	return 0
}

func valuesOf(all []*command) (values []int64) {
	for _, c := range all {
		values = append(values, c.value())
	}
	return values
}

// batcher runs batches on one node, as a server does.
type batcher struct {
	*rig
	inline *actors.Inline // nil if batches are submitted rather than run inline
	memo   *handles.Memo  // caches the lookup of the only session that the batcher uses
}

// batch encodes commands as a batch.
func (b *batcher) batch(in handles.Session, all []*command) *op.Commands {
	c := &op.Commands{Session: in, Memo: b.memo, Origin: handles.Origin{Shard: b.shardOf(all[len(all)-1].key)}, Done: make(end, 1)}
	for _, one := range all {
		request, err := proto.Marshal(one.request)
		if err != nil {
			panic(err)
		}
		c.Methods, c.Requests = append(c.Methods, one.method), append(c.Requests, request)
	}
	return c
}

// This method runs a batch, inline if possible, and collects its results.
func (b *batcher) together(c *op.Commands, all []*command) error {
	done, err := false, error(nil)
	if b.inline != nil {
		b.inline.Begin()
		done, err = b.inline.Run(c)
	}
	if !done {
		ended, _ := c.Done.(end)
		b.SubmitCommands(c)
		err = <-ended
	}
	return take(c, all, err)
}

// take copies the results of a completed batch into its commands.
func take(c *op.Commands, all []*command, err error) error {
	for _, place := range c.Left {
		all[place].left = true
	}
	if err != nil {
		elsewhere := reasonOf(err) == failure.NotOwner || reasonOf(err) == failure.Moving
		for _, one := range all {
			one.err = err
			one.left = one.left || elsewhere || !one.method.Write
		}
		return err
	}
	for i, f := range c.Failed {
		if all[f.Place].err = f.Err; i > 0 && f.Place <= c.Failed[i-1].Place {
			return errOrder
		}
	}
	var replies wire.BatchReply
	if err := wire.ReadBatchReply(c.Replies, &replies); err != nil {
		return err
	}
	for i, reply := range replies.Replies {
		if all[i].err == nil && !all[i].left {
			all[i].err = proto.Unmarshal(reply, all[i].reply)
		}
	}
	return nil
}

// run runs a batch. Any command that the batch did not run is then run as a single operation. The
// writes are numbered consecutively from in.Number. The returned error is the error of the batch
// as a whole.
func (b *batcher) run(in handles.Session, all ...*command) error {
	for _, one := range all {
		proto.Reset(one.reply)
		one.err, one.left = nil, false
	}
	err := b.together(b.batch(in, all), all)
	for _, one := range all {
		if one.left {
			one.err = b.single(in, one)
		}
		if one.method.Write && in.ID != "" {
			in.Number++
		}
	}
	return err
}

// single runs a command as a single operation.
func (b *batcher) single(in handles.Session, one *command) error {
	proto.Reset(one.reply)
	op := &actors.Operation{Kind: one.method.Kind, Key: one.key, Method: one.method.Procedure, ReadOnly: !one.method.Write, Command: one.request, Reply: one.reply}
	if one.method.Write {
		op.Session, op.Memo = in, b.memo
	}
	if keyed, ok := one.request.(interface{ GetIdempotencyKey() string }); ok && in.ID == "" {
		op.IdempotencyKey = keyed.GetIdempotencyKey()
	}
	done := make(end, 1)
	b.Submit(b.shardOf(one.key), op, time.Time{}, done)
	return <-done
}

// singles runs commands as single operations, in order.
func (b *batcher) singles(in handles.Session, all ...*command) {
	for _, one := range all {
		one.err, one.left = b.single(in, one), true
		if one.method.Write && in.ID != "" {
			in.Number++
		}
	}
}

// A starter starts a node and returns a batcher for it.
type starter func(change ...func(*actors.Config)) *batcher

// eachWay runs a test once for each path by which a batch can reach its shard.
func eachWay(t *testing.T, run func(t *testing.T, start starter)) {
	t.Helper()
	for name, store := range map[string]func() storage.Store{
		"at once": newMemory, "in memory": newMemory, "durable": func() storage.Store { return newFaultStore() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			run(t, func(change ...func(*actors.Config)) *batcher {
				b := &batcher{rig: newRig(t, store(), change...), memo: new(handles.Memo)}
				if name == "at once" {
					b.inline = b.Inline()
				}
				return b
			})
		})
	}
}

var errOrder = errors.New("the failures are not in the order of their places, one for each")

func reasonOf(err error) failure.Reason {
	if e, ok := err.(*failure.Error); ok { //nolint:errorlint // the runtime returns it bare
		return e.Reason
	}
	return 0
}

// The rogue kind accepts the requests of counters, and misbehaves if the delta has certain special
// values.
type rogue struct{}

const (
	deltaPanics = 1_000_000 + iota
	deltaEnds   // ends the goroutine
	deltaRefused
	deltaSpoils // makes the state impossible to encode
)

var (
	rogueAdd = &handles.Method{Kind: "rogue", Procedure: handles.CounterAdd.Procedure, Write: true}
	// rogueGarble changes the state and returns a reply that cannot be encoded.
	rogueGarble = &handles.Method{Kind: "rogue", Procedure: handles.LockAcquire.Procedure, Write: true}
	// counterGarble is a method that its kind does not have.
	counterGarble = &handles.Method{Kind: "counter", Procedure: handles.LockGet.Procedure, Write: true}
)

func commandRogue(key string, delta int64) *command {
	c := commandAdd(key, delta)
	c.method = rogueAdd
	return c
}

func withRogue(c *actors.Config) { c.Kinds = append(c.Kinds, rogue{}) }

func (rogue) Name() string      { return "rogue" }
func (rogue) New() actors.State { return &rogueState{} }

type rogueState struct {
	blobState

	sum int64
}

func (s *rogueState) Apply(_ *actors.Turn, command, reply proto.Message) (bool, error) {
	q, ok := command.(*quernv1.CounterServiceAddRequest)
	a, okay := reply.(*quernv1.CounterServiceAddResponse)
	if !ok || !okay {
		s.sum++
		if garbled, ok := reply.(*quernv1.LockServiceAcquireResponse); ok {
			garbled.Owner = "\xff"
		}
		return true, nil
	}
	s.sum += q.GetDelta()
	if q.GetDelta() != 0 {
		a.Applied = 77 // set only by commands that change the state
	}
	switch q.GetDelta() {
	case deltaPanics:
		panic("a defect")
	case deltaEnds:
		runtime.Goexit()
	case deltaRefused:
		return true, failure.New(failure.ConditionFailed, "refused at %d", s.sum)
	case deltaSpoils:
		s.value = "bad"
	}
	a.Value = s.sum
	return q.GetDelta() != 0, nil
}

func (s *rogueState) Assign(from actors.State) {
	if other, ok := from.(*rogueState); ok {
		*s = *other
	}
}

func (s *rogueState) Append(b []byte) ([]byte, error) {
	if s.value == "bad" {
		return b, errBroken
	}
	return strconv.AppendInt(b, s.sum, 10), nil
}

func (s *rogueState) Decode(b []byte) (err error) {
	s.sum, err = strconv.ParseInt(string(b), 10, 64)
	return err
}
