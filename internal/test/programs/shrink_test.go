package programs_test

import (
	"slices"

	"github.com/quern-io/quern/internal/test/spec"
)

// A shrinker simplifies a failing program in place, as long as it keeps failing. It uses delta debugging (Zeller and
// Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", TSE 2002) on each list in the program.
//
// It only removes parts and options, so the program stays within the limits of the model.
type shrinker struct {
	// fails runs the program as it is now.
	fails    func() bool
	progress bool
}

func shrink(p *program, fails func() bool) {
	s := &shrinker{fails: fails, progress: true}
	for s.progress {
		s.progress = false
		thin(s, &p.commands, 0)
		s.unnest(p)
		simplify(s, &p.nodes, 1)
		if p.nodes == 1 {
			simplify(s, &p.shards, 1)
		}
		simplify(s, &p.cramped, false)
		simplify(s, &p.smallCache, false)
		simplify(s, &p.lanes, false)
		simplify(s, &p.lagging, false)
		simplify(s, &p.watched, false)
		simplify(s, &p.joints, false)
		simplify(s, &p.checkpoints, false)
		simplify(s, &p.timeless, false)
		simplify(s, &p.periods, [2]int{})
		for _, c := range p.commands {
			s.command(c)
		}
	}
}

// propose sets a field to a simpler value, and keeps that if the program still fails.
func propose[T any](s *shrinker, field *T, simpler T) {
	was := *field
	*field = simpler
	if s.fails() {
		s.progress = true
		return
	}
	*field = was
}

// simplify is like propose, for a field that may already have the value.
func simplify[T comparable](s *shrinker, field *T, simpler T) {
	if *field != simpler {
		propose(s, field, simpler)
	}
}

// thin removes ever shorter runs from a list, and leaves at least the given number of elements.
func thin[T any](s *shrinker, list *[]T, least int) {
	for size := max(1, len(*list)/2); size > 0; size /= 2 {
		for end := len(*list); end > 0; end -= size {
			rest := slices.Concat((*list)[:max(0, end-size)], (*list)[end:])
			if len(rest) >= least {
				propose(s, list, rest)
			}
		}
	}
}

// unnest tries to run the parts of each hold one after another, without a gate.
func (s *shrinker) unnest(p *program) {
	for i, c := range slices.Backward(p.commands) {
		if c.verb == hold {
			parts := append([]*command{{verb: send, calls: c.calls}}, c.during...)
			propose(s, &p.commands, slices.Concat(p.commands[:i], parts, p.commands[i+1:]))
		}
	}
}

func (s *shrinker) command(c *command) {
	simplify(s, &c.mishap, mishap{})
	simplify(s, &c.batched, false)
	thin(s, &c.during, 0)
	thin(s, &c.calls, 1)
	if c.verb == wait {
		simplify(s, &c.hours, 1)
	}
	for _, inner := range c.during {
		s.command(inner)
	}
	for _, call := range c.calls {
		s.call(call)
	}
}

func (s *shrinker) call(c *spec.Call) {
	thin(s, &c.Steps, 1)
	if len(c.Steps) == 1 {
		simplify(s, &c.Home, "")
	}
	simplify(s, &c.IdempotencyKey, "")
	simplify(s, &c.User, "")
	for i := range c.Steps {
		s.script(c.Steps[i].Script)
		s.method(&c.Steps[i].Method, c.Steps[i].Script)
	}
}

func (s *shrinker) method(m *spec.Method, script *spec.Script) {
	if *m != spec.Read && !script.Has(spec.Invoke) && !script.Has(spec.Afresh) {
		simplify(s, m, spec.Write)
	}
}

func (s *shrinker) script(script *spec.Script) {
	thin(s, &script.Actions, 0)
	for i := range script.Actions {
		a := &script.Actions[i]
		simplify(s, &a.Attempts, 0)
		simplify(s, &a.User, "")
		if a.After != nil {
			simplify(s, &a.Every, 0)
		}
		if a.Op != spec.Cancel && a.Every == 0 {
			simplify(s, &a.Name, "")
		}
		if a.Op == spec.Start || a.Name == "" || a.Every != 0 {
			simplify(s, &a.After, nil)
		}
		if a.Script != nil {
			s.script(a.Script)
		}
		if a.Op == spec.Send {
			s.method(&a.Method, a.Script)
		}
		if a.Call != nil {
			s.call(a.Call)
		}
	}
}
