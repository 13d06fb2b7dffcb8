package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// callWorkload is the name of the workload that Config.Calls selects.
const callWorkload = "call"

const (
	maxCalls  = 32 // each has a histogram for each processor
	maxWeight = 1_000_000
)

// Call is one part of a mix of calls to user-defined kinds.
type Call struct {
	// Method has the form KIND/METHOD.
	Method string `json:"method"`
	// Request is JSON, and may contain [Placeholders]. A request has at most 1 MiB. The default is an
	// empty request.
	Request string `json:"request,omitempty"`
	// Weight says how often the call is chosen, relative to the others. The default is 1.
	Weight int `json:"weight"`
}

// mix holds the calls of a run. It is immutable once tryCalls has returned.
type mix struct {
	parts  []*methodCall
	weight int // of all parts
	// idPrefix begins the idempotency keys. It is empty if the writes have none.
	idPrefix string
}

// methodCall is a validated Call.
type methodCall struct {
	Call

	kind, name string
	template   *requestTemplate
	via        *handles.Method // a read or a write; set by tryCall
}

// completeCalls validates Config.Calls. It must be called after the defaults have been filled in.
func (c *Config) completeCalls() error {
	switch {
	case c.Call == "" && c.Request != "":
		return fmt.Errorf("%w: a request is given, but no method to call", ErrConfig)
	case len(c.Calls) == 0 && c.IdempotencyKeys:
		return fmt.Errorf("%w: workload %s cannot use idempotency keys", ErrConfig, c.Workload)
	case len(c.Calls) == 0:
		return nil
	case len(c.Calls) > maxCalls:
		return fmt.Errorf("%w: too many calls: %d, limit %d", ErrConfig, len(c.Calls), maxCalls)
	}
	c.mix = new(mix)
	if c.IdempotencyKeys {
		c.mix.idPrefix = "bench:" + c.Run + ":"
	}
	for _, call := range c.Calls {
		m, err := c.parseCall(call)
		if err != nil {
			return fmt.Errorf("%w: call %q: %w", ErrConfig, call.Method, err)
		}
		c.mix.parts = append(c.mix.parts, m)
		c.mix.weight += m.Weight
	}
	return nil
}

func (c *Config) parseCall(call Call) (*methodCall, error) {
	kind, name, _ := strings.Cut(call.Method, "/")
	if kind == "" || name == "" {
		return nil, errors.New("it must have the form KIND/METHOD, such as Cart/Add")
	}
	call.Weight = cmp.Or(call.Weight, 1)
	if call.Weight < 1 || call.Weight > maxWeight {
		return nil, fmt.Errorf("weight %d must be between 1 and %d", call.Weight, maxWeight)
	}
	request, err := parseTemplate(call.Request, c.Prefix)
	if err != nil {
		return nil, fmt.Errorf("request: %w", err)
	}
	if c.Concurrency*c.Pipeline > maxPayloads/max(request.size, 1) {
		return nil, fmt.Errorf("%d workers with %d requests of %d bytes each exceed the limit of %d bytes in flight", c.Concurrency, c.Pipeline, request.size, maxPayloads)
	}
	return &methodCall{Call: call, kind: kind, name: name, template: request}, nil
}

// writes reports whether any call is a write. x may be nil.
func (x *mix) writes() bool {
	return x != nil && slices.ContainsFunc(x.parts, func(m *methodCall) bool { return m.via.Write })
}

// pick returns the index of a random part.
func (x *mix) pick(random *rand.PCG) int {
	n, i := int(random.Uint64()%uint64(x.weight)), 0
	for n >= x.parts[i].Weight {
		n -= x.parts[i].Weight
		i++
	}
	return i
}

// fill makes a flight, whose key has been chosen, a new call of the part with the given index.
func (x *mix) fill(f *flight, part int, d *draw) {
	m, q := x.parts[part], f.command
	q.Kind, q.Method = m.kind, m.name
	q.IdempotencyKey = ""
	if x.idPrefix != "" && m.via.Write {
		q.IdempotencyKey = x.idPrefix + strconv.FormatInt(d.seq, 10)
	}
	d.key = f.key
	q.Request = m.template.render(q.GetRequest()[:0], d)
	f.part = part
	f.op.Method, f.op.IdempotencyKey = m.via, q.GetIdempotencyKey()
}

// callMethod returns a flight for the calls of a mix.
func callMethod(*worker) *flight {
	q, a := &quernv1.GrainCommand{Encoding: quernv1.Encoding_ENCODING_JSON}, new(quernv1.GrainReply)
	reuse := func(*worker, *flight) { a.Reply = a.GetReply()[:0] }
	return &flight{op: handles.Operation{Request: q, Reply: a}, name: &q.Key, command: q, check: reuse}
}

// tryCalls makes each call once before the load, so that a wrong name, a missing right or a request
// that does not fit its method is reported at once.
func (g *generator) tryCalls(ctx context.Context) error {
	d := &draw{random: rand.NewPCG(g.cfg.Seed, maxConcurrency), picker: g.picker}
	for i, m := range g.cfg.mix.parts {
		d.seq++
		if err := g.tryCall(ctx, i, d); err != nil {
			return fmt.Errorf("bench: calling %s on %s: %w", m.Method, g.keys.name(0), err)
		}
	}
	return nil
}

// tryCall makes a call that, unlike those of the load, fails if its request has an unknown field. It is first
// sent as a read, which the node rejects for a method that writes, so that the load can send reads as reads.
func (g *generator) tryCall(ctx context.Context, part int, d *draw) (err error) {
	m, key := g.cfg.mix.parts[part], g.keys.name(0)
	for _, m.via = range []*handles.Method{invoke.GrainRead, invoke.GrainWrite} {
		f := callMethod(nil)
		f.op.Key, f.command.Key = key, key
		f.command.Strict = true
		g.cfg.mix.fill(f, part, d)
		err = attempt(ctx, func(ctx context.Context) error { return g.cfg.Target.Invoke(ctx, &f.op) })
		if err == nil || errors.Is(err, failure.Refused) {
			m.via = f.op.Method // the target may have learned that the handler is slow
			return nil
		}
		if !errors.Is(err, failure.InvalidField) && !errors.Is(err, failure.Denied) {
			break
		}
	}
	return err
}

// newDraw returns the inputs of a worker's requests. The calls of tryCalls have used the first numbers.
func (g *generator) newDraw(w *worker) *draw {
	return &draw{random: w.random, picker: g.picker, seq: int64(len(g.cfg.Calls) + 1 + w.id), step: int64(g.cfg.Concurrency)}
}
