package web

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/server/internal/admit"
)

// Each call of a batch is admitted on its own goroutine, by the code that admits a single call. This file collects
// the admitted calls, and takes them to the shards together. No call waits for another's middleware, interceptor or rule.

// Backend runs operations. If it implements op.CommandSubmitter, it gets the calls of a batch together.
type Backend interface {
	op.Submitter
	Shards() uint32
}

// router is implemented by the Backend of a node in a cluster.
type router interface{ Serving(shard uint32) bool }

// Submitter starts the calls of user-defined kinds. It is safe for concurrent use.
type Submitter struct {
	backend  Backend
	control  *admit.Control
	commands op.CommandSubmitter // may be nil
	router   router              // may be nil
}

// NewSubmitter returns the Submitter for a backend.
func NewSubmitter(backend Backend, control *admit.Control) *Submitter {
	s := &Submitter{backend: backend, control: control}
	s.commands, _ = backend.(op.CommandSubmitter)
	s.router, _ = backend.(router)
	return s
}

// Submit is like op.Submitter.Submit. If ctx belongs to a call of a batch, the operation may start together with others.
func (s *Submitter) Submit(ctx context.Context, o *handles.Operation, deadline time.Time, done op.Completer) {
	c, inBatch := ctx.Value(collectorKey{}).(*collector)
	if inBatch {
		if cmd, ok := s.commandOf(o); ok {
			c.submit(s, &cmd, admittedCall{o, deadline, done})
			return
		}
	}
	s.backend.Submit(o, deadline, done)
}

// commandOf returns an operation as a command, or false if it must be submitted alone. That includes the operations for
// other nodes, because only a single operation is repeated if the connection to its owner is lost.
func (s *Submitter) commandOf(o *handles.Operation) (op.Command, bool) {
	shards := s.backend.Shards()
	if s.commands == nil || shards == 0 {
		return op.Command{}, false
	}
	shard := keyspace.Shard(o.Key, shards)
	if s.router != nil && !s.router.Serving(shard) {
		return op.Command{}, false
	}
	const usualReply = 32
	size := codec.Size(o.Request)
	buffer := make([]byte, size, size+usualReply)
	request, err := codec.Append(buffer[:0:size], o.Request)
	hash := uint16(keyspace.Shard(o.Key, keyspace.MaxShards))
	return op.Command{Method: o.Method, Request: request, Reply: buffer[size:], Info: o.Info, Shard: shard, Hash: hash}, err == nil
}

// collectorKey is the context key for the collector of a batch.
type collectorKey struct{}

// collector forms groups from the admitted calls of one batch.
type collector struct {
	started chan struct{} // is closed once the goroutines of all calls have begun to run

	mu       sync.Mutex // guards the fields below, and the open group
	open     *callGroup // nil if no group accepts calls
	expected int        // the likely size of the next group
}

// submit adds a call to the open group. The first call of a group lets the others run, and then submits the group.
func (c *collector) submit(to *Submitter, cmd *op.Command, call admittedCall) {
	c.mu.Lock()
	first := c.open == nil || c.open.to != to // a middleware may pass the calls to different nodes
	if first {
		c.open = newCallGroup(to, c.expected)
		c.expected /= 4
	}
	g := c.open
	g.add(cmd, call)
	c.mu.Unlock()
	if !first {
		return
	}

	<-c.started
	runtime.Gosched()
	c.mu.Lock()
	if c.open == g {
		c.open = nil
	}
	c.mu.Unlock()
	to.commands.SubmitCommands(&g.Commands, g.places)
}

// admittedCall holds the arguments with which a call would be submitted alone.
type admittedCall struct {
	op       *handles.Operation
	deadline time.Time
	done     op.Completer
}

// callGroup holds calls that are submitted together.
type callGroup struct {
	op.Commands

	to     *Submitter
	calls  []admittedCall // by place
	places []uint32
}

func newCallGroup(to *Submitter, size int) *callGroup {
	g := &callGroup{to: to, calls: make([]admittedCall, 0, size), places: make([]uint32, 0, size)}
	g.List = make([]op.Command, 0, size)
	g.Done = g
	return g
}

// add gives the group the earliest deadline. The commands of a late group are left, and continue with their own.
func (g *callGroup) add(cmd *op.Command, call admittedCall) {
	if !call.deadline.IsZero() && (g.Deadline.IsZero() || call.deadline.Before(g.Deadline)) {
		g.Deadline = call.deadline
	}
	g.places = append(g.places, uint32(len(g.List)))
	g.List = append(g.List, *cmd)
	g.calls = append(g.calls, call)
}

// Finished implements op.Finisher.
func (g *callGroup) Finished(places []uint32) {
	var left []admittedCall
	for _, place := range places {
		cmd, call := &g.List[place], g.calls[place]
		// A write without a session is left only if it has not been applied. SLOW asks for a single operation too.
		if cmd.Left || (cmd.Err != nil && cmd.Err.Reason == failure.Slow) {
			left = append(left, call)
			continue
		}
		call.op.Origin = handles.Origin{Node: cmd.Node, Shard: cmd.Shard}
		call.done.Completed(cmd.Epoch, call.takeResult(cmd))
	}
	if len(left) > 0 {
		go func() { // Submit may run the program's decoders, and this goroutine may hold a shard
			for _, call := range left {
				g.to.submitAlone(call)
			}
		}()
	}
}

func (s *Submitter) submitAlone(call admittedCall) {
	defer func() {
		if p := recover(); p != nil { // the backend completes the call all the same
			_ = s.control.Panicked(context.Background(), call.op.Method.Procedure, p)
		}
	}()
	s.backend.Submit(call.op, call.deadline, call.done)
}

// takeResult copies the reply of a command into the call's operation, or returns the command's error.
func (c admittedCall) takeResult(cmd *op.Command) error {
	if cmd.Err != nil {
		return cmd.Err
	}
	if err := codec.Unmarshal(cmd.Reply, c.op.Reply); err != nil {
		return failure.Wrap(err, failure.Internal, "cannot decode the reply of shard %d", cmd.Shard)
	}
	return nil
}
