package workflow

import (
	"encoding/json"
	"reflect"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Invalid is the refusal of a request that a queue cannot follow. Its message names the cause.
const Invalid = failure.Refusal("INVALID")

// Taken is the refusal of a job whose ID another job has; see [IfTaken].
const Taken = failure.Refusal("ID_TAKEN")

// Queue declares a kind whose grains are queues. Each key is an independent queue. The fields are ordinary
// methods, with the same names over HTTP.
//
// The highest priority goes first. Within a priority, groups take turns, and each group is first in, first out.
type Queue[Q, A any] struct {
	Add       grains.WriteMethod[Job[Q], string] // returns the job's ID
	Take      grains.WriteMethod[Take, []Lease[Q]]
	Extend    grains.WriteMethod[string, time.Time]    // takes a token, and restarts the lease; or Lost
	Finish    grains.WriteMethod[Outcome[A], struct{}] // or Lost
	Retry     grains.WriteMethod[string, struct{}]     // takes the ID of a dead job
	Drop      grains.WriteMethod[string, struct{}]     // takes the ID of a dead or waiting job
	Interrupt grains.WriteMethod[string, struct{}]     // takes the ID of a running job, and fails its attempt
	Stats     grains.ReadMethod[struct{}, Stats]
	Describe  grains.ReadMethod[struct{}, QueueInfo]
	Dead      grains.ReadMethod[string, []DeadJob[Q]] // up to 100 jobs whose IDs follow the given ID
	Pending   grains.ReadMethod[string, []PendingJob] // up to 100 waiting or running jobs, from the given ID on
	Pause     grains.WriteMethod[bool, struct{}]      // while true, no attempt starts
	SetLimit  grains.WriteMethod[Override, struct{}]

	name        grains.Name
	atMostOnce  bool
	requests    grains.Codec[Q]
	addUpgrades []grains.ValueUpgrade[Job[Q]] // for KindFor, which declares Add again
}

// NewQueue declares a queue.
//
// Audience: generated code.
func NewQueue[Q, A any](kind grains.Name) Queue[Q, A] {
	return Queue[Q, A]{
		Add:       declareAdd[Q](kind),
		Take:      grains.Write[Take, []Lease[Q]](kind, "Take").Refuses(Invalid).Waits().DeliversInputs(),
		Extend:    grains.Write[string, time.Time](kind, "Extend").Refuses(Lost),
		Finish:    grains.Write[Outcome[A], none](kind, "Finish").Refuses(Lost, Invalid),
		Retry:     grains.Write[string, none](kind, "Retry").Refuses(NotFound),
		Drop:      grains.Write[string, none](kind, "Drop").Refuses(NotFound),
		Interrupt: grains.Write[string, none](kind, "Interrupt").Refuses(NotFound),
		Stats:     grains.Read[none, Stats](kind, "Stats"),
		Describe:  grains.Read[none, QueueInfo](kind, "Describe"),
		Dead:      grains.Read[string, []DeadJob[Q]](kind, "Dead"),
		Pending:   grains.Read[string, []PendingJob](kind, "Pending"),
		Pause:     grains.Write[bool, none](kind, "Pause"),
		SetLimit:  grains.Write[Override, none](kind, "SetLimit").Refuses(Invalid),
		name:      kind,
	}
}

func declareAdd[Q any](kind grains.Name) grains.WriteMethod[Job[Q], string] {
	add := grains.Write[Job[Q], string](kind, "Add").Refuses(Invalid, TooLarge, Taken)
	if reflect.TypeFor[Q]().Size() == 0 {
		return add
	}
	return add
}

// AtMostOnce returns a copy of q whose kind calls its function only once for each job, as with [grains.Task.AtMostOnce]. Only
// a Retry starts a job again. The queue must have a function.
func (q Queue[Q, A]) AtMostOnce() Queue[Q, A] {
	q.atMostOnce = true
	return q
}

// Go adds a job on behalf of a run. The operation's name is the queue's kind. The job belongs to the run, so j.ID,
// j.IfTaken, j.Reply and j.Tag must be empty. Otherwise the run is blocked.
func (q Queue[Q, A]) Go(w *Run, key string, j Job[Q]) Future[A] {
	return delegate(w, typeJob, q.name, key, j, codecs[Q, A]{requests: q.requests})
}

// Do is Go followed by Wait.
func (q Queue[Q, A]) Do(w *Run, key string, j Job[Q]) (A, error) { return q.Go(w, key, j).Wait(w) }

// Limit bounds the attempts of a queue or a group. Zero fields set no bound. Starts are spread evenly,
// except that the starts of 200 ms may come together. Repeated attempts count too. A job beyond the limit waits,
// and does not fail with the reason failure.Limit.
type Limit struct {
	Running int           `json:",omitempty"`
	Starts  int           `json:",omitempty"`
	Per     time.Duration `json:",omitempty"`
}

// Limits are the rules of each queue of a kind. They hold across all nodes and workers.
type Limits struct {
	Total, Group Limit
	Retries      Retries
	// Ordered makes each group run one job at a time, in the order in which they were added. A job that waits for
	// its next attempt, or is dead, holds up its group. Jobs cannot have a Priority or an At.
	Ordered bool `json:",omitempty"`
}

// Override replaces the limit of a group, or of the whole queue if Group is nil. A nil Limit restores the program's.
type Override struct {
	Group *string
	Limit *Limit
}

// Take asks for up to Max jobs, at most 100; 0 means 1. If none may start, the call waits for up to Wait, at most 30 s.
type Take struct {
	Max  int
	Wait time.Duration `json:",omitempty"`
}

// Lease is one attempt of a job that a worker has taken. ID is like Attempt.ID. Unlike the handles.Lease of a lock,
// it does not renew itself; the worker calls the queue's Extend.
type Lease[Q any] struct {
	Token, ID, Group string
	Attempt          int
	Request          Q
	Until            time.Time
}

// Outcome is the report with which a worker ends its [Lease], and is unrelated to failure.Outcome. A Fault with a
// Refusal ends the job. Any other fails only the attempt.
type Outcome[A any] struct {
	Token string
	Reply A      `json:",omitzero"`
	Fault *Fault `json:",omitempty"`
	// Later gives the job back for that long, between 1 ms and 30 days, without using up an attempt. It needs
	// a Fault that says why, and has no Refusal.
	Later time.Duration `json:",omitempty"`
}

// DeadJob is a job that was refused or has run out of attempts, and has nobody to reply to.
type DeadJob[Q any] struct {
	ID, Group string
	Request   Q
	Fault     *Fault
	// Unreadable says why the request cannot be decoded, in which case Request is the zero value.
	Unreadable string `json:",omitempty" conceal:"always"`
	// Done is set instead of Group and Request if the job's Reply method has refused this Done. Retry sends it again.
	Done json.RawMessage `json:",omitempty" conceal:"always"`
}

// PendingJob is a job that waits or runs.
type PendingJob struct {
	ID, Group string
	Running   bool
	Attempts  int       // including a running one
	At        time.Time `json:",omitzero"`  // set if the job waits for that time, which is its Job.At or that of its next attempt
	Fault     *Fault    `json:",omitempty"` // of the latest attempt that has failed, or of the failed job that it has replaced
}

// Stats counts the jobs of a queue.
type Stats struct{ Waiting, Running, Dead int }

// QueueInfo describes a queue.
type QueueInfo struct {
	Stats

	Exists    bool // an idle queue deletes itself
	Paused    bool
	Oldest    time.Time  `json:",omitzero"` // the second since which a job that is due has been waiting
	Performer string     // function, workflow or workers
	Limits    Limits     // the program's
	Overrides []Override `json:",omitempty"` // the first 100, beginning with that of the whole queue
}
