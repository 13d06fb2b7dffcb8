package grainstest

import (
	"bytes"
	"context"
	"reflect"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/jsonvalue"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// engine is the runtime form of a kind.
type engine interface {
	kind.Hasher
	kind.Reader
	kind.Aliased
	kind.Replayer
	kind.Publisher
	kind.Restricter
	kind.Describer
	kind.Declarer
	kind.Warner
	kind.Keeper
	kind.Tasker
	kind.Noticer
	kind.Measured
	kind.Indexer
	kind.Waiter
	EnterWorld()
	Audit(ctx context.Context, to handles.Invoker) error
	Blocked(ctx context.Context, to handles.Invoker) (map[string]string, error)
}

// watched wraps a kind and checks each of its turns.
type watched struct {
	engine

	tb     testing.TB
	losses *losses
	runs   *runs
	// succeeded holds the identity of each task whose first successful attempt has been discarded.
	succeeded sync.Map
}

func (w *World) watch(k kind.Kind) kind.Kind {
	tb := w.tb
	tb.Helper()
	e, ok := k.(engine)
	if !ok {
		tb.Fatalf("grainstest: %T is not a kind created by package grains", k)
	}
	e.EnterWorld()
	for _, name := range append(e.Aliases(), e.Name()) {
		w.losses.kinds.Store(name, e)
	}
	return &watched{engine: e, tb: tb, losses: w.losses, runs: w.runs}
}

// New implements kind.Kind.
func (k *watched) New() kind.State { return &state{grain: k.fresh(), of: k} }

func (k *watched) fresh() grain {
	g, _ := k.engine.New().(grain)
	return g
}

// Task implements kind.Tasker.
func (k *watched) Task(name string) kind.Task {
	if task := k.engine.Task(name); task != nil {
		return repeated{task, k, name}
	}
	return nil
}

// repeated is a task whose first successful attempt is discarded, as if its shard had moved just as
// the attempt finished. An attempt that fails is not discarded, because a test that injects a single
// failure must be able to observe it. Nor is the attempt of a task that runs at most once.
type repeated struct {
	kind.Task

	of   *watched
	name string
}

// Run implements kind.Task.
func (task repeated) Run(ctx context.Context, run *kind.TaskRun) ([]byte, error) {
	_, last := task.of.succeeded.Load(run.Identity)
	run.Witness = task.of.runs.witness(task.name, run.Kind+"/"+run.Key, last || run.AtMostOnce, new(bool))
	reply, err := task.Task.Run(ctx, run)
	task.of.losses.attemptEnded(run.Identity, err)
	if err != nil || run.AtMostOnce {
		return reply, err
	}
	if _, again := task.of.succeeded.LoadOrStore(run.Identity, true); !again {
		return nil, kind.ErrInterrupted
	}
	return reply, nil
}

// grain is a state as package grains implements it.
type grain interface {
	kind.Detacher
	kind.Forgetter
	kind.Sizer
	kind.Deletable
	kind.Opener
	kind.Indexed
}

// state is the state of a watched kind.
type state struct {
	grain

	of *watched
	// changed is the state at the end of the last turn, before state.reload replaced the state.
	// It is nil if the state was not reloaded.
	changed grain
	// before is the state's JSON from before the current write, and call describes that write.
	before []byte
	call   string
}

// Undo implements kind.Undoer.
func (s *state) Undo() {
	if s.changed != nil {
		s.grain, s.changed = s.changed, nil
	}
	s.grain.Undo()
	if s.before == nil {
		return
	}
	if change := jsonvalue.Difference(s.before, show(s.grain)); change != "" {
		s.of.tb.Errorf("%s failed or was refused, but still changed the state: %s", s.call, change)
	}
}

// Begin implements kind.Undoer.
func (s *state) Begin(log kind.State) {
	l, _ := log.(*state)
	s.changed, s.before = nil, nil
	s.grain.Begin(l.grain)
}

// Detach implements kind.Detacher.
func (s *state) Detach() kind.State {
	g, _ := s.grain.Detach().(grain)
	return &state{grain: g, of: s.of}
}

// Copy implements kind.Detacher.
func (s *state) Copy() (kind.State, error) {
	copied, err := s.grain.Copy()
	g, _ := copied.(grain)
	return &state{grain: g, of: s.of}, err
}

// Apply implements kind.State.
func (s *state) Apply(t *kind.Turn, request, reply proto.Message) (changed bool, err error) {
	var command *quernv1.GrainCommand
	if request != nil { // encode the request, as if it came from another machine
		command, _ = request.ProtoReflect().Interface().(*quernv1.GrainCommand)
	}
	if command == nil {
		return s.grain.Apply(t, request, reply)
	}
	s.of.logLargeRequest(t, command)
	var decoded []any
	t.Decoded = func(in any) { decoded = append(decoded, in) }
	defer func() { // this function must not touch t, because the shard may have abandoned the handler
		for _, in := range decoded {
			overwrite(reflect.ValueOf(in))
		}
	}()
	if err := s.Open(t); err != nil {
		return false, err
	}
	name, before := command.GetKind()+"/"+t.Key(), show(s.grain)
	if !t.ReadOnly && !s.of.Reads(command.GetMethod()) {
		s.before, s.call = before, command.GetMethod()+" of "+name
	}
	if query, ok := t.Ended.(*watchedQuery); ok {
		t.Ended = &query.watchedRead
	}
	switch ended := t.Ended.(type) {
	case *twice:
		t.Ended = ended.Slow
	case *watchedRead:
		t.Ended = ended.Rerun
		if change := jsonvalue.Difference(ended.before, show(ended.State())); change != "" {
			s.of.tb.Errorf("%s changed %s: %s", command.GetMethod(), name, change)
		}
	}
	if t.Message { // a later attempt may succeed, so that the message is not stuck at the end of the test
		to := target{name, strings.Clone(command.GetMethod())}
		defer func() {
			if reason := recover(); reason != nil {
				s.of.losses.note(to, "the message %s to %s panicked: %v\n%s", to.method, to.grain, reason, debug.Stack())
				panic(reason) //nolint:forbidigo // the engine must see the handler's panic
			}
		}()
	}
	t.Cold = t.Outside != nil // a transaction that has missed runs again off the shard, where it must not miss
	changed, err = s.grain.Apply(t, command, reply.ProtoReflect().Interface())
	if t.Result != nil {
		s.of.losses.resultFailed.Store(target{name, strings.Clone(strings.TrimPrefix(command.GetMethod(), kind.TaskPrefix))}, err != nil)
	}
	if first, ok := err.(failing); ok {
		h := &twice{first: first, of: s.of, method: strings.Clone(command.GetMethod()), grain: name}
		return false, h.prepare(s.grain, t, command, reply.ProtoReflect().Interface())
	}
	if t.ReadOnly {
		if change := jsonvalue.Difference(before, show(s.grain)); change != "" {
			s.of.tb.Errorf("%s changed %s: %s", command.GetMethod(), name, change)
		}
	}
	if query, ok := err.(kind.Query); ok {
		err = &watchedQuery{watchedRead{query, show(query.State())}, query}
	} else if again, ok := err.(kind.Rerun); ok && t.ReadOnly {
		err = &watchedRead{again, show(again.State())}
	}
	if err != nil {
		if t.Returned == nil && t.Result == nil {
			s.of.checkRefusal(command.GetMethod(), err)
		}
		return false, err
	}
	s.of.losses.checkReminders(t.Sent)
	return changed, s.reload(name, t)
}

// List implements kind.Indexed.
func (s *state) List(t *kind.Turn, buffer []byte, only []string) (kind.Listing, error) {
	before, _ := s.Append(nil)
	l, err := s.grain.List(t, buffer, only)
	if after, _ := s.Append(nil); !bytes.Equal(before, after) {
		s.of.tb.Errorf("an index function of %s changed the state of %s", s.of.Name(), t.Key())
	}
	return l, err
}

// watchedRead is a read that runs again, on a copy of the state, after a miss. The field "before"
// is the JSON that the copy had before the run.
type watchedRead struct {
	kind.Rerun

	before []byte
}

// watchedQuery is the watchedRead of a query method.
type watchedQuery struct {
	watchedRead

	query kind.Query
}

// Attach implements kind.Query.
func (q *watchedQuery) Attach(host kind.QueryHost) { q.query.Attach(host) }

// twice runs a slow handler twice, each time on its own copies of the state and the request,
// and discards the first result. Running twice simulates a power failure after the first run has
// finished but before its result is durable.
type twice struct {
	kind.Slow

	first failing
	// ahead is a further discarded run at a later time, because on a node no two runs have the same time.
	ahead         failing
	of            *watched
	method, grain string
}

// failing is a slow handler that reports whether it has failed.
type failing interface {
	kind.Slow
	Failed() bool
	HasReadClock() bool
}

// prepare applies the request once more for each further run. It returns h, or an error if the handler cannot run.
func (h *twice) prepare(g grain, t *kind.Turn, request, reply proto.Message) error {
	_, err := g.Apply(t, request, reply)
	h.ahead, _ = err.(failing) // the next call repeats any other error
	_, err = g.Apply(t, request, reply)
	last, ok := err.(kind.Slow)
	if !ok {
		return err
	}
	h.Slow = last
	return h
}

// Run implements kind.Slow. A handler that fails is not run again, so that a test that injects a
// single failure observes the failure.
func (h *twice) Run(ctx context.Context, run *kind.SlowRun) {
	h.runOnce(ctx, h.first, run)
	if h.first.Failed() || ctx.Err() != nil {
		h.Slow = h.first
		return
	}
	if h.first.HasReadClock() {
		run.Lead = 1
		omits := h.runOnce(ctx, h.ahead, run)
		run.Lead = 0
		if (h.ahead.Failed() && omits) || ctx.Err() != nil { // otherwise it may just have passed a deadline
			h.Slow = h.ahead
			return
		}
	}
	h.runOnce(ctx, h.Slow, run)
}

// runOnce makes one run, and reports whether it has omitted a write.
func (h *twice) runOnce(ctx context.Context, handler kind.Slow, slow *kind.SlowRun) (omits bool) {
	if handler != h.first && slow.Entries != nil {
		slow.Entries.Reset()
	}
	slow.Witness = h.of.runs.witness(h.method, h.grain, handler == h.Slow, &omits)
	handler.Run(ctx, slow)
	return omits
}

// reload replaces the state with the result of encoding and decoding it.
func (s *state) reload(name string, t *kind.Turn) error {
	record, err := s.Append(nil)
	if err != nil {
		return failure.Wrap(err, failure.HandlerFailed, "cannot encode the state of %s: %v", name, err)
	}
	read := s.of.fresh()
	if len(record) > 0 {
		if err = read.Decode(record); err == nil {
			err = read.Open(t)
		}
		if err != nil {
			s.of.tb.Errorf("the state of %s was encoded but cannot be decoded: %v", name, err)
			return failure.Wrap(err, failure.HandlerFailed, "the state of %s cannot be read back: %v", name, err)
		}
	}
	if again, err := read.Append(nil); err != nil || !bytes.Equal(record, again) {
		s.of.tb.Errorf("the state of %s changed when it was encoded and decoded: %s", name, jsonvalue.Difference(show(s.grain), show(read)))
	}
	s.grain, s.changed = read, s.grain
	return nil
}

// show returns a state as JSON. It uses a separate turn, because the current turn may belong to an
// OnRefusal handler.
func show(g kind.State) []byte {
	var a quernv1.GrainReply
	if _, err := g.Apply(kind.TurnAt("", 0), &quernv1.GrainCommand{Method: invoke.GrainState}, &a); err != nil {
		return strconv.AppendQuote(nil, err.Error())
	}
	return a.GetReply()
}
