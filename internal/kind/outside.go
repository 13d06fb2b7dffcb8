package kind

import "sync/atomic"

// Outside is how a shard lends its goroutine to code that perhaps never comes back:
// the handler of a program. While it is out, another goroutine may take the shard
// over; then nothing that the handler's goroutine would still do is wanted.
//
// A shard's calls are numbered. Begin and End belong to the goroutine that runs the
// shard, Running, Note and Take to the one that watches. One exchange decides between
// them: that of ended, at the end of each call.
type Outside struct {
	// begun is the last call. Begin writes it without a barrier, which would cost a
	// tenth of a small turn, and the watcher reads it by a look that comes seconds
	// before it acts: all that the shard did before the call is seen by then.
	begun uint64
	// ended is twice the number of the last call that has ended. 1 more says that
	// the one behind it is to tell that it was long.
	ended atomic.Uint64
	// lost is the number of the last call that was given up.
	lost atomic.Uint64
	// Long is told, by the shard's goroutine, that a long call has ended.
	Long func()
}

// Lost is the value of the panic that ends what is left of a lost call's goroutine in
// the shard.
type Lost struct{}

// Last returns the number of the last call.
func (o *Outside) Last() uint64 { return o.begun }

// Begin begins a call and returns its number.
func (o *Outside) Begin() uint64 {
	call := o.begun + 1
	publish(&o.begun, call)
	return call
}

// End ends a call. Where the shard was taken over it panics with [Lost].
func (o *Outside) End(call uint64) {
	if !o.ended.CompareAndSwap((call-1)<<1, call<<1) && !o.endLong(call) {
		panic(Lost{}) //nolint:forbidigo // nobody waits for a result, and the shard is another's
	}
}

func (o *Outside) endLong(call uint64) bool {
	if !o.ended.CompareAndSwap((call-1)<<1|1, call<<1) {
		return false
	}
	o.Long()
	return true
}

// Ended reports, after a panic in a turn that began behind the call last, whether the
// shard is still this goroutine's, and ends the call that the panic has left. A turn may make
// several calls.
func (o *Outside) Ended(last uint64) bool {
	call := atomic.LoadUint64(&o.begun)
	if o.lost.Load() > last { // otherwise the shard had not been taken over when begun was read
		return false
	}
	ours := call == last || // the panic was the shard's own
		o.ended.Load() == call<<1 || o.ended.CompareAndSwap((call-1)<<1, call<<1) || o.endLong(call)
	return ours && o.lost.Load() <= last // lost is written before ended shows the same as after a normal end
}

// Running returns the number of the call that is out, 0 for none.
func (o *Outside) Running() uint64 {
	if call := atomic.LoadUint64(&o.begun); o.ended.Load()>>1 == call-1 {
		return call
	}
	return 0
}

// Note lets End tell that the call was long.
func (o *Outside) Note(call uint64) { o.ended.CompareAndSwap((call-1)<<1, (call-1)<<1|1) }

// Take takes the shard from a call that was noted. It returns false where that has
// ended.
func (o *Outside) Take(call uint64) bool {
	if !o.ended.CompareAndSwap((call-1)<<1|1, call<<1|1) {
		return false
	}
	o.lost.Store(call)
	o.ended.Store(call << 1)
	return true
}
