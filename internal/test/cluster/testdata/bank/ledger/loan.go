package ledger

import (
	"errors"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

// File is the state of the grain in which the work for a loan leaves its notes.
type File struct{ Notes []string }

// Task is the request of a step, a job or a child.
type Task struct {
	File, Note string
	// Obstacle is the request of the loan. If it equals Note, the task fails until the file has the note "cleared".
	Obstacle string
}

// ErrDeclined is the error of a loan that was not approved, or whose obstacle is "step".
const ErrDeclined = failure.Refusal("DECLINED")

var (
	// Note adds a note to a file.
	Note = grains.Write[string, struct{}]("File", "Note")
	// Notes returns the notes of a file in sorted order.
	Notes = grains.Read[struct{}, []string]("File", "Notes")

	// Loan runs a step, a job and a child, and waits for Approve. It then pays, or undoes its step.
	Loan = workflow.New[string, struct{}]("Loan")
	// Approve decides about a loan.
	Approve = workflow.NewSignal[bool]("Loan", "Approve")
	// Desk runs three loans at a time.
	Desk = workflow.NewQueue[string, struct{}]("Desk")

	retries = workflow.Retries{Longest: 2 * time.Second}
	work    = workflow.NewStep[Task, struct{}]("Work").With(retries)
	clerks  = workflow.NewQueue[Task, struct{}]("Clerks")
	review  = workflow.New[Task, struct{}]("Review")
)

// Loans returns the kinds that handle loans.
func Loans() []*grains.Kind {
	return []*grains.Kind{
		grains.New("File", grains.OnWrite(Note, (*File).note), grains.OnRead(Notes, (*File).notes)),
		Loan.Kind(lend, workflow.OnStep(work, attempt), workflow.OnSignal(Approve)),
		Desk.KindFor(workflow.Limits{Total: workflow.Limit{Running: 3}}, Loan),
		clerks.Kind(workflow.Limits{Retries: retries}, attempt),
		review.Kind(work.Do, workflow.OnStep(work, attempt)),
	}
}

func (f *File) note(_ *grains.Turn, note string) (struct{}, error) {
	f.Notes = append(f.Notes, note)
	slices.Sort(f.Notes)
	return struct{}{}, nil
}

func (f *File) notes(*grains.View, struct{}) ([]string, error) { return f.Notes, nil }

func lend(w *workflow.Run, obstacle string) (out struct{}, err error) {
	task := func(note string) Task { return Task{File: w.Key(), Note: note, Obstacle: obstacle} }
	if _, err := work.Do(w, task("step")); err != nil {
		return out, err
	}
	w.Undo("step", func(w *workflow.Run) error {
		_, err := work.Do(w, task("undone"))
		return err
	})
	job := clerks.Go(w, w.Key()+"-clerks", workflow.Job[Task]{Request: task("job")})
	if _, err := workflow.All(w, job, review.Go(w, w.Key()+"-review", task("child"))); err != nil {
		return out, err
	}
	if approved, err := Approve.Wait(w, workflow.Forever); err != nil || !approved {
		return out, ErrDeclined
	}
	return workflow.Call(w, Note, w.Key(), "paid")
}

func attempt(a *workflow.Attempt, t Task) (out struct{}, err error) {
	if _, err := Note.Call(a, a, t.File, t.Note); err != nil {
		return out, err
	}
	switch notes, err := Notes.Call(a, a, t.File, struct{}{}); {
	case err != nil || t.Obstacle != t.Note || slices.Contains(notes, "cleared"):
		return out, err
	case t.Note == "step":
		return out, ErrDeclined
	default:
		return out, errors.New("the file has not been cleared")
	}
}
