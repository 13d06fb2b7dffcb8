package actors

import "github.com/quern-io/quern/actors/internal/record"

// A read-only shard has the block record.ReadOnly. It refuses each write at the last moment before the write
// would take effect, so the commit that stores the block follows every write that the shard will ever
// acknowledge. Retries still get their stored results. Messages and tasks wait as in a pause.
//
// The shard goes on committing what no caller waits for and a restored store would do too: it ends the holds
// of decided transactions, expires states, builds indexes and keeps sessions.

// ReadOnly is the block that makes a shard refuse writes. Once [Runtime.ChangeBlock] has added it, all
// earlier writes are durable too.
var ReadOnly = record.ReadOnly

// updateReadOnly copies the setting into the activation, where turns look for it.
func (sc *screen) updateReadOnly() {
	s := sc.shard
	s.errReadOnly = s.blocks.WriteRefusal()
	if s.readOnly && s.errReadOnly == nil {
		s.timers.Again() // finds the messages that have waited
	}
	s.readOnly = s.errReadOnly != nil
}
