package programs_test

import (
	"testing"

	"github.com/quern-io/quern/internal/test/spec"
)

// TestCases runs the shrunken programs with which the engine has once disagreed with the model.
func TestCases(t *testing.T) {
	who := spec.Action{Op: spec.Who}
	refusesLater := sendTo("a", spec.Slow,
		invokes(callOf(stepOn("b", spec.Write))), spec.Action{Op: spec.Fail, N: 1}, spec.Action{Op: spec.Refuse})
	refusesLater.calls[0].IdempotencyKey = "k"
	remind := func(hours int, a spec.Action) spec.Action {
		return spec.Action{Op: spec.Send, To: "a", Method: spec.Write, Script: scriptOf(a, spec.Action{Op: spec.Note}), After: &hours}
	}
	expires := func(hours int) spec.Action { return spec.Action{Op: spec.Expire, N: hours} }
	adds := spec.Action{Op: spec.Add, N: 1}
	tells := spec.Action{Op: spec.Send, To: "b", Method: spec.Write, Script: scriptOf(adds)}
	named := func(a spec.Action) spec.Action {
		a.Name = "x"
		return a
	}
	cases := map[string][]*command{
		"the reminders before an expiry run first, and cannot move it": {
			sendTo("a", spec.Write, adds, remind(1, expires(5)), remind(1, tells), remind(3, tells), expires(2)),
			{verb: wait, hours: 3},
		},
		"a reminder delays an expiry during a pause, and across an export": {
			sendTo("a", spec.Write, adds, remind(1, tells), expires(2)),
			{verb: pause},
			{verb: wait, hours: 2},
			{verb: export},
			{verb: resume},
		},
		"a reminder that fails delays an expiry, and its grain's messages": {
			sendTo("a", spec.Write, adds, remind(0, spec.Action{Op: spec.Fail, N: 2}), expires(0)),
			sendTo("b", spec.Write, spec.Action{Op: spec.Send, To: "a", Method: spec.Write, Script: scriptOf(adds)}),
			{verb: send, calls: []*spec.Call{transactionOf("c", stepOn("a", spec.Write, adds))}},
			{verb: wait, hours: 1},
			{verb: crash, key: "a"},
			{verb: wait, hours: 1},
		},
		"an expiry that has passed cancels the later reminders at once": {
			sendTo("a", spec.Write, adds, remind(0, spec.Action{Op: spec.PutOff, N: 2}), remind(1, tells), expires(0)),
			{verb: wait, hours: 1},
			{verb: wait, hours: 1},
		},
		"a late reminder continues in another method, and in its refusal": {
			sendTo("a", spec.Write, adds, remind(1, spec.Action{Op: spec.Refuse}), expires(2),
				remind(1, spec.Action{Op: spec.Send, To: "a", Method: spec.Internal, Script: scriptOf(spec.Action{Op: spec.Require, N: 1}, tells)}),
				remind(1, remind(0, tells))),
			{verb: pause},
			{verb: wait, hours: 3},
			{verb: resume},
		},
		"a late result does not bring a grain back": {
			sendTo("a", spec.Write, adds, spec.Action{Op: spec.Start, After: new(2), Script: scriptOf()}, expires(1)),
			{verb: wait, hours: 1},
			{verb: export},
			{verb: wait, hours: 1},
		},
		"a turn fails if a name or a deletion would lose what it has set": {
			sendTo("a", spec.Write, named(remind(1, adds)), named(starts())),
			sendTo("a", spec.Write, named(starts()), named(starts())),
			sendTo("a", spec.Write, spec.Action{Op: spec.Delete}, spec.Action{Op: spec.Subscribe, To: "b"}),
			sendTo("a", spec.Write, spec.Action{Op: spec.Delete}, adds),
			sendTo("a", spec.Write, spec.Action{Op: spec.Purge}, expires(1)),
		},
		"reminders that become due during a hold run in the order of their times": {{
			verb: hold,
			calls: []*spec.Call{transactionOf("c",
				stepOn("a", spec.Write, remind(1, spec.Action{Op: spec.Append, Value: 5}), remind(0, spec.Action{Op: spec.Look})))},
			gate:   refuseEnds,
			during: []*command{{verb: wait, hours: 1}},
		}},
		"a message is not delayed once the store accepts commits again": {
			{
				verb:  hold,
				calls: []*spec.Call{transactionOf("c", stepOn("a", spec.Read, spec.Action{Op: spec.Panic, N: 2}), stepOn("b", spec.Write))},
				gate:  refuseEnds,
			},
			sendTo("a", spec.Write, spec.Action{Op: spec.Send, To: "b", Method: spec.Write, Script: scriptOf(spec.Action{Op: spec.Note})}),
		},
		"a job's transaction has its grain as the caller": {
			sendTo("a", spec.Write, starts(invokes(transactionOf("b", stepOn("c", spec.Read, who))))),
			sendTo("a", spec.Slow, invokes(transactionOf("b", stepOn("c", spec.Internal, who)))),
		},
		"a delivered message does not count as stored": {
			sendTo("b", spec.Write, spec.Action{Op: spec.Send, To: "c", Method: spec.Write, Script: scriptOf()}),
			{verb: check},
		},
		"an export does not omit a grain that has only a hold": {{
			verb:   hold,
			calls:  []*spec.Call{transactionOf("c", stepOn("b", spec.Write, spec.Action{Op: spec.Put, Value: 5}))},
			gate:   refuseEnds,
			during: []*command{{verb: export}},
		}},
		"a follower learns of an expiry only after a hold has ended": {
			sendTo("b", spec.Write, spec.Action{Op: spec.Expire, N: 3}),
			{
				verb:   hold,
				calls:  []*spec.Call{transactionOf("c", stepOn("b", spec.Write))},
				gate:   refuseEnds,
				during: []*command{{verb: wait, hours: 3}, {verb: ask, query: spec.Query{Source: spec.Changes}}},
			},
		},
		"a slow handler can refuse after the result of its write has been purged": {
			refusesLater,
			{verb: erase, key: "b"},
			{verb: wait, hours: 1},
			refusesLater,
		},
		"a refusal ends a subscription that has been continued": {
			sendTo("a", spec.Write,
				spec.Action{Op: spec.Subscribe, To: "b"}, spec.Action{Op: spec.Append, Value: spec.Poison},
				spec.Action{Op: spec.Unsubscribe, To: "b"}, spec.Action{Op: spec.Subscribe, To: "b"}),
		},
		"a later attempt is not shown its own write": {
			sendTo("a", spec.Write, spec.Action{Op: spec.Start, Script: scriptOf(
				invokes(callOf(stepOn("b", spec.Read, spec.Action{Op: spec.Look}))),
				invokes(callOf(stepOn("b", spec.Write, adds))),
				spec.Action{Op: spec.Fail, N: 1})}),
			{verb: wait, hours: 1},
		},
		"an attempt that panics after a refusal reports the replay": {
			sendTo("a", spec.Write, starts(
				invokes(callOf(stepOn("b", spec.Write, spec.Action{Op: spec.Refuse}))),
				spec.Action{Op: spec.Panic, N: 1})),
		},
	}
	for name, commands := range cases {
		t.Run(name, func(t *testing.T) {
			p := &program{nodes: 1, shards: 4, commands: commands}
			if _, err := run(t, p, silent); err != nil {
				t.Errorf("%v\n\n%v", p, err)
			}
		})
	}
}

// TestAnEntryWaitsForANewerNode ends a hold on an upgraded node, while the subscriber's node is still the old one.
func TestAnEntryWaitsForANewerNode(t *testing.T) {
	publish := stepOn("d", spec.Write, spec.Action{Op: spec.Subscribe, To: "c"}, spec.Action{Op: spec.Append, Value: 1})
	p := &program{nodes: 3, shards: 4, commands: []*command{
		{verb: hold, calls: []*spec.Call{transactionOf("b", publish)}, gate: delayVerdict, during: []*command{{verb: upgrade}}},
		{verb: wait, hours: 1},
	}}
	if _, err := run(t, p, silent); err != nil {
		t.Errorf("%v\n\n%v", p, err)
	}
}

// TestAPurgeOvertakesARefusal purges a grain after it has refused, and before the home has stored that refusal.
func TestAPurgeOvertakesARefusal(t *testing.T) {
	refused := transactionOf("c",
		stepOn("a", spec.Write, spec.Action{Op: spec.Send, To: "a", Method: spec.Write, Script: scriptOf()}),
		stepOn("b", spec.Read, spec.Action{Op: spec.Refuse}))
	refused.IdempotencyKey = "k"
	purge := callOf(stepOn("b", spec.Write, spec.Action{Op: spec.Purge}))
	p := &program{nodes: 1, shards: 2, commands: []*command{
		{verb: export},
		{verb: send, calls: []*spec.Call{purge, refused}},
		{verb: erase, key: "b"},
		{verb: send, calls: []*spec.Call{refused}},
	}}
	if _, err := run(t, p, silent); err != nil {
		t.Errorf("%v\n\n%v", p, err)
	}
}

// TestVerdicts puts off a transaction whose steps have every verdict, with its grains at home, held and borrowed.
func TestVerdicts(t *testing.T) {
	add, putOff := spec.Action{Op: spec.Add, N: 1}, spec.Action{Op: spec.PutOff, N: 1}
	var commands []*command
	for _, home := range keys {
		for _, batched := range []bool{false, true} {
			for _, last := range []spec.Op{spec.PutOff, spec.Fail} {
				refused := transactionOf(home,
					stepOn("a", spec.Write, add), stepOn("a", spec.Write, putOff), stepOn("a", spec.Read),
					stepOn("b", spec.Write, add), stepOn("b", spec.Read, spec.Action{Op: spec.Require, N: 2}),
					stepOn("c", spec.Write, spec.Action{Op: spec.Put, Value: 5}), stepOn("d", spec.Write, spec.Action{Op: last, N: 1}))
				commands = append(commands, &command{verb: send, calls: []*spec.Call{refused}, batched: batched})
			}
		}
	}
	for _, s := range []setup{{nodes: 1, shards: 1}, {nodes: 1, shards: 4, joints: true}, {nodes: 3, shards: 4}} {
		p := &program{setup: s, commands: commands}
		if _, err := run(t, p, silent); err != nil {
			t.Errorf("%v\n\n%v", p, err)
		}
	}
}

// lastScript is the ID of the latest script of a case.
var lastScript int

func scriptOf(actions ...spec.Action) *spec.Script {
	lastScript++
	return &spec.Script{ID: lastScript, Actions: actions}
}

func stepOn(key string, m spec.Method, actions ...spec.Action) spec.Step {
	return spec.Step{To: key, Method: m, Script: scriptOf(actions...)}
}

func callOf(s spec.Step) *spec.Call { return &spec.Call{Steps: []spec.Step{s}} }

func transactionOf(home string, steps ...spec.Step) *spec.Call {
	return &spec.Call{Home: home, Steps: steps}
}

func sendTo(key string, m spec.Method, actions ...spec.Action) *command {
	return &command{verb: send, calls: []*spec.Call{callOf(stepOn(key, m, actions...))}}
}

func invokes(c *spec.Call) spec.Action { return spec.Action{Op: spec.Invoke, Call: c} }

// starts starts a task with one attempt.
func starts(actions ...spec.Action) spec.Action {
	return spec.Action{Op: spec.Start, Attempts: 1, Script: scriptOf(actions...)}
}

// TestAPeriodReachesAHeldEntry declares the period while the feed's only entry is in a hold.
func TestAPeriodReachesAHeldEntry(t *testing.T) {
	p := &program{nodes: 1, shards: 4, periods: [2]int{0, 1}, commands: []*command{
		{
			verb:   hold,
			calls:  []*spec.Call{transactionOf("c", stepOn("b", spec.Write, spec.Action{Op: spec.Append, Value: 5}))},
			gate:   refuseEnds,
			during: []*command{{verb: upgrade}},
		},
		{verb: wait, hours: 1},
	}}
	if _, err := run(t, p, silent); err != nil {
		t.Errorf("%v\n\n%v", p, err)
	}
}

// TestExpiryFollowsAPanic lets a turn without a handler miss an entry, right after a handler of its shard has panicked.
func TestExpiryFollowsAPanic(t *testing.T) {
	p := &program{nodes: 1, shards: 1, cramped: true, periods: [2]int{2, 2}, commands: []*command{
		sendTo("c", spec.Write, spec.Action{Op: spec.Append, Value: 5}),
		{
			verb:   hold,
			calls:  []*spec.Call{callOf(stepOn("d", spec.Write, spec.Action{Op: spec.Panic, N: 4}))},
			gate:   refuseEnds,
			during: []*command{{verb: wait, hours: 3}},
		},
	}}
	if _, err := run(t, p, silent); err != nil {
		t.Errorf("%v\n\n%v", p, err)
	}
}

// TestWatchersSeeALateCommit lets the commits of crashed nodes arrive without notices.
func TestWatchersSeeALateCommit(t *testing.T) {
	p := &program{nodes: 3, shards: 4, watched: true}
	for _, key := range keys {
		c := sendTo(key, spec.Write, spec.Action{Op: spec.Add, N: 1})
		c.mishap = mishap{harm: lateCommit, at: 1}
		p.commands = append(p.commands, c)
	}
	if _, err := run(t, p, silent); err != nil {
		t.Errorf("%v\n\n%v", p, err)
	}
}
