package workflow

import (
	"cmp"
	"fmt"
	"math"
	"runtime/debug"
	"slices"
)

// branch is the workflow's function, an undo function, or a function that Go has started. One branch of an
// execution runs at a time, and a new branch runs before its parent continues.
type branch struct {
	of        *execution
	parent    *branch // nil unless Go has started the branch
	prefix    string  // of the paths of its operations
	position  []int   // see moment
	moments   int     // counts its calls of Go, Undo and Report
	clock     int     // the End of the latest record that the branch has waited for
	now       int64   // the time of that record
	ahead     bool    // now is from a wait that has ended in the past, so later records can have earlier times
	started   []*operation
	raced     map[*operation]bool // the operations that the branch has passed to First
	held      []*operation        // its waits for signals whose values it may not have read
	calledNow bool                // the branch has called Now since it last waited
	canceled  bool
	ended     bool

	// missing returns the number of results that the branch needs at least before it can continue.
	missing func() int
	// suspended is true once the branch is being unwound. Its code may recover, but can do nothing more.
	suspended bool
	// control passes control to the branch's goroutine and back. It is nil unless the mode is parking.
	control chan none
	parked  bool
	// delayed starts the children that have yet to run if the mode is reversing.
	delayed []func()
}

// body is the code of a branch.
type body func(*Run) (succeeded bool)

// moment orders the calls of Undo and Report in the same way in every evaluation, however the branches were really
// scheduled. Its position lists the counts of branch.moments, from the workflow's function down to the calling branch.
type moment struct {
	clock    int
	position []int
}

func (b *branch) moment() moment {
	b.moments++
	return moment{b.clock, append(slices.Clip(b.position), b.moments)}
}

func (m moment) compare(other moment) int {
	return cmp.Or(cmp.Compare(m.clock, other.clock), slices.Compare(m.position, other.position))
}

// observe advances the branch's time to the end of a record.
func (b *branch) observe(r *record) {
	if r.End <= b.clock {
		return
	}
	b.clock = r.End
	b.calledNow = false
	if !b.ahead || r.Ended > b.now {
		b.now, b.ahead = r.Ended, r.End < r.Start
	}
}

// fork starts a child, and returns the operation that ends with it.
func (b *branch) fork(path string, code body) *operation {
	x := b.of
	if _, ended := x.unreached[path+"/"+endName]; !ended {
		x.checkGoroutine()
	}
	x.claim(path)
	x.count()
	child := &branch{of: x, parent: b, prefix: path + "/", position: b.moment().position, clock: b.clock, now: b.now}
	child.calledNow, child.ahead = b.calledNow, b.ahead
	child.canceled = b.canceled || x.names[child.prefix+cancelName]
	op := &operation{path: path, branch: child}
	b.started = append(b.started, op)
	x.branches++
	x.forked = true
	start := func() {
		child.start(code, func() {
			op.record = x.mark(child.prefix+endName, markEnd)
			x.branches--
		})
	}
	if x.mode == reversing {
		b.delayed = append(b.delayed, start)
	} else {
		start()
	}
	return op
}

// flush starts the delayed children, latest first.
func (b *branch) flush() {
	for last := len(b.delayed) - 1; last >= 0; last = len(b.delayed) - 1 {
		start := b.delayed[last]
		b.delayed = b.delayed[:last]
		start()
	}
}

// start runs the branch until it is suspended or has ended. The branch calls atEnd if it ends.
func (b *branch) start(code body, atEnd func()) {
	if b.of.mode == parking {
		b.control = make(chan none)
		go func() {
			defer close(b.control)
			<-b.control
			b.run(code, atEnd)
		}()
		b.proceed()
		return
	}
	caller := b.of.current
	b.of.current = b
	b.run(code, atEnd)
	b.flush()
	b.of.current = caller
}

// proceed lets the branch's goroutine run until it parks or exits.
func (b *branch) proceed() {
	caller := b.of.current
	b.of.current = b
	b.control <- none{}
	<-b.control
	b.of.current = caller
}

// run calls the code, and then awaits what the code has started; see Future.
func (b *branch) run(code body, atEnd func()) {
	x := b.of
	defer func() {
		reason := recover()
		if !b.ended && !b.suspended && x.problem == "" {
			x.problem, x.stack = fmt.Sprintf("the function panicked: %v%s", reason, callSite()), debug.Stack()
		}
	}()
	w := &Run{branch: b}
	succeeded := callBody(code, w)
	w.enter()
	for _, op := range b.started {
		if !succeeded || !op.isWork() || b.raced[op] {
			x.cancel(op)
		}
	}
	x.released = append(x.released, b.held...)
	b.awaitAll(b.started...)
	atEnd()
	b.ended, b.started = true, nil
}

// awaitAll suspends the branch until all the operations have ended.
func (b *branch) awaitAll(ops ...*operation) {
	b.await(func() int {
		for len(ops) > 0 && ops[0].hasEnded() {
			ops = ops[1:]
		}
		if len(ops) == 0 || (len(ops) == 1 && ops[0].branch == nil) {
			return len(ops)
		}
		pending := make(map[*operation]bool) // the same future may be listed twice
		for _, op := range ops {
			if op.branch == nil && op.End == 0 {
				pending[op] = true
			}
		}
		return cmp.Or(len(pending), math.MaxInt) // a child counts its missing results itself
	})
}

// await suspends the branch until no result is missing.
func (b *branch) await(missing func() int) {
	b.missing = missing
	if b.isReady() {
		return
	}
	if b.control == nil {
		b.unwind()
	}
	b.parked = true
	b.control <- none{}
	<-b.control
	b.parked = false
	if b.suspended {
		b.unwind()
	}
}

func (b *branch) isReady() bool {
	missing := b.missing()
	if missing > 0 {
		b.of.need = min(b.of.need, missing)
	}
	return missing == 0
}

// suspension is the value of the panic that unwinds a branch.
type suspension struct{}

// Error implements error, in case the program recovers the panic and logs it.
func (suspension) Error() string {
	return "workflow: this panic suspends the function of a run, and Quern recovers it; " +
		"if it ends the process, the function has waited in its own goroutine, and must use workflow.Go instead"
}

func (b *branch) unwind() {
	b.suspended = true
	panic(suspension{}) //nolint:forbidigo // branch.run recovers it
}

// resume continues the parked branches under b that are ready, in the order in which a replay would reach them.
func (b *branch) resume() {
	b.started = slices.DeleteFunc(slices.Clone(b.started), (*operation).hasEnded) // awaitAll may hold the old slice
	for _, op := range b.started {
		if op.branch != nil {
			op.branch.resume()
		}
	}
	if b.parked && b.of.problem == "" && b.isReady() {
		b.proceed()
	}
}

// discard unwinds the parked branches under b.
func (b *branch) discard() {
	for _, op := range b.started {
		if op.branch != nil {
			op.branch.discard()
		}
	}
	if b.parked {
		b.suspended = true
		b.proceed()
	}
}
