package workflow_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// This file draws the plans of TestRandomWorkflows.

// A plan is a tree of clauses. Those at the top are events, such as the start of a run or a deployment. Below an
// event are the operations of its run, or its job. The traits of the root apply to the whole program.
type plan struct {
	root  *clause
	lines []*clause // by line
}

// keyOf returns the key of the run with the given label. The queues have the key main.
func (p plan) keyOf(label string) string {
	if p.root.is("tenant") {
		return "main/" + label
	}
	return label
}

// A clause is one line of a plan.
type clause struct {
	line   int
	verb   string
	object string        // such as a signal, or the ID of a job
	time   time.Duration // of an attempt, a timer or a timeout, or the delay before an event
	traits []string
	body   []*clause
}

// is reports whether the clause has one of the traits.
func (c *clause) is(traits ...string) bool {
	return slices.ContainsFunc(traits, func(trait string) bool { return slices.Contains(c.traits, trait) })
}

// mayFail reports whether the clause's own work gives it a reason to fail.
func (c *clause) mayFail() bool { return c.is("refused", "broken", "overrunning") }

func (c *clause) head() string {
	text := strings.TrimSpace(c.verb + " " + c.object)
	if c.time > 0 {
		text += fmt.Sprintf(" (%v)", c.time)
	}
	return strings.Join(append([]string{text}, c.traits...), ", ")
}

func (c *clause) format(indent string) string {
	text := fmt.Sprintf("%4d  %s%s\n", c.line, indent, c.head())
	for _, inner := range c.body {
		text += inner.format(indent + "    ")
	}
	return text
}

// shrink removes the clauses and traits without which the plan still fails.
func (c *clause) shrink(fails func() bool) {
	dropNeedless(&c.body, fails)
	dropNeedless(&c.traits, fails)
	for _, inner := range c.body {
		inner.shrink(fails)
	}
}

func dropNeedless[T any](list *[]T, fails func() bool) {
	for i := range slices.Backward(*list) {
		whole := *list
		*list = slices.Concat(whole[:i], whole[i+1:])
		if !fails() {
			*list = whole
		}
	}
}

var plannedSignals = []string{"Red", "Blue"}

type planner struct {
	*rand.Rand
	plan
}

func drawPlan(seed uint64) plan {
	p := &planner{Rand: rand.New(rand.NewPCG(seed, 0))}
	p.root = p.clause("program")
	p.maybe(p.root, 2, "cached", "slow disk", "narrow queues")
	p.maybe(p.root, 4, "canceled at last", "ordered", "time limit", "reused keys", "rates", "workers", "tenant")
	for range 4 {
		p.root.body = append(p.root.body, p.event("start"))
	}
	// Each plan has only some types of events, so that those meet each other often.
	verbs := []string{"start", "start", "signal", "signal", "signal"}
	for _, verb := range []string{"add", "cancel", "abort", "erase", "retry", "hold", "revive"} {
		verbs = append(verbs, slices.Repeat([]string{verb}, p.IntN(3))...)
	}
	for range 10 + p.IntN(30) {
		p.root.body = append(p.root.body, p.event(p.oneOf(verbs...)))
	}
	// These are few, because starting a node costs as much as several runs.
	for range p.IntN(5) {
		event := p.event(p.oneOf("deploy", "deploy", "deploy", "restart", "idle"))
		p.root.body = slices.Insert(p.root.body, 1+p.IntN(len(p.root.body)/2), event)
	}
	return p.plan
}

func (p *planner) oneOf(words ...string) string { return words[p.IntN(len(words))] }

func (p *planner) duration() time.Duration {
	millis := []int{0, 0, 10, 100, 500, 1000}
	return time.Duration(millis[p.IntN(len(millis))]) * time.Millisecond
}

// maybe gives a clause each trait in one of n cases.
func (p *planner) maybe(c *clause, n int, traits ...string) {
	for _, trait := range traits {
		if p.IntN(n) == 0 {
			c.traits = append(c.traits, trait)
		}
	}
}

func (p *planner) clause(verb string) *clause {
	c := &clause{line: len(p.lines), verb: verb}
	p.lines = append(p.lines, c)
	return c
}

func (p *planner) event(verb string) *clause {
	c := p.clause(verb)
	c.time = p.duration()
	p.maybe(c, 3, "or at an attempt")
	switch verb {
	case "start":
		p.maybe(c, 4, "queued")
		p.function(c, 2)
	case "signal":
		c.object = p.oneOf(plannedSignals...)
		p.maybe(c, 2, "to all")
	case "cancel", "retry":
		p.maybe(c, 3, "to all")
	case "idle":
		c.time += time.Minute
	case "abort":
		p.maybe(c, 3, "and erase")
	case "add":
		c.object = p.oneOf("Jobs/", "Jobs/", "Jobs/x", "Jobs/x", "Runs/y", "Runs/y", "Saga/z") // as KIND/ID
		p.maybe(c, 2, p.oneOf("replace", "follow"))
		for range 1 + p.IntN(2) {
			c.body = append(c.body, p.operation("job", 0, nil))
		}
	case "hold":
		c.object = p.oneOf("pause", "read-only", "queues", "Ledger/Post", "Ledger/Note", "Saga run1", "Saga/Work", "Jobs main", "Jobs/Finish", "Runs main",
			"Saga/workflow_done", "Runs/workflow_done")
	case "deploy":
		c.object = p.oneOf("aliases", "upgrades", "removals", "removals", "rollback", "bad field", "bad field", "bad step", "bad signal", "bad code")
		p.maybe(c, 2, "killed")
	case "restart":
		p.maybe(c, 2, "killed")
	}
	return c
}

// function draws the function of a run.
func (p *planner) function(run *clause, depth int) {
	run.body = p.sequence(depth, plannedSignals)
	switch p.IntN(3) {
	case 0:
		run.body = append(run.body, p.clause("fail"))
	case 1:
		run.traits = append(run.traits, "three rounds")
	}
}

// sequence draws operations that follow each other, and may wait for the given signals.
func (p *planner) sequence(depth int, signals []string) (body []*clause) {
	verbs := []string{"step", "step", "call", "transact", "read", "job", "sleep", "wait", "wait"}
	if depth > 0 {
		verbs = append(verbs, "first", "first", "first", "all", "branch", "child")
	}
	for range 1 + p.IntN(2+depth) {
		c := p.operation(p.oneOf(verbs...), depth, signals)
		if c.verb != "first" && c.verb != "all" {
			p.maybe(c, 3, "optional") // the function ignores the result, and a deployment may remove the operation
		}
		body = append(body, c)
		if c.is("keeps losers") {
			signals = nil // a loser may still wait for one
		}
	}
	return body
}

func (p *planner) operation(verb string, depth int, signals []string) *clause {
	if verb == "wait" && len(signals) == 0 {
		verb = "sleep"
	}
	c := p.clause(verb)
	switch verb {
	case "step", "job":
		c.time = p.duration()
		// A deaf attempt ignores its context, a writing one calls a grain, and an overrunning one exceeds its timeout.
		p.maybe(c, 2, "undone", "interruptible", "deaf", "writing", "limited")
		p.maybe(c, 2, p.oneOf("flaky", "flaky", "postponed", "refused", "broken", "overrunning"))
		if verb == "job" {
			p.maybe(c, 5, "deadline")
		}
	case "call", "transact":
		p.maybe(c, 2, "undone", p.oneOf("flaky", "flaky", "refused"))
	case "wait":
		c.object = p.oneOf(signals...)
		fallthrough
	case "sleep":
		c.time = 3 * p.duration()
		p.maybe(c, 3, "deadline")
	case "child":
		p.maybe(c, 3, "undone", "queued", "probed")
		p.function(c, depth-1)
	case "branch":
		c.body = p.sequence(depth-1, signals)
	case "first", "all":
		if verb == "first" {
			p.maybe(c, 3, "keeps losers", "busy") // a busy function begins its waits long after their rivals
		}
		for range 2 + p.IntN(2) {
			var own []string // only one future at a time may wait for a signal
			inner := p.oneOf("step", "job", "sleep", "wait", "wait", "branch", "child")
			if (inner == "wait" || inner == "branch") && len(signals) > 0 {
				own, signals = signals[:1], signals[1:]
			}
			c.body = append(c.body, p.operation(inner, depth, own))
		}
	}
	return c
}
