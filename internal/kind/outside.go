package kind

import "sync/atomic"

// Outside tracks the calls that a shard makes into a program's handlers, which might never return.
// If a call hangs, a watchdog can move the shard to another goroutine. The goroutine that made the
// call must then never touch the shard again.
//
// The calls of a shard are numbered. The goroutine that runs the shard uses the methods Begin and
// End, and the watchdog uses the methods Running, Note and Take. If End and Take race, a single
// compare-and-swap on Outside.ended decides which method wins.
type Outside struct {
	// begun is the number of the latest call. Begin writes this field without a memory barrier,
	// because a barrier would add noticeably to the time of a small turn. Omitting the barrier is
	// safe because the watchdog acts only seconds after it has read the field. By then, everything
	// that the shard wrote before the call is visible.
	begun uint64
	// ended is twice the number of the latest call that has ended. The lowest bit of the field is
	// set if the watchdog has marked the following call as long-running.
	ended atomic.Uint64
	// lost is the number of the latest call that was abandoned.
	lost atomic.Uint64
	// Long is called on the shard's goroutine at the end of a call that the watchdog has marked as
	// long-running.
	Long func()
}

// Lost is the value of the panic that unwinds the goroutine of an abandoned call, so that the
// goroutine runs no more of the shard's code.
type Lost struct{}

// Last returns the number of the latest call.
func (o *Outside) Last() uint64 { return o.begun }

// Begin starts a call and returns its number.
func (o *Outside) Begin() uint64 {
	call := o.begun + 1
	publish(&o.begun, call)
	return call
}

// End ends a call. End panics with [Lost] if another goroutine has taken over the shard.
func (o *Outside) End(call uint64) {
	if !o.ended.CompareAndSwap((call-1)<<1, call<<1) && !o.endLong(call) {
		panic(Lost{}) //nolint:forbidigo // another goroutine owns the shard, and nobody waits for a result
	}
}

func (o *Outside) endLong(call uint64) bool {
	if !o.ended.CompareAndSwap((call-1)<<1|1, call<<1) {
		return false
	}
	o.Long()
	return true
}

// Ended is called after a panic in a turn. Ended ends the interrupted call, if any, and reports
// whether this goroutine still owns the shard. The argument is the value that the method Last
// returned before the turn. The argument is needed because a turn may make several calls.
func (o *Outside) Ended(last uint64) bool {
	call := atomic.LoadUint64(&o.begun)
	if o.lost.Load() > last { // if this condition is false, the shard had not been taken over when o.begun was read
		return false
	}
	ours := call == last || // the shard itself panicked, not a handler
		o.ended.Load() == call<<1 || o.ended.CompareAndSwap((call-1)<<1, call<<1) || o.endLong(call)
	return ours && o.lost.Load() <= last // Check o.lost again. Take sets o.lost before it stores in o.ended the value that a normal End would store.
}

// Running returns the number of the running call, or 0 if there is none.
func (o *Outside) Running() uint64 {
	if call := atomic.LoadUint64(&o.begun); o.ended.Load()>>1 == call-1 {
		return call
	}
	return 0
}

// Note marks a running call as long-running, so that End calls the function in the field Long.
func (o *Outside) Note(call uint64) { o.ended.CompareAndSwap((call-1)<<1, (call-1)<<1|1) }

// Take abandons a call that the method Note has marked, and gives the shard to the goroutine that
// calls Take. Take returns false if the marked call has already ended.
func (o *Outside) Take(call uint64) bool {
	if !o.ended.CompareAndSwap((call-1)<<1|1, call<<1|1) {
		return false
	}
	o.lost.Store(call)
	o.ended.Store(call << 1)
	return true
}
