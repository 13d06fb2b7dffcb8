package messaging

import (
	"sync/atomic"
	"time"
)

// runawayReported is how long a runaway is reported after it was last seen. The same duration is the minimum
// time between two warnings about runaways from one shard.
const runawayReported = time.Minute

// Runaway is a grain whose messages keep causing further messages without a delay.
type Runaway struct {
	Kind, Key, Method string
	Reminder          bool // the message was sent with a time
	seen              time.Time
}

// Runaways records the last runaway of a shard. The zero value has none.
type Runaways struct {
	last   atomic.Pointer[Runaway]
	logged time.Time
}

// Note records a runaway, and reports whether to warn of it. Only the shard's turn may call Note.
func (r *Runaways) Note(seen Runaway) (warn bool) {
	seen.seen = time.Now()
	r.last.Store(&seen)
	if !seen.Reminder || seen.seen.Sub(r.logged) < runawayReported {
		return false
	}
	r.logged = seen.seen
	return true
}

// AppendRecent appends the last runaway if it was seen within a minute. Any goroutine may call it.
func (r *Runaways) AppendRecent(to []Runaway) []Runaway {
	if last := r.last.Load(); last != nil && time.Since(last.seen) < runawayReported {
		return append(to, *last)
	}
	return to
}
