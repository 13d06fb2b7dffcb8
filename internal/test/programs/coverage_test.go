package programs_test

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/quern-io/quern/internal/test/spec"
)

// coverage counts how often each combination has been reached. It counts what has happened, not what was planned.
type coverage map[combination]int

type combination struct {
	table       *table
	row, column string
}

// A table lists combinations.
type table struct {
	title         string
	rows, columns []string
	// impossible may be nil.
	impossible func(row, column string) bool
}

// The paths on which a script reaches a grain.
const (
	byCall        = "call"
	byBatch       = "batch"
	byMessage     = "message"
	byReminder    = "reminder"
	bySlowHandler = "slow"
	fromSlow      = "slow's call"
	fromTask      = "task's call"
	atHome        = "at home"
	whenHeld      = "held"
	whenBorrowed  = "borrowed"
)

const (
	oneShard   = "one shard"
	manyShards = "many shards"
	threeNodes = "three nodes"
)

const ranAhead = "ran ahead"

// The sizes of the cache of entries. Without a cache, fetches are in vain, and a hold follows them.
const (
	noCache   = "no cache"
	someCache = "cache"
)

// The states of holds during a disturbance.
const (
	noHold    = "no hold"
	undecided = "undecided"
	decided   = "decided"
)

var (
	paths      = []string{byCall, byBatch, byMessage, byReminder, bySlowHandler, fromSlow, fromTask, atHome, whenHeld, whenBorrowed}
	placements = []string{oneShard, manyShards, threeNodes}

	actionsByPath = &table{title: "action", rows: actionNames(), columns: paths}
	pathsByPlace  = &table{
		title: "path", rows: paths, columns: placements,
		impossible: func(path, place string) bool { return path == whenBorrowed && place != manyShards },
	}
	disturbed = &table{
		title: "disturbance", rows: texts(disturbances),
		columns: []string{
			oneShard + ", " + noHold, oneShard + ", " + undecided, oneShard + ", " + decided,
			manyShards + ", " + noHold, manyShards + ", " + undecided, manyShards + ", " + decided,
			threeNodes + ", " + noHold, threeNodes + ", " + undecided, threeNodes + ", " + decided,
		},
		impossible: func(v, column string) bool {
			// An export begins only when all calls have ended.
			return (v == string(move) && !strings.HasPrefix(column, threeNodes)) ||
				(v == string(export) && strings.HasSuffix(column, undecided))
		},
	}
	whileHeld  = &table{title: "while held", rows: texts([]verb{send, ask, wait, check}), columns: placements}
	mishaps    = &table{title: "fault of a commit", rows: texts(harms), columns: placements}
	deliveries = &table{title: "message", rows: []string{ranAhead}, columns: []string{manyShards, threeNodes}}
	fetched    = &table{title: "fetch", rows: []string{noCache, someCache}, columns: []string{manyShards, threeNodes}}

	tables = []*table{actionsByPath, pathsByPlace, disturbed, whileHeld, mishaps, deliveries, fetched}
)

func texts[T ~string](list []T) (all []string) {
	for _, element := range list {
		all = append(all, string(element))
	}
	return all
}

func actionNames() (all []string) {
	for _, w := range opWeights {
		all = append(all, string(w.choice))
	}
	return all
}

func (s setup) placement() string {
	switch {
	case s.nodes > 1:
		return threeNodes
	case s.shards > 1:
		return manyShards
	default:
		return oneShard
	}
}

func (s setup) cacheSize() string {
	if s.cramped && !s.smallCache {
		return noCache
	}
	return someCache
}

func (c coverage) add(t *table, row, column string) { c[combination{t, row, column}]++ }

func (c coverage) addDisturbance(v verb, cl *cluster) {
	a := cl.store.activity()
	state := decided
	switch {
	case a.holds == 0 || a.gate == "":
		state = noHold
	case a.gate != refuseEnds:
		state = undecided
	}
	c.add(disturbed, string(v), cl.placement()+", "+state)
}

// addScripts counts the scripts of a program that have been performed.
func (c coverage) addScripts(p *program, in *interpreter) {
	w := scriptWalk{c, p.setup, in}
	anyCommand(p.commands, func(cmd *command) bool {
		for _, call := range cmd.calls {
			if cmd.batched && suitsClient(call) {
				w.call(call, byBatch)
			} else {
				w.call(call, byCall)
			}
		}
		return false
	})
}

// A scriptWalk visits all scripts of a program. It takes the shards of keys from the program's start.
type scriptWalk struct {
	reached coverage
	setup   setup
	in      *interpreter
}

func (w scriptWalk) call(c *spec.Call, path string) {
	for _, s := range c.Steps {
		switch {
		case c.Home == "":
			w.step(s, path)
		case w.setup.holds(c.Home, s.To) && w.setup.joints && w.setup.nodes == 1:
			w.step(s, whenBorrowed)
		case w.setup.holds(c.Home, s.To):
			w.step(s, whenHeld)
		default:
			w.step(s, atHome)
		}
	}
}

func (w scriptWalk) step(s spec.Step, path string) {
	if _, performed := w.in.performed.Load(s.Script.ID); !performed {
		return
	}
	if s.Method == spec.Slow {
		path = bySlowHandler
	}
	w.reached.add(pathsByPlace, path, w.setup.placement())
	for _, a := range s.Script.Actions {
		w.reached.add(actionsByPath, string(a.Op), path)
		switch {
		case a.Call != nil:
			w.call(a.Call, fromSlow)
		case a.Op == spec.Start:
			w.task(a.Script)
		case a.Op == spec.Send && a.To == s.To && (a.After != nil || a.Every != 0):
			w.step(spec.Step{To: a.To, Method: a.Method, Script: a.Script}, byReminder)
		case a.Op == spec.Send:
			w.step(spec.Step{To: a.To, Method: a.Method, Script: a.Script}, byMessage)
		}
	}
}

func (w scriptWalk) task(s *spec.Script) {
	for _, a := range s.Actions {
		if a.Call != nil {
			w.call(a.Call, fromTask)
		}
	}
}

// missing returns the possible combinations that have not been reached.
func (c coverage) missing() (all []string) {
	for _, t := range tables {
		for _, row := range t.rows {
			for _, column := range t.columns {
				if c.cell(t, row, column) == "MISSING" {
					all = append(all, fmt.Sprintf("%s %q with %q", t.title, row, column))
				}
			}
		}
	}
	return all
}

func (c coverage) cell(t *table, row, column string) string {
	switch n := c[combination{t, row, column}]; {
	case t.impossible != nil && t.impossible(row, column):
		return "-"
	case n == 0:
		return "MISSING"
	default:
		return fmt.Sprint(n)
	}
}

func (c coverage) String() string {
	var text strings.Builder
	for _, t := range tables {
		w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
		fmt.Fprintf(w, "\n%s\n", strings.Join(slices.Concat([]string{t.title}, t.columns), "\t"))
		for _, row := range t.rows {
			cells := []string{row}
			for _, column := range t.columns {
				cells = append(cells, c.cell(t, row, column))
			}
			fmt.Fprintln(w, strings.Join(cells, "\t"))
		}
		_ = w.Flush() // a strings.Builder does not fail
	}
	return text.String()
}
