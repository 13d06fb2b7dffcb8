package embedded

// MirrorTimeout limits each step of a mirror's update, and MirrorMemory is a mirror's TailBytes.
const MirrorTimeout, MirrorMemory = mirrorTimeout, mirrorMemory

// Hooks are the bugs that tests can inject.
type Hooks struct {
	SkipSync, ShowBeforeSync, DropBeforeFlush, Lenient, KeepOldTail bool
	// Written is called when a checkpoint is about to flush.
	Written func()
}

// WithHooks returns o with hooks set.
func (o Options) WithHooks(h Hooks) Options {
	o.hooks = hooks{
		skipSync: h.SkipSync, showBeforeSync: h.ShowBeforeSync, dropBeforeFlush: h.DropBeforeFlush,
		lenient: h.Lenient, keepOldTail: h.KeepOldTail, written: h.Written,
	}
	return o
}
