package workflow

import (
	"encoding/json"
	"iter"
	"time"

	"github.com/quern-io/quern/grains"
)

// This file has all that a queue stores. Times are Unix milliseconds, unless a comment names another unit.

// queueState is the state of a queue. Everything that can grow is in its tables.
type queueState struct {
	Stats // the lengths of three tables

	Paused bool    `json:",omitempty"`
	Limit  *Limit  `json:",omitempty"` // overrides Limits.Total
	Pace   pace    `json:",omitempty"`
	Seq    int64   `json:",omitempty"` // the latest number of a job, a timer or a group's place
	Oldest int64   `json:",omitempty"` // the first key of ages, or 0
	Load   int     `json:",omitempty"` // the sum of jobState.Load
	Wake   int64   `json:",omitempty"` // when the reminder is due, or 0; no timer is earlier
	Rules  Limit   `json:",omitzero"`  // the groupRules of the program that has made the latest change
	Sweep  *string `json:",omitempty"` // the first group that has not been reviewed under Rules
	// Failing is the ID of the latest job that has failed several times, has replaced a failed one, needs a later program or may never end, until that job ends.
	Failing string `json:",omitempty"`

	Begun    pace  `json:",omitempty"` // of the runs that have really begun; see queue_rates.go
	Probed   int64 `json:",omitempty"` // when the latest probe ended; see awaitProbe
	Hindered bool  `json:",omitempty"` // the result of that probe
}

type jobTable = grains.Table[string, jobState]

// queueTables are the tables of a queue. A job is in exactly one of the first three, and has a body.
type queueTables struct {
	waiting, running, dead jobTable
	bodies                 grains.Table[string, jobBody]
	line                   grains.Table[jobPlace, string]   // the IDs of the waiting jobs that are due
	ages                   grains.Table[int64, int]         // counts the jobs in line by jobState.Since
	groups                 grains.Table[string, groupState] // those with a job that is due or running, or a recent start
	rotation               grains.Table[rank, string]       // the groups that may start a job
	overrides              grains.Table[string, Limit]
	timers                 grains.Table[queueTimerKey, queueTimer]
}

func newQueueTables(kind grains.Name) queueTables {
	return queueTables{
		waiting:   grains.NewTable[string, jobState](kind, "waiting"),
		running:   grains.NewTable[string, jobState](kind, "running"),
		dead:      grains.NewTable[string, jobState](kind, "dead"),
		bodies:    grains.NewTable[string, jobBody](kind, "bodies"),
		line:      grains.NewTable[jobPlace, string](kind, "line"),
		ages:      grains.NewTable[int64, int](kind, "ages"),
		groups:    grains.NewTable[string, groupState](kind, "groups"),
		rotation:  grains.NewTable[rank, string](kind, "rotation"),
		overrides: grains.NewTable[string, Limit](kind, "overrides"),
		timers:    grains.NewTable[queueTimerKey, queueTimer](kind, "timers"),
	}
}

func (q *queueTables) all() []grains.Collection {
	return []grains.Collection{q.waiting, q.running, q.dead, q.bodies, q.line, q.ages, q.groups, q.rotation, q.overrides, q.timers}
}

// jobState is the part of a job that changes. It is small, except for the Fault of a dead job.
type jobState struct {
	ID        string        `json:"-"` // the key of the entry
	Key       string        // the Attempt.ID, which differs if a later job has the same ID
	Group     string        `json:",omitempty"`
	Priority  int           `json:",omitempty"`
	Seq       int64         // orders the jobs of a group
	Replies   bool          `json:",omitempty"` // the body has an address
	ForRun    bool          `json:",omitempty"` // a run has added the job with Queue.Go
	Try       int           `json:",omitempty"` // of that run's assignment
	Attempt   int           `json:",omitempty"` // the number of the latest attempt
	Failures  int           `json:",omitempty"` // since the job was added or retried
	Skips     int           `json:",omitempty"` // counts the tasks that Quern has kept from doing the work
	Since     int64         `json:",omitempty"` // the second at which the job became due, while it is in line
	Timer     queueTimerKey `json:",omitzero"`  // ends a delay or a lease, or asks for the run
	Token     string        `json:",omitempty"` // names the running attempt
	Load      int           `json:",omitempty"` // about the size of the attempt's task, if it has one
	Run       grains.Name   `json:",omitempty"` // the kind of the attempt's run, if it has one
	Withdrawn bool          `json:",omitempty"` // the running attempt is the last, and its run has been canceled
	Fault     *Fault        `json:",omitempty"` // the latest one; shortened unless the job is dead
	Returned  bool          `json:",omitempty"` // the job is dead, and its body is a Done that was refused

	// A job that version 0.5.0 has stored may have lost the following fields.

	IfTaken       IfTaken       `json:",omitempty"`
	Interruptible bool          `json:",omitempty"`
	Deadline      int64         `json:",omitempty"`
	Expiry        queueTimerKey `json:",omitzero"`  // the timer of the deadline
	Due           int64         `json:",omitempty"` // Job.At, until the job has its own ID
	Follows       string        `json:",omitempty"` // the ID for which the job waits as a follower
	Followed      bool          `json:",omitempty"` // the job may have a follower
	Resumed       bool          `json:",omitempty"` // an attempt that Attempt does not count may have called the function
	Refused       string        `json:",omitempty"` // the Result.Refused of the latest attempt
	Held          *heldEnding   `json:",omitempty"` // see awaitOrphans
	Pinging       bool          `json:",omitempty"` // the job counts as running, but has yet to begin its run; see pingRun
	Heir          bool          `json:",omitempty"` // the job has replaced a failed one; see inheritFault
	Lingers       bool          `json:",omitempty"` // the job's run has canceled it after it had begun; 0.6.0 may have dropped it
	Ran           bool          `json:",omitempty"` // see record; only with ForRun, and 0.6.0 may have dropped it
	Timeouts      int           `json:",omitempty"` // the attempts that have exceeded the default timeout
}

// heldEnding is the result of a job that has ended at the given time.
type heldEnding struct {
	ending

	At int64
}

// hasBegun reports whether the job may have had an effect.
func (j *jobState) hasBegun() bool { return j.Attempt > 0 || j.Resumed }

// jobBody is the part of a job that only Retry changes. A message of the queue has the same form.
type jobBody struct {
	Request   json.RawMessage
	Requester grains.Requester `json:",omitzero"`
	To        *address         `json:",omitempty"`
	Repeats   []string         `json:",omitempty"` // see grains.TaskTurn.Repeat
	// Resent is set only in an entry that belongs to no job, and is the timer that removes it; see noteResend.
	Resent queueTimerKey `json:",omitzero"`
}

// groupState is the state of a group.
type groupState struct {
	Head    string        `json:",omitempty"` // the ID of the first job in its line, because a search in a long table is slow
	Rank    rank          `json:",omitzero"`  // of that job
	Running int           `json:",omitempty"`
	Pace    pace          `json:",omitempty"`
	Begun   pace          `json:",omitempty"` // see queueState
	Place   rank          `json:",omitzero"`  // set while the group is in the rotation
	Timer   queueTimerKey `json:",omitzero"`  // set while only time has to pass for its next start, or for its removal
	Current string        `json:",omitempty"` // with Limits.Ordered, the ID of the job that has begun and must end first
}

// rank orders the jobs in a line, and the groups in the rotation. Urgency is the complement of a priority, so
// that the highest comes first.
type rank struct{ Urgency, Seq int64 }

func (r rank) before(other rank) bool {
	return r.Urgency < other.Urgency || (r.Urgency == other.Urgency && r.Seq < other.Seq)
}

type jobPlace struct {
	Group string
	Rank  rank
}

func (j *jobState) place() jobPlace { return jobPlace{j.Group, rank{^int64(j.Priority), j.Seq}} }

type queueTimerKey struct{ At, Seq int64 }

// queueTimer says what a timer ends.
type queueTimer struct {
	Of      string
	Name    string        `json:",omitempty"` // of the job or the group
	Delay   time.Duration `json:",omitempty"` // after which a timerRun is due
	Message *jobBody      `json:",omitempty"`
}

// The values of queueTimer.Of.
const (
	timerDelay  = "delay"
	timerLease  = "lease"
	timerGroup  = "group"
	timerRun    = "run"
	timerResend = "resend"
	timerResent = "resent"
	timerExpiry = "expiry"
)

// These values in the index of a kind mark the queues that need an operator.
const (
	listedDead    = -1
	listedFailing = -2
)

// listing returns the values of a queue in the index of its kind, in which nodes find the oldest job.
func (s *queueState) listing() []int64 {
	values := []int64{s.Oldest}
	if s.Dead > 0 {
		values = append(values, listedDead)
	}
	if s.Failing != "" {
		values = append(values, listedFailing)
	}
	return values
}

// jobIn returns the job with the given ID, if the table has it.
func jobIn(t grains.Reader, table jobTable, id string) (*jobState, bool) {
	j, ok := table.Get(t, id)
	j.ID = id
	return &j, ok
}

// find returns the job with the given ID and its table. The table is nil if there is no such job.
func (q *queueTables) find(t grains.Reader, id string) (*jobState, *jobTable) {
	for _, table := range []*jobTable{&q.running, &q.waiting, &q.dead} {
		if j, ok := jobIn(t, *table, id); ok {
			return j, table
		}
	}
	return new(jobState), nil
}

// hasJob reports whether the queue has the job with the given ID and key, even as a dead one.
func (q *queueTables) hasJob(t *grains.View, id, key string) bool {
	j, table := q.find(t, id)
	return table != nil && j.Key == key
}

// firstEntry returns the first of the entries, if there is one.
func firstEntry[K, V any](entries iter.Seq2[K, V]) (key K, value V, ok bool) {
	for key, value := range entries {
		return key, value, true
	}
	return key, value, false
}
