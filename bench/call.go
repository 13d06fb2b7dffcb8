package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// callWorkload is the name of the workload that Config.Call selects.
const callWorkload = "call"

// methodCall describes the calls that the workload makes to a method of a user-defined kind.
type methodCall struct {
	kind, method string
	request      *requestTemplate
	via          *handles.Method // GrainRead or GrainWrite; set by tryCall
}

// completeCall validates Config.Call and Config.Request. It must be called after the defaults have
// been filled in.
func (c *Config) completeCall() error {
	if c.Call == "" {
		if c.Request != "" {
			return fmt.Errorf("%w: a request is given, but no method to call", ErrConfig)
		}
		return nil
	}
	kind, method, _ := strings.Cut(c.Call, "/")
	if kind == "" || method == "" {
		return fmt.Errorf("%w: call %q must have the form KIND/METHOD, such as Cart/Add", ErrConfig, c.Call)
	}
	request, err := parseTemplate(c.Request, c.Prefix)
	if err != nil {
		return fmt.Errorf("%w: request: %w", ErrConfig, err)
	}
	if c.Concurrency*c.Pipeline > maxPayloads/max(request.size, 1) {
		return fmt.Errorf("%w: %d workers with %d requests of %d bytes each exceed the limit of %d bytes in flight", ErrConfig, c.Concurrency, c.Pipeline, request.size, maxPayloads)
	}
	c.call = &methodCall{kind: kind, method: method, request: request}
	return nil
}

// operation returns an operation without a key and a request, and the operation's command.
func (m *methodCall) operation() (handles.Operation, *quernv1.GrainCommand) {
	q := &quernv1.GrainCommand{Kind: m.kind, Method: m.method, Encoding: quernv1.Encoding_ENCODING_JSON}
	return handles.Operation{Method: m.via, Request: q, Reply: new(quernv1.GrainReply)}, q
}

// tryCall calls the method once before the load, so that a wrong name, a missing right or a request
// that does not fit the method is reported at once. Unlike the calls of the load, this call fails if
// the request has an unknown field. It is first sent as a read, which the node rejects for a method
// that writes, so that the load can send reads as reads.
func (g *generator) tryCall(ctx context.Context) (err error) {
	m, key := g.cfg.call, g.keys.name(0)
	d := &draw{random: rand.NewPCG(g.cfg.Seed, maxConcurrency), picker: g.picker, seq: 1}
	request := m.request.render(nil, d)
	for _, m.via = range []*handles.Method{handles.GrainRead, handles.GrainWrite} {
		op, q := m.operation()
		op.Key, q.Key = key, key
		q.Request, q.Strict = request, true
		err = attempt(ctx, func(ctx context.Context) error { return g.cfg.Target.Invoke(ctx, &op) })
		if err == nil || errors.Is(err, failure.Refused) {
			return nil
		}
		if !errors.Is(err, failure.InvalidField) && !errors.Is(err, failure.Denied) {
			break
		}
	}
	return fmt.Errorf("bench: calling %s on %s: %w", g.cfg.Call, key, err)
}

// calls is a worker's state for the calls to a user's method.
type calls struct {
	*methodCall
	draw

	refusals int64
	refusal  error // the first one
}

func (g *generator) newCalls(w *worker) *calls {
	// The call of tryCall has the number 1.
	return &calls{methodCall: g.cfg.call, draw: draw{random: w.random, picker: g.picker, seq: int64(w.id) + 2, step: int64(g.cfg.Concurrency)}}
}

// callMethod returns a flight that calls a user's method.
func callMethod(w *worker) *flight {
	op, q := w.calls.operation()
	return &flight{op: op, name: &q.Key, request: &q.Request, check: func(_ *worker, f *flight) {
		a, _ := f.op.Reply.(*quernv1.GrainReply)
		a.Reply = a.GetReply()[:0]
	}}
}

// fill writes a new request into a flight whose key has been chosen.
func (c *calls) fill(f *flight) {
	c.key = f.key
	*f.request = c.request.render((*f.request)[:0], &c.draw)
}

// refused reports whether err is a refusal by the method's handler, and counts it if so. Such a call
// is timed like a successful one, because the handler has run and a refusal is one of its results.
func (c *calls) refused(err error) bool {
	if c == nil || !errors.Is(err, failure.Refused) {
		return false
	}
	c.refusals++
	if c.refusal == nil {
		c.refusal = err
	}
	return true
}

// describeCalls adds the figures and notes of a load on a user's method to its result.
func (g *generator) describeCalls(r *Result) {
	r.Call, r.Request = g.cfg.Call, g.cfg.Request
	var example error
	for _, w := range g.workers {
		r.Refused += w.calls.refusals
		if example == nil {
			example = w.calls.refusal
		}
	}
	if example != nil {
		r.Notes = append(r.Notes, fmt.Sprintf("the method refused %d of %d calls, for example with %.200q", r.Refused, r.Ops, example))
	}
	if g.cfg.call.via.Write {
		r.Notes = append(r.Notes, fmt.Sprintf("the grains that the calls created are not removed; their keys start with %q", r.Prefix))
	}
}
