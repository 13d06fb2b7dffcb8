package crashes

import (
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// An attempt of a task can run for hours, so kills from outside easily hit it three times. A task that is a
// suspect therefore waits until the shard has had no loss for a trial period, which is twice the time between
// the last two. Kills that go on then keep the task waiting instead of convicting it. A guilty attempt needs less
// than that period to end the process, so an attempt is alone only for as long.

// longestTrial limits the trial period.
const longestTrial = time.Minute

func (l *Ledger) trialPeriod() time.Duration { return l.losses.pace(calmFor, longestTrial) }

// BeginAttempt is like [Ledger.Begin] for a task whose lost attempts have been counted. If the result is Refuse,
// the task must wait until m.NextAtMs. It has then been parked, or its trial has yet to come.
func (l *Ledger) BeginAttempt(grain kind.Address, m *storev1.MessageRecord) Verdict {
	lost := m.GetTask().GetCrashes()
	if l.entries == nil || lost < suspectAt {
		return Proceed
	}
	if l.loading {
		return Wait
	}
	run := messageRun(grain, m, Suspected)
	known := l.entries[run.ID]
	decided := (known != nil && known.state == convicted) || m.GetFailure() == releasedText
	if at := l.trialAt(run.ID, lost); !decided && at > l.shard.Now() {
		m.NextAtMs = at
		return Refuse
	}
	verdict := l.Begin(run)
	if verdict == Refuse {
		m.Failure = ParkedText + run.Method + " is parked"
		m.Failures += record.KeepsFailing // so that all releases list it as stuck; see Unpark
		m.NextAtMs = kind.MaxDue
	}
	if l.current != nil {
		l.current.isAttempt = true
	}
	return verdict
}

// trialAt returns when a suspected task may run. With each further loss, the trials are spread over one more
// period, which separates the guilty task from those that were merely running at the same time.
func (l *Ledger) trialAt(id uint64, lost uint32) int64 {
	period := l.trialPeriod().Milliseconds()
	spread := uint64(period)*uint64(lost-suspectAt) + 1
	return l.losses.LastAt + period + int64((id^uint64(l.losses.LastAt))%spread)
}

// Survived holds the numbers of a shard's attempts that ended with their activation, by ticket. It outlives
// activations, because it proves that those attempts did not crash this process, for example if the shard was
// reloaded after a commit with an unknown outcome. The zero value is empty.
type Survived struct{ latest map[uint64]uint32 }

// Add records an attempt. The entries of tasks that ended on other nodes are never taken, so Add
// discards all entries once there are twice as many entries as the node has slots for tasks.
func (s *Survived) Add(ticket uint64, attempt uint32, slots int) {
	if s.latest == nil || len(s.latest)/2 >= slots {
		s.latest = make(map[uint64]uint32)
	}
	s.latest[ticket] = max(s.latest[ticket], attempt)
}

// Take removes the entry of a task, and reports whether this process survived the given attempt.
func (s *Survived) Take(ticket uint64, attempt uint32) bool {
	latest, found := s.latest[ticket]
	delete(s.latest, ticket)
	return found && latest >= attempt
}

// Lose removes all entries, as a crash of the process would.
func (s *Survived) Lose() { s.latest = nil }
