// Package notebook defines the user-defined kinds in the recorded data. One kind uses Go types and
// sends messages, and the other uses protobuf messages.
package notebook

import (
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Notebook is the state of a grain: the notes that it has received, in order.
type Notebook struct{ Notes []string }

// Letter asks a notebook to send a note.
type Letter struct {
	To, Note string
	// Name, if not empty, makes the message a reminder that is due after the duration in the field
	// After.
	Name  string
	After time.Duration
	// New, if true, addresses the note to a method that does not exist in the program that records
	// the data.
	New bool
}

// Closed and Broken are the keys of two special notebooks. In the program that records the data,
// the notebook Closed refuses all notes, and the handler of the notebook Broken fails.
const Closed, Broken = "closed", "broken"

// ErrClosed is the refusal of the notebook Closed.
var ErrClosed = failure.Refusal("CLOSED")

var (
	// Note adds a note and returns the number of notes.
	Note = grains.Write[string, int]("Notebook", "Note")
	// Send sends a note as a message.
	Send = grains.Write[Letter, struct{}]("Notebook", "Send")
	// Add adds to a meter and returns the meter's value.
	Add = grains.Write[*wrapperspb.Int64Value, *wrapperspb.Int64Value]("Meter", "Add")

	newNote = grains.Write[string, int]("Notebook", "NewNote")
)

// Kinds returns the kinds. If the argument is true, the kinds' handlers leave messages pending for
// every possible reason. Otherwise the handlers accept all messages.
func Kinds(recording bool) []*grains.Kind {
	note := func(n *Notebook, t *grains.Turn, text string) (int, error) {
		switch {
		case recording && t.Key() == Closed:
			return 0, ErrClosed.Refuse("the notebook is closed")
		case recording && t.Key() == Broken:
			return 0, errors.New("the notebook is broken")
		}
		n.Notes = append(n.Notes, text)
		return len(n.Notes), nil
	}
	parts := []grains.Part[Notebook]{grains.OnWrite(Note, note), grains.OnWrite(Send, send)}
	if !recording {
		parts = append(parts, grains.OnWrite(newNote, note))
	}
	return []*grains.Kind{grains.New("Notebook", parts...), grains.New("Meter", grains.OnWrite(Add, add))}
}

func send(_ *Notebook, t *grains.Turn, l Letter) (struct{}, error) {
	switch {
	case l.New:
		newNote.Send(t, l.To, l.Note)
	case l.Name != "":
		Note.Send(t, l.To, l.Note, grains.Named(l.Name), grains.After(l.After))
	default:
		Note.Send(t, l.To, l.Note)
	}
	return struct{}{}, nil
}

func add(meter *wrapperspb.Int64Value, _ *grains.Turn, n *wrapperspb.Int64Value) (*wrapperspb.Int64Value, error) {
	meter.Value += n.GetValue()
	return wrapperspb.Int64(meter.GetValue()), nil
}
