package grainstest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// runs compares the runs of slow handlers and the attempts of tasks, which include those of steps and jobs. A write
// to another grain stays when its run is lost, so the run whose result counts must make that write too. It does not
// matter whether the world, a crash or an error has caused the repetition.
type runs struct {
	mu sync.Mutex // guards the fields below, and those of each work and run
	// report fails the test. It is nil once the test has ended.
	report func(format string, args ...any)
	works  map[workID]*work
}

// workID is the same for all runs of a call or a task.
type workID struct{ grain, id string }

// work is what the runs with one workID have done.
type work struct {
	// applied has the writes that have or may have taken effect, and that have not been reported.
	applied   map[kind.Write]bool
	concluded bool // a run has returned a reply or a refusal
	// finding is set if a later run has failed, and has omitted a write. A retry can still make up for that.
	finding string
}

// run implements kind.Witness.
type run struct {
	workID

	all  *runs
	name string // of the method or the task
	work *work  // nil until Begin
	made map[kind.Write]bool

	skipped, concluded bool
	omitted            bool // end has found an omitted write
}

// newRun returns the witness for a run of a grain's method or task. The caller must call its method end.
func (all *runs) newRun(name, grain string) *run {
	return &run{grain: grain, all: all, name: name, made: make(map[kind.Write]bool)}
}

// Begin implements kind.Witness.
func (r *run) Begin(id string) {
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	r.id = id
	r.work = r.all.works[r.workID]
	if r.work == nil {
		r.work = &work{applied: make(map[kind.Write]bool)}
		r.all.works[r.workID] = r.work
	}
}

// Wrote implements kind.Witness.
func (r *run) Wrote(w kind.Write, err error) {
	if errors.Is(err, failure.IDReused) { // the earlier run has made another write with this key
		return
	}
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	r.made[w] = true
	if err == nil || failure.OutcomeOf(err) == failure.Unknown {
		r.work.applied[w] = true
	}
}

// Skip implements kind.Witness.
func (r *run) Skip() {
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	r.skipped = true
}

// Conclude implements kind.Witness.
func (r *run) Conclude() {
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	r.concluded = true
}

// end compares a run with the earlier ones, unless its context has interrupted it. The argument last says
// that no run follows if this one has concluded.
func (r *run) end(ctx context.Context, last bool) {
	all := r.all
	all.mu.Lock()
	defer all.mu.Unlock()
	w := r.work
	if w == nil || r.skipped || ctx.Err() != nil || all.report == nil {
		return
	}
	finding := r.omissions()
	r.omitted = finding != ""
	if !r.concluded {
		if w.concluded {
			w.finding = finding
		}
		return
	}
	if finding != "" {
		all.report("%s", finding)
		clear(w.applied)
	}
	w.concluded, w.finding = true, ""
	if last { // a call can get the ID again once its idempotency key has expired
		delete(all.works, r.workID)
	}
}

// omissions describes the writes of earlier runs that r has not made, or returns "".
func (r *run) omissions() string {
	const maxNames = 5
	var names []string
	for w := range r.work.applied {
		if !r.made[w] {
			names = append(names, w.Kind+"/"+w.Key)
		}
	}
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	names = slices.Compact(names)
	if len(names) > maxNames {
		names = append(names[:maxNames], fmt.Sprintf("and %d more", len(names)-maxNames))
	}
	return fmt.Sprintf("grainstest: %s of %s wrote to %s, but omitted that write when it ran again, as it does after a crash. "+
		"The write stays, although the rest of its run is lost. Do not let a read, the time or chance decide whether or where to write: "+
		"write first, and act on the reply or the refusal. If runs may differ in this write, make it through Afresh.",
		r.name, r.grain, strings.Join(names, ", "))
}

// forget is called for a new version of the program, which may have other names for its kinds.
func (all *runs) forget() {
	all.mu.Lock()
	defer all.mu.Unlock()
	clear(all.works)
}

// close reports the omissions that no retry has made up for. A run that ends later is not compared.
func (all *runs) close() {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, w := range all.works {
		if w.finding != "" {
			all.report("%s", w.finding)
		}
	}
	all.report = nil
}
