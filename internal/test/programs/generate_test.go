package programs_test

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/quern-io/quern/internal/test/spec"
)

// A generator makes the program of one seed.
//
// Each program uses a random subset of the features (Groce and others, "Swarm Testing", ISSTA 2012). The features
// that remain then meet far more often than they would among all others.
type generator struct {
	*rand.Rand

	setup
	keys  []string
	ops   weights[spec.Op]
	verbs weights[verb]
	// hour is the time that the commands so far will reach, and scripts is the last ID of a script.
	hour, scripts int
	// offspring is the number of messages, tasks and calls that the scripts of a command may still cause. It bounds
	// the orders that the model has to follow.
	offspring int
	// keyed has the earlier calls that have an idempotency key.
	keyed []*spec.Call
	// waits is set if clients may use the method spec.Waiting.
	waits bool
	// works has the earlier tasks that are resumable, by the keys of their grains.
	works map[string][]work
}

// A work is a task that may be started again, with the offspring that it causes.
type work struct {
	start     spec.Action
	offspring int
}

// weights says how often each choice is made. It is a list, because the order of a map would differ between runs.
type weights[T comparable] []weight[T]

type weight[T comparable] struct {
	choice T
	weight int
}

var opWeights = weights[spec.Op]{
	{spec.Look, 4},
	{spec.Get, 2},
	{spec.Who, 2},
	{spec.Require, 2},
	{spec.Refuse, 1},
	{spec.PutOff, 2},
	{spec.Fail, 2},
	{spec.Panic, 1},
	{spec.Add, 8},
	{spec.Note, 4},
	{spec.Reset, 2},
	{spec.Put, 5},
	{spec.Remove, 2},
	{spec.RemoveRange, 2},
	{spec.RemoveFirst, 2},
	{spec.Clear, 1},
	{spec.Measure, 4},
	{spec.Append, 6},
	{spec.Trim, 2},
	{spec.Subscribe, 5},
	{spec.Unsubscribe, 2},
	{spec.Send, 14},
	{spec.Start, 7},
	{spec.Cancel, 3},
	{spec.Expire, 5},
	{spec.Delete, 3},
	{spec.Purge, 4},
}

var verbWeights = weights[verb]{
	{send, 30},
	{hold, 14},
	{ask, 3},
	{wait, 10},
	{pause, 2},
	{resume, 3},
	{check, 3},
	{backUp, 1},
	{rewind, 1},
	{erase, 1},
	{migrate, 1},
	{evict, 2},
	{crash, 3},
	{move, 3},
	{restart, 2},
	{upgrade, 2},
	{export, 2},
	{restore, 2},
}

var (
	readOps = []spec.Op{spec.Look, spec.Get, spec.Who, spec.Require, spec.Refuse, spec.PutOff, spec.Fail, spec.Panic}
	// A write through Afresh runs any number of times under faults, so it must not accumulate anything.
	afreshOps = []spec.Op{spec.Look, spec.Get, spec.Require, spec.Put, spec.Remove}
	// The model has no tick that fails.
	tickOps = []spec.Op{
		spec.Look, spec.Who, spec.Require, spec.Add, spec.Note, spec.Put, spec.Append, spec.Send, spec.Cancel, spec.Delete,
	}
	// heldVerbs can be used while holds are open.
	heldVerbs    = slices.Concat([]verb{send, ask, wait, check}, disturbances)
	messageNames = []string{"x", "y"}
)

func generate(seed uint64) *program {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0)), works: make(map[string][]work)}
	p := &program{nodes: 1, shards: oneOf[uint32](g, 1, 2, 4, 4), cramped: g.oneIn(4), lanes: g.oneIn(2)}
	if g.oneIn(6) {
		p.nodes = 3
		p.shards = 4
	}
	p.timeless = g.oneIn(8) || (p.shards == 1 && g.oneIn(3))
	p.watched = g.oneIn(2)
	p.lagging = g.oneIn(4)
	p.smallCache = g.oneIn(3)
	p.joints = p.shards > 1 && !p.lanes && !g.oneIn(4)
	p.periods = oneOf(g, [2]int{}, [2]int{1, 1}, [2]int{2, 2}, [2]int{0, 1}, [2]int{3, 1})
	p.checkpoints = !p.lanes && seed%3 == 0
	g.setup = p.setup
	g.keys = slices.Clone(keys)
	g.Shuffle(len(keys), func(i, j int) { g.keys[i], g.keys[j] = g.keys[j], g.keys[i] })
	g.keys = g.keys[:2+g.IntN(3)]
	g.ops = opWeights.swarm(g, spec.Add)
	g.verbs = verbWeights.swarm(g, send)
	g.waits = g.oneIn(4)

	for range 6 + g.IntN(14) {
		p.commands = append(p.commands, g.command())
		if p.joints && g.oneIn(4) {
			p.commands = append(p.commands, g.chain())
		}
	}
	// The end brings to light what is still pending, and what the idempotency keys have stored.
	p.commands = append(p.commands, &command{verb: resume})
	for _, c := range g.keyed[max(0, len(g.keyed)-3):] {
		p.commands = append(p.commands, &command{verb: send, calls: []*spec.Call{c}})
	}
	if !p.timeless {
		p.commands = append(p.commands, &command{verb: wait, hours: 1}, &command{verb: wait, hours: 2})
	}
	return p
}

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func oneOf[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

// swarm leaves out some choices, and makes some others more frequent. It keeps the given one.
func (all weights[T]) swarm(g *generator, kept T) (some weights[T]) {
	for _, w := range all {
		if w.choice != kept {
			w.weight *= oneOf(g, 0, 1, 1, 3)
		}
		some = append(some, w)
	}
	return some
}

// choose makes one of the allowed choices, or any choice if allowed is nil.
func (all weights[T]) choose(g *generator, allowed []T) T {
	var lots []T
	for _, w := range all {
		if allowed == nil || slices.Contains(allowed, w.choice) {
			lots = append(lots, slices.Repeat([]T{w.choice}, w.weight)...)
		}
	}
	if lots == nil {
		lots = allowed
	}
	return oneOf(g, lots...)
}

func (g *generator) command() *command {
	g.offspring = 4
	c := g.commandWith(g.verbs.choose(g, nil))
	switch c.verb {
	case send, wait, resume, erase, migrate:
		if g.oneIn(5) {
			c.mishap = mishap{harm: oneOf(g, harms...), at: 1 + g.IntN(1+g.IntN(6))}
		}
	case ask:
		c.query.Release = g.IntN(3)
	default:
	}
	return c
}

// chain returns a call whose message passes through some grains, and then performs any script. Other messages
// seldom run ahead, because they seldom find their inbox in memory.
func (g *generator) chain() *command {
	g.offspring = 2
	step := g.step(oneOf(g, g.keys...), oneOf(g, spec.Write, spec.Write, spec.Slow))
	for i := range 2 + g.IntN(3) {
		script := g.newScript()
		script.Actions = []spec.Action{{Op: spec.Add, N: 1}, {Op: spec.Send, To: step.To, Method: step.Method, Script: step.Script}}
		step = spec.Step{To: g.keys[i%len(g.keys)], Method: spec.Write, Script: script}
	}
	c := &command{verb: send, calls: []*spec.Call{g.identify(&spec.Call{Steps: []spec.Step{step}})}}
	if g.oneIn(2) {
		c.mishap = mishap{harm: oneOf(g, harms...), at: 1 + g.IntN(2)}
	}
	return c
}

func (g *generator) commandWith(v verb) *command {
	if v == move && g.nodes == 1 {
		v = crash
	}
	if v == wait && g.timeless {
		v = send
	}
	c := &command{verb: v, key: oneOf(g, g.keys...)}
	switch v {
	case send:
		c.batched = g.oneIn(4)
		for range oneOf(g, 1, 1, 1, 2, 3) {
			if call := g.clientCall(); !slices.Contains(c.calls, call) {
				c.calls = append(c.calls, call)
			}
		}
		if g.waits && g.oneIn(2) {
			c.calls = append(g.waitingCalls(), c.calls[0])
		}
	case hold:
		c.gate = oneOf(g, refuseEnds, refuseEnds, refuseEnds, delayDecision, delayVerdict)
		c.calls = []*spec.Call{g.identify(g.heldTransaction())}
		c.during = g.whileHeld()
	case ask:
		c.query = spec.Query{Source: oneOf(g, spec.All, spec.Find, spec.Changes), Value: g.IntN(3)}
	case wait:
		c.hours = oneOf(g, 1, 1, 1, 1, 2, 3, spec.Retention-1, spec.Retention)
		g.hour += c.hours
	default:
	}
	return c
}

// whileHeld returns the commands that run while holds are open. At most one is a disturbance, because a task that
// has seen three crashes is delayed.
func (g *generator) whileHeld() (commands []*command) {
	allowed := heldVerbs
	for range 1 + g.IntN(3) {
		v := g.verbs.choose(g, allowed)
		if v == send && g.oneIn(2) {
			v = oneOf(g, allowed...)
		}
		if slices.Contains(disturbances, v) {
			allowed = []verb{send, ask, wait, check}
		}
		// The gate may keep the new types from being recorded, and then the check has nothing to compare with.
		if v == upgrade {
			allowed = []verb{send, ask, wait}
		}
		c := g.commandWith(v)
		c.calls = c.calls[:min(len(c.calls), 1)]
		commands = append(commands, c)
	}
	return commands
}

func (g *generator) clientCall() *spec.Call {
	switch {
	case len(g.keyed) > 0 && g.oneIn(6):
		return oneOf(g, g.keyed...)
	case len(g.keyed) > 0 && g.oneIn(30):
		return g.reuseKey(oneOf(g, g.keyed...))
	case g.oneIn(3):
		c := g.transaction(g.keys, g.oneIn(8))
		if script := c.Steps[0].Script; len(c.Steps) > 1 && script.ID%5 == 0 { // the other steps get verdicts
			script.Actions = append(script.Actions, spec.Action{Op: spec.PutOff, N: g.hour + 1})
		}
		return g.identify(c)
	}
	method := oneOf(g, spec.Write, spec.Write, spec.Write, spec.Write, spec.Slow, spec.Slow, spec.Read)
	if g.oneIn(50) {
		method = spec.Internal
	}
	step := g.step(oneOf(g, g.keys...), method)
	if method == spec.Write && step.Script.ID%8 == 0 {
		step.Script.Actions = slices.Insert(step.Script.Actions, 0, spec.Action{Op: spec.DeleteIdle})
	}
	return g.identify(&spec.Call{Steps: []spec.Step{step}})
}

// waitingCalls returns a call or a transaction that needs a number, and a call that may provide it.
func (g *generator) waitingCalls() []*spec.Call {
	key := oneOf(g, g.keys...)
	needs := &spec.Call{Home: oneOf(g, "", "", "", key), Steps: []spec.Step{g.step(key, spec.Waiting)}}
	script := needs.Steps[0].Script
	script.Actions = slices.Insert(script.Actions, 0, spec.Action{Op: spec.Require, N: 1 + g.IntN(3)})

	adds := g.newScript()
	adds.Actions = []spec.Action{{Op: spec.Add, N: 2}}
	provides := &spec.Call{Steps: []spec.Step{{To: key, Method: spec.Slow, Script: adds}}}
	if g.oneIn(2) {
		provides.Home = oneOf(g, keys...)
		provides.Steps[0].Method = spec.Write
	}
	return []*spec.Call{g.identify(needs), provides}
}

// identify may give a client's call a user and an idempotency key.
func (g *generator) identify(c *spec.Call) *spec.Call {
	if g.oneIn(4) {
		c.User = "ann"
	}
	if c.Writes() && g.oneIn(2) {
		c.IdempotencyKey = fmt.Sprint("k", len(g.keyed)+1)
		g.keyed = append(g.keyed, c)
	}
	return c
}

// reuseKey returns another request with the idempotency key of a call. The manual does not say what that means
// for a slow handler that has failed.
func (g *generator) reuseKey(of *spec.Call) *spec.Call {
	if of.Steps[0].Method == spec.Slow {
		return of
	}
	c := *of
	c.Steps = []spec.Step{g.step(of.Steps[0].To, spec.Write)}
	return &c
}

// transaction returns a transaction among some grains.
func (g *generator) transaction(among []string, onlyReads bool) *spec.Call {
	c := &spec.Call{Home: oneOf(g, keys...)}
	for range 1 + g.IntN(3) {
		method := oneOf(g, spec.Write, spec.Write, spec.Write, spec.Write, spec.Read)
		if onlyReads {
			method = spec.Read
		}
		c.Steps = append(c.Steps, g.step(oneOf(g, among...), method))
	}
	return c
}

// heldTransaction returns a transaction that holds a grain, if the setup allows that.
func (g *generator) heldTransaction() *spec.Call {
	c := g.transaction(g.keys, false)
	for _, home := range keys {
		if !g.holds(c.Home, c.Steps[0].To) {
			c.Home = home
		}
	}
	return c
}

func (g *generator) step(to string, method spec.Method) spec.Step {
	s := spec.Step{To: to, Method: method}
	switch method {
	case spec.Read:
		s.Script = g.script(to, readOps)
		if s.Script.ID%2 == 0 {
			s.Script.Actions = append(s.Script.Actions, spec.Action{Op: spec.Add, N: 1}, spec.Action{Op: spec.Note})
		}
		s.Script.Actions = append(s.Script.Actions, spec.Action{Op: spec.Look})
	case spec.Slow:
		// A slow handler writes only to grains with later keys, so that no handlers wait for each other.
		later := slices.DeleteFunc(slices.Clone(g.keys), func(key string) bool { return key <= to })
		calls := g.innerCalls(later)
		s.Script = g.script(to, nil)
		if s.Script.Has(spec.PutOff) { // the model does not know that a load may end the delay
			calls = slices.DeleteFunc(calls, func(a spec.Action) bool { return a.Op == spec.Afresh })
		}
		s.Script.Actions = append(calls, s.Script.Actions...)
		s.Script.Locked = s.Script.ID%3 == 0
		if calls != nil && g.oneIn(2) && !slices.ContainsFunc(s.Script.Actions, spec.Action.Deletes) {
			s.Script.Actions = append(s.Script.Actions, spec.Action{Op: spec.Note})
		}
	default:
		s.Script = g.script(to, nil)
	}
	return s
}

func (g *generator) newScript() *spec.Script {
	g.scripts++
	return &spec.Script{ID: g.scripts}
}

// script returns a script for the grain with the given key, with the allowed operations or with any.
func (g *generator) script(key string, allowed []spec.Op) *spec.Script {
	s := g.newScript()
	for range oneOf(g, 1, 1, 2, 2, 3, 4) {
		s.Actions = append(s.Actions, g.action(key, g.ops.choose(g, allowed)))
	}
	// A message would fail forever, so only clientCall and TestCases make the following mistakes.
	for at := s.ReusedName(key); at >= 0; at = s.ReusedName(key) {
		s.Actions = slices.Insert(s.Actions, at, spec.Action{Op: spec.Cancel, Name: s.Actions[at].Name})
	}
	if s.LosesWork(key) {
		s.Actions = slices.DeleteFunc(s.Actions, spec.Action.Deletes)
	}
	deletion := slices.IndexFunc(s.Actions, spec.Action.Deletes)
	if deletion >= 0 {
		rest := slices.DeleteFunc(s.Actions[deletion:], func(a spec.Action) bool { return a.Op == spec.Add || a.Op == spec.Note })
		s.Actions = s.Actions[:deletion+len(rest)]
	}
	// The reply of a message is discarded, so only a note shows what its handler has seen.
	sees := s.Has(spec.Look) || s.Has(spec.Get) || s.Has(spec.Who)
	if sees && (allowed == nil || slices.Contains(allowed, spec.Note)) && g.oneIn(2) && deletion < 0 {
		s.Actions = append(s.Actions, spec.Action{Op: spec.Note})
	}
	return s
}

// spend reports whether a script may cause one more message, task or call.
func (g *generator) spend() bool {
	g.offspring--
	return g.offspring >= 0
}

func (g *generator) action(key string, op spec.Op) spec.Action {
	a := spec.Action{Op: op}
	switch op {
	case spec.Get, spec.Remove, spec.Trim, spec.Require:
		a.N = g.IntN(3)
	case spec.PutOff, spec.Fail, spec.Panic:
		a.N = g.hour + 1 + g.IntN(2)
	case spec.Add:
		a.N = oneOf(g, 1, 1, -1, 2)
	case spec.Expire:
		a.N = oneOf(g, -1, 0, 1, 1, 2, 3)
	case spec.Measure:
		a.N = oneOf(g, -2, -1, 0, 0, 1)
	case spec.Put:
		a.N = g.IntN(3)
		a.Value = g.IntN(9)
	case spec.RemoveRange:
		a.N = g.IntN(3)
		a.Value = 1 + g.IntN(3)
	case spec.RemoveFirst:
		a.N = 1 + g.IntN(2)
		a.Value = 1 + g.IntN(3)
	case spec.Append:
		a.Value = g.IntN(spec.Poison + 1)
	case spec.Subscribe, spec.Unsubscribe:
		a.To = oneOf(g, g.keys...)
	case spec.Cancel:
		a.Name = oneOf(g, messageNames...)
	case spec.Send, spec.Start:
		if !g.spend() {
			return g.action(key, spec.Add)
		}
		if op == spec.Send {
			a = g.message(key)
		} else {
			a = g.taskOf(key)
		}
		a.User = oneOf(g, "", "", "", "bob")
	default:
	}
	return a
}

func (g *generator) message(from string) spec.Action {
	a := spec.Action{Op: spec.Send, To: oneOf(g, g.keys...)}
	a.Method = oneOf(g, spec.Write, spec.Write, spec.Internal, spec.Slow)
	if g.oneIn(2) {
		a.After = new(oneOf(g, 0, 1, 1, 2))
		a.Name = oneOf(g, "", messageNames[0], messageNames[1])
		if !g.oneIn(4) {
			a.To = from
		}
	}
	if a.To == from && a.Name != "" && g.oneIn(3) {
		a.Method = spec.Write
		a.Every = 1 + g.IntN(2)
		a.After = oneOf(g, nil, nil, a.After)
		g.offspring = min(g.offspring, 1)
		a.Script = g.script(from, tickOps)
		return a
	}
	a.Script = g.step(a.To, a.Method).Script
	// Even reads wait for a slow reminder that delays an expiry, so its calls could close a cycle. Any message to the
	// grain itself may continue such a reminder.
	if a.To == from && !slices.Contains(g.ops, weight[spec.Op]{spec.Expire, 0}) {
		a.Script.Actions = slices.DeleteFunc(a.Script.Actions, func(a spec.Action) bool { return a.Call != nil })
	}
	return a
}

// taskOf returns a new task, or one that resumes an earlier one of the same grain.
func (g *generator) taskOf(key string) spec.Action {
	if len(g.works[key]) > 0 && g.oneIn(2) {
		if w := oneOf(g, g.works[key]...); w.offspring <= g.offspring {
			g.offspring -= w.offspring
			return w.start
		}
	}
	before := g.offspring
	a := g.task()
	if g.oneIn(2) {
		a.Script.Resumable = true
		g.works[key] = append(g.works[key], work{a, before - max(0, g.offspring)})
	} else {
		a.Script.Locked = a.Script.ID%3 != 0
	}
	return a
}

func (g *generator) task() spec.Action {
	a := spec.Action{Op: spec.Start, Name: oneOf(g, "", messageNames[0], messageNames[1]), Attempts: g.IntN(3), Script: g.newScript()}
	if g.oneIn(3) {
		a.After = new(g.IntN(3))
	}
	a.Script.Actions = g.innerCalls(g.keys)
	switch g.IntN(6) {
	case 0, 1, 2:
		a.Script.Actions = append(a.Script.Actions, g.action("", spec.Fail))
	case 3:
		a.Script.Actions = append(a.Script.Actions, g.action("", oneOf(g, spec.Refuse, spec.PutOff, spec.Panic)))
	}
	return a
}

// innerCalls returns the calls of a slow handler or a task, which may write to the given grains.
func (g *generator) innerCalls(writable []string) (actions []spec.Action) {
	for range g.IntN(3) {
		if !g.spend() {
			break
		}
		a := spec.Action{Op: spec.Invoke, Call: new(spec.Call)}
		switch choice := g.IntN(8); {
		case choice == 0 || len(writable) == 0:
			a.Call.Steps = []spec.Step{g.step(oneOf(g, g.keys...), spec.Read)}
		case choice <= 3:
			a.Call = g.transaction(writable, choice == 1)
		case choice == 4:
			to := oneOf(g, writable...)
			a.Op = spec.Afresh
			a.Call.Steps = []spec.Step{{To: to, Method: spec.Write, Script: g.script(to, afreshOps)}}
		default:
			a.Call.Steps = []spec.Step{g.step(oneOf(g, writable...), oneOf(g, spec.Write, spec.Internal))}
		}
		actions = append(actions, a)
	}
	return actions
}
