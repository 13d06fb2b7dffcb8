package programs_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/spec"
)

// This file makes calls as the manual tells a client to, so it checks the outcomes of errors too: a call that is
// reported as not done is repeated, and the model knows only of one.

var (
	errKilled = failure.New(failure.OutcomeUnknown, "the node was killed")
	// errAgain asks retry for another try, although nothing has gone wrong.
	errAgain = errors.New("again")
)

// final keeps retry from repeating a transient error.
type final struct{ error }

// retry runs a function on one node after another, until it returns anything but a transient error.
func (r *runner) retry(limit time.Duration, try func(context.Context, *process) error) error {
	ctx, cancel := context.WithTimeout(r.life, limit)
	defer cancel()
	for n := r.newTicket(); ; n++ {
		err := tryOn(ctx, r.cluster.Load().process(n), try)
		if f, ok := errors.AsType[final](err); ok {
			return f.error
		}
		if !isTransient(err) || ctx.Err() != nil {
			return err
		}
		r.noteTrouble(err)
		time.Sleep(retryPause)
	}
}

// tryOn runs a function inside a process, so that its result is lost if the process is killed.
func tryOn(ctx context.Context, p *process, try func(context.Context, *process) error) error {
	if p == nil || p.killed() {
		return failure.New(failure.Unreachable, "the node is down")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.life, cancel)()
	err := try(ctx, p)
	if _, ok := errors.AsType[final](err); !ok && p.killed() {
		return errKilled
	}
	return err
}

func (r *runner) noteTrouble(err error) {
	r.log.Info("transient error", slog.Any("err", err))
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.trouble == nil && !errors.Is(err, errAgain) {
		r.trouble = err
	}
}

// A request is a call that the model knows of.
type request struct {
	*spec.Call

	ticket int
}

func (q request) String() string { return describeCall(q.Call) }

// mayRepeat reports whether it is safe to repeat a call after a transient error.
func (q request) mayRepeat(err error) bool {
	return q.IdempotencyKey != "" || !q.Writes() || failure.OutcomeOf(err) == failure.NotDone
}

func (r *runner) announce(c *spec.Call) request {
	q := request{Call: c, ticket: r.newTicket()}
	r.note(func(m *spec.Model) { m.Call(q.ticket, c) })
	return q
}

// call makes a call directly on the nodes.
func (r *runner) call(q request) {
	r.perform(q, func(ctx context.Context, p *process) (answer, error) { return invokeOnce(ctx, p, q.Call) })
}

// perform tries a request until it has a reply, or may have been applied and cannot be repeated.
func (r *runner) perform(q request, try func(context.Context, *process) (answer, error)) {
	var out answer
	err := r.retry(patience, func(ctx context.Context, p *process) (err error) {
		out, err = try(ctx, p)
		if p.killed() {
			err = errKilled
		}
		if isTransient(err) && !q.mayRepeat(err) {
			return final{err}
		}
		return err
	})
	r.conclude(q, out, err)
}

// conclude tells the model how a call has ended.
func (r *runner) conclude(q request, out answer, err error) {
	r.log.Info("reply", slog.Any("call", q), slog.Any("text", out.Text), slog.Any("err", err))
	if isTransient(err) && !q.mayRepeat(err) {
		r.noteTrouble(err)
		r.note(func(m *spec.Model) { m.Abandon(q.ticket) })
		return
	}
	r.recordReply(q.ticket, replyOf(out, err), q)
}

// inBackground runs a client.
func (r *runner) inBackground(f func()) {
	r.pending.Add(1)
	r.goroutines.Go(func() {
		defer r.pending.Add(-1)
		f()
	})
}

// send sends the calls of a command, without waiting for their replies.
func (r *runner) send(c *command) error {
	var remote *client.Client
	if c.batched {
		var err error
		if remote, err = r.cluster.Load().dial(); err != nil {
			return err
		}
	}
	var batch []request
	alone := len(c.calls) == 1 && !r.holding && c.mishap == mishap{}
	for _, call := range c.calls {
		if alone && call.Home != "" {
			call = new(*call) // another command may repeat the call
			call.Alone = true
		}
		q := r.announce(call)
		switch {
		case !c.batched || !suitsClient(call):
			r.inBackground(func() { r.call(q) })
		case call.Home == "":
			batch = append(batch, q)
		default:
			to := r.cluster.Load().protocolFor(call, remote)
			r.inBackground(func() {
				ctx, cancel := context.WithTimeout(r.life, patience/2)
				defer cancel()
				out, err := invokeOnce(ctx, to, call)
				r.concludeRemote(q, out, err)
			})
		}
	}
	if batch != nil {
		r.inBackground(func() { r.sendBatch(remote, batch) })
	}
	return nil
}

// suitsClient reports whether the Go client can make a call. It sends no user, and it would repeat a slow handler
// that fails after a write until its deadline.
func suitsClient(c *spec.Call) bool {
	failsLate := func(s spec.Step) bool {
		return s.Method == spec.Slow && (s.Script.Has(spec.Fail) || s.Script.Has(spec.Panic))
	}
	return c.User == "" && !slices.ContainsFunc(c.Steps, failsLate)
}

func (r *runner) sendBatch(remote *client.Client, requests []request) {
	batch := handles.NewBatch(remote)
	answers := make([]grains.Answer[answer], len(requests))
	for i, q := range requests {
		if s := q.Steps[0]; s.Method == spec.Read {
			answers[i] = read.Batch(batch, s.To, *s.Script)
		} else {
			answers[i] = writes[s.Method].IdempotencyKey(q.IdempotencyKey).Batch(batch, s.To, *s.Script)
		}
	}
	ctx, cancel := context.WithTimeout(r.life, patience/2)
	defer cancel()
	_ = batch.Do(ctx) // each answer has its own error
	for i, q := range requests {
		out, err := answers[i].Value()
		r.concludeRemote(q, out, err)
	}
}

// concludeRemote ends a call over the network. The Go client gives up only if its cluster has been replaced.
func (r *runner) concludeRemote(q request, out answer, err error) {
	if isTransient(err) && q.mayRepeat(err) {
		r.noteTrouble(err)
		r.call(q)
		return
	}
	r.conclude(q, out, err)
}

// judgeQuery decides whether a query has to be repeated after an error, which may be nil.
func (r *runner) judgeQuery(q spec.Query, release int, f *follower, err error) error {
	stale := errors.Is(err, failure.CursorAhead) || errors.Is(err, failure.InvalidCursor)
	switch {
	case q.Release != 0 && errors.Is(err, failure.StateTooNew):
		return final{err}
	case q.Release == 0 && err != nil && release != int(r.release.Load()):
		return errAgain
	case stale && f.store != nil && f.store != r.store():
		// The cursor belongs to the store from before a restore or an import.
		*f = *newFollower()
		return errAgain
	case err == nil:
		f.store = r.store()
	}
	return err
}

// awaitShards waits until all shards are served.
func (r *runner) awaitShards(limit time.Duration) error {
	c := r.cluster.Load()
	served := make(map[uint32]bool)
	err := r.retry(limit, func(ctx context.Context, p *process) error {
		for n := 0; len(served) < int(c.shards); n++ {
			key := fmt.Sprint("probe", n)
			if served[c.shardOf(key)] {
				continue
			}
			if _, err := handles.NewCounter(p, key).Get(ctx); err != nil {
				return err
			}
			served[c.shardOf(key)] = true
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("a shard is not served: %w", err)
	}
	return nil
}
