package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// CallResult holds the figures of one part of a mix. The fields mean the same as in [Result].
type CallResult struct {
	Call

	Ops       int64   `json:"ops"`
	Refused   int64   `json:"refused"`
	Errors    int64   `json:"errors"`
	Unknown   int64   `json:"unknown"`
	OpsPerSec float64 `json:"ops_per_sec"`
	LatencyUS Latency `json:"latency_us"`
}

// callOutcome is the end of one call.
type callOutcome struct {
	part int
	err  error
}

// callCounts holds a recorder's measurements of one part of a mix, for the whole load.
type callCounts struct {
	*window

	refused          int64
	refusal, failure error // examples
}

func (c *callCounts) record(latency int64, err error) {
	switch {
	case err == nil:
		c.ops++
	case errors.Is(err, failure.Refused):
		c.ops++
		c.refused++
		c.refusal = err
	case failure.OutcomeOf(err) == failure.NotDone:
		c.errors++
		c.failure = err
		return
	default:
		c.unknown++
		c.failure = err
	}
	c.time(latency, 1)
}

// describeCalls adds the figures and notes of a mix to its result.
func (g *generator) describeCalls(r *Result) {
	var names []string
	for i, m := range g.cfg.mix.parts {
		sum := callCounts{window: newWindow(runDigits)}
		for _, one := range g.recorders {
			c := &one.calls[i]
			sum.merge(c.window)
			sum.refused += c.refused
			sum.refusal, sum.failure = cmp.Or(sum.refusal, c.refusal), cmp.Or(sum.failure, c.failure)
		}
		g.timeBacklog(sum.window, float64(m.Weight)/float64(g.cfg.mix.weight))
		r.Calls = append(r.Calls, CallResult{
			Call: m.Call, Ops: sum.ops, Refused: sum.refused, Errors: sum.errors, Unknown: sum.unknown,
			OpsPerSec: r.perSecond(sum.ops), LatencyUS: sum.latencies(),
		})
		r.Refused += sum.refused
		names = append(names, m.Method)
		failed := sum.errors + sum.unknown
		if sum.refused > 0 {
			r.note("%s refused %d of %d calls, for example with %.200q", m.Method, sum.refused, sum.ops+failed, sum.refusal)
		}
		if failed > 0 {
			r.note("%s failed in %d of %d calls, for example with %.200q", m.Method, failed, sum.ops+failed, sum.failure)
		}
	}
	r.Call = strings.Join(names, ", ")
	if len(r.Calls) == 1 {
		r.Request = r.Calls[0].Request
	} else if r.Pipeline > 1 {
		r.note("with --pipeline, each call has the latency of the slowest call that was sent with it, whatever its method")
	}
	if g.cfg.mix.writes() && r.Target != Embedded {
		r.note("the grains that the calls created are not removed; to use them again, pass --prefix %q", r.Prefix)
	}
}

// noteEmptyGrains adds a note for each kind that was read although most of its grains do not exist.
func (g *generator) noteEmptyGrains(ctx context.Context, r *Result) {
	lister, ok := g.cfg.Target.(handles.KeyLister)
	if !ok {
		return
	}
	half, counted := (r.Keys+1)/2, make(map[string]bool)
	for _, m := range g.cfg.mix.parts {
		if m.via.Write || counted[m.kind] {
			continue
		}
		counted[m.kind] = true
		switch n, err := g.countGrains(ctx, lister, m.kind, half); {
		case err != nil:
			r.note("cannot tell whether the reads of %s found empty grains: %v", m.kind, err)
		case n < half:
			r.note("only %d of the run's %d grains of %s exist, so reads of the others found them empty; "+
				"write them during a --warmup or in a run with the same --prefix, or use fewer --keys", n, r.Keys, m.kind)
		}
	}
}

// countGrains counts the grains of a kind that have one of the run's keys, up to a limit.
func (g *generator) countGrains(ctx context.Context, lister handles.KeyLister, kind string, limit int) (n int, err error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	for found, err := range handles.Keys(ctx, lister, kind, handles.KeyOptions{Prefix: g.cfg.Prefix}) {
		if err != nil {
			return 0, fmt.Errorf("listing them: %w", err)
		}
		k, _ := strconv.Atoi(strings.TrimPrefix(found.GetKey(), g.cfg.Prefix)) // the next line rejects other keys
		if k >= 0 && k < g.cfg.Keys && g.keys.name(k) == found.GetKey() {
			n++
		}
		if n == limit {
			break
		}
	}
	return n, nil
}
