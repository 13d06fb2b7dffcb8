// Package mill defines the workflows and queues in the recorded data, and a kind whose handlers can crash
// their node. All work leaves notes in a tally, so that a test sees if it was lost or repeated.
package mill

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

// In the program that records the data, a step or a job with one of these requests does not succeed.
const (
	// Hangs waits until its attempt is interrupted.
	Hangs = "hangs"
	// Fails fails in each attempt.
	Fails = "fails"
	// Refuses returns ErrDeclined.
	Refuses = "refuses"
)

// These requests choose the second part of a run of Order. Any other is the request of a step.
const (
	// Parent waits for a child.
	Parent = "parent"
	// Queued waits for a job that hangs.
	Queued = "queued"
	// Panics blocks the run in the program that records the data.
	Panics = "panics"
)

// ErrDeclined is the error of a run of Order whose signal is false.
const ErrDeclined = failure.Refusal("DECLINED")

// CrashCode is the exit code of a node that Crash has ended.
const CrashCode = 2

// Tally is the state of a grain. Its notes are sorted.
type Tally struct{ Notes []string }

type (
	none = struct{}
	// effect is the write of an attempt. It has the attempt's ID, so it is a retry only if the ID is stable.
	effect struct{ Note, ID string }
)

var (
	// Note adds a note, and returns the number of notes.
	Note = grains.Write[string, int]("Tally", "Note")
	// Echo adds a note, and sends the note "echo" to its own grain.
	Echo = grains.Write[string, int]("Tally", "Echo")
	// Submit adds a job to the queue of Jobs that has the tally's key. The result becomes a note.
	Submit = grains.Write[workflow.Job[string], none]("Tally", "Submit")
	// Crash ends the program that records the data. In any other, it adds the note "survived".
	Crash = grains.Write[none, none]("Tally", "Crash")
	// SendCrash sends Crash to its own grain.
	SendCrash = grains.Write[none, none]("Tally", "SendCrash")
	// StartCrash starts a task that is like Crash.
	StartCrash = grains.Write[none, none]("Tally", "StartCrash")
	// Notes returns the notes.
	Notes = grains.Read[none, []string]("Tally", "Notes")

	// Order runs a step, then the part that its request names, and then waits for Approve.
	Order = workflow.New[string, string]("Order")
	// Approve ends a run of Order. If the value is false, the run undoes its first step.
	Approve = workflow.NewSignal[bool]("Order", "Approve")
	// Errand runs one step.
	Errand = workflow.New[string, string]("Errand")
	// Spread begins a timer, a call, a transaction, a step, a job and a child at once.
	Spread = workflow.New[none, string]("Spread")

	// Jobs is served by a function, one job of each group at a time.
	Jobs = workflow.NewQueue[string, string]("Jobs")
	// Errands is served by runs of Errand.
	Errands = workflow.NewQueue[string, string]("Errands")
	// Chores is served by workers.
	Chores = workflow.NewQueue[string, string]("Chores")

	apply     = grains.Write[effect, int]("Tally", "Apply")
	finished  = grains.Write[workflow.Done[string], int]("Tally", "Finished")
	crashTask = grains.NewTask[none, none]("Tally", "CrashLater")
	retries   = workflow.Retries{Timeout: time.Hour, First: 100 * time.Millisecond, Longest: time.Second}
	work      = workflow.NewStep[string, string]("Work").With(retries)
)

// Kinds returns the kinds. The result of each step and job is "old" if recording is true, and otherwise "new".
func Kinds(recording bool) []*grains.Kind {
	p := program{recording}
	step := workflow.OnStep(work, p.attempt)
	limits := workflow.Limits{Group: workflow.Limit{Running: 1}, Retries: retries}
	return []*grains.Kind{
		grains.New("Tally",
			grains.OnWrite(Note, (*Tally).note),
			grains.OnWrite(Echo, (*Tally).echo),
			grains.OnWrite(Submit, (*Tally).submit),
			grains.OnWrite(Crash, p.crash),
			grains.OnWrite(SendCrash, (*Tally).sendCrash),
			grains.OnWrite(StartCrash, (*Tally).startCrash),
			grains.OnWrite(apply, (*Tally).apply),
			grains.OnWrite(finished, (*Tally).finished),
			grains.OnTask(crashTask, p.crashLater, (*Tally).survived),
			grains.OnRead(Notes, (*Tally).notes)),
		Order.Kind(p.order, step, workflow.OnSignal(Approve)),
		Errand.Kind(work.Do, step),
		Spread.Kind(spread, step),
		Jobs.Kind(limits, p.attempt),
		Errands.KindFor(workflow.Limits{Group: limits.Group}, Errand),
		Chores.Kind(limits, nil),
	}
}

func (s *Tally) add(note string) int {
	s.Notes = append(s.Notes, note)
	slices.Sort(s.Notes)
	return len(s.Notes)
}

func (s *Tally) note(_ *grains.Turn, note string) (int, error) { return s.add(note), nil }

func (s *Tally) apply(_ *grains.Turn, e effect) (int, error) { return s.add(e.Note), nil }

func (s *Tally) notes(*grains.View, none) ([]string, error) { return s.Notes, nil }

func (s *Tally) echo(t *grains.Turn, note string) (int, error) {
	Note.Send(t, t.Key(), "echo")
	return s.add(note), nil
}

func (*Tally) submit(t *grains.Turn, job workflow.Job[string]) (none, error) {
	job.Reply = "Finished"
	job.Tag = job.Request
	Jobs.Add.Send(t, t.Key(), job)
	return none{}, nil
}

func (s *Tally) finished(_ *grains.Turn, done workflow.Done[string]) (int, error) {
	return s.add(done.Tag + ": " + done.Reply), nil
}

func (*Tally) sendCrash(t *grains.Turn, _ none) (none, error) {
	Crash.Send(t, t.Key(), none{}, grains.After(time.Second)) // the call returns first
	return none{}, nil
}

func (*Tally) startCrash(t *grains.Turn, _ none) (none, error) {
	crashTask.Start(t, none{})
	return none{}, nil
}

func (s *Tally) survived(_ *grains.Turn, r grains.Result[none, none]) error {
	if r.Err == nil {
		s.add("survived")
	}
	return nil
}

// program has the code that behaves differently while the data is recorded.
type program struct{ recording bool }

func (p program) crash(s *Tally, _ *grains.Turn, _ none) (none, error) {
	if p.recording {
		new(sync.Mutex).Unlock() // a fatal error
	}
	s.add("survived")
	return none{}, nil
}

func (p program) crashLater(*grains.TaskTurn, none) (none, error) {
	if p.recording {
		new(sync.Mutex).Unlock() // a fatal error
	}
	return none{}, nil
}

// attempt adds its request to the tally that has the key of the run or of the queue.
func (p program) attempt(a *workflow.Attempt, request string) (string, error) {
	if p.recording && request == Refuses {
		return "", ErrDeclined
	}
	if _, err := apply.Call(a, a, a.Key(), effect{request, a.ID()}); err != nil {
		return "", err
	}
	switch {
	case !p.recording:
		return "new", nil
	case request == Hangs:
		<-a.Done()
		return "", a.Err()
	case request == Fails:
		return "", errors.New("the attempt has failed")
	default:
		return "old", nil
	}
}

func (p program) order(w *workflow.Run, request string) (string, error) {
	first, err := work.Do(w.Scope(1), "first")
	if err != nil {
		return "", err
	}
	w.Undo("first", func(w *workflow.Run) error {
		_, err := workflow.Call(w, Note, w.Key(), "undone")
		return err
	})
	var second string
	switch {
	case request == Parent:
		second, err = Errand.Do(w, w.Key(), Hangs)
	case request == Queued:
		second, err = Jobs.Do(w, w.Key(), workflow.Job[string]{Request: Hangs})
	case request == Panics && p.recording:
		panic("the workflow has a bug")
	default:
		second, err = work.Do(w, request)
	}
	if err != nil {
		return "", err
	}
	approved, err := Approve.Wait(w, 365*24*time.Hour)
	if err != nil {
		return "", err
	}
	if !approved {
		return "", ErrDeclined
	}
	return first + " " + second, nil
}

func spread(w *workflow.Run, _ none) (string, error) {
	results, err := workflow.All(w,
		workflow.Go(w, "timer", func(w *workflow.Run) (string, error) {
			return "slept", w.Sleep("nap", time.Millisecond)
		}),
		workflow.Go(w, "call", func(w *workflow.Run) (string, error) {
			_, err := workflow.Call(w, Note, w.Key(), "call")
			return "called", err
		}),
		workflow.Go(w, "transaction", func(w *workflow.Run) (string, error) {
			return "committed", workflow.Transact(w, "Commit", w.Key(), func(txn *handles.Txn) { Note.In(txn, w.Key(), "transaction") })
		}),
		work.Go(w, "step"),
		Jobs.Go(w, w.Key(), workflow.Job[string]{Request: "job"}),
		Errand.Go(w, w.Key(), "child"))
	return strings.Join(results, " "), err
}
