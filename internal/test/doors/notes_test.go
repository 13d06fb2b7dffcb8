package doors

import (
	"cmp"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// text is the state of a note, and the request and the reply of all its methods.
type text = wrapperspb.StringValue

const errEmpty failure.Refusal = "EMPTY"

var (
	readMethods  = []string{"Get", "Query", "Key"}
	writeMethods = []string{"Append", "Set", "Slow", "Take", "Refuse", "Panic"}
)

func read(name string) grains.ReadMethod[*text, *text] {
	return grains.Read[*text, *text]("Note", name)
}

func write(name string) grains.WriteMethod[*text, *text] {
	return grains.Write[*text, *text]("Note", name)
}

func routes() (all []grains.Route) {
	for _, name := range readMethods {
		all = append(all, read(name).Allow(grains.Anyone))
	}
	for _, name := range writeMethods {
		all = append(all, write(name).Allow(grains.Anyone))
	}
	return all
}

// pause lets a test wait for a handler, and the handler for the test.
type pause struct {
	reach           func() // closes reached
	reached, resume chan struct{}
}

// notes returns the kind Note. The map has a *pause for each key.
func notes(pauses *sync.Map) *grains.Kind {
	reach := func(key string) *pause {
		found, _ := pauses.Load(key)
		p := found.(*pause)
		p.reach()
		return p
	}
	set := func(note *text, value string) (*text, error) {
		note.Value = value
		return &text{Value: value}, nil
	}
	return grains.New("Note",
		grains.OnRead(read("Get"), func(note *text, _ *grains.View, _ *text) (*text, error) {
			return &text{Value: note.GetValue()}, nil
		}),
		grains.OnQuery(read("Query"), func(note *text, _ *grains.Query, _ *text) (*text, error) {
			return &text{Value: note.GetValue()}, nil
		}),
		grains.OnRead(read("Key"), func(_ *text, v *grains.View, _ *text) (*text, error) {
			return &text{Value: v.Key()}, nil
		}),
		grains.OnWrite(write("Append"), func(note *text, _ *grains.Turn, in *text) (*text, error) {
			return set(note, note.GetValue()+in.GetValue())
		}),
		grains.OnWrite(write("Set").Repeatable(), func(note *text, _ *grains.Turn, in *text) (*text, error) {
			return set(note, in.GetValue())
		}),
		grains.OnWrite(write("Slow"), func(note *text, t *grains.SlowTurn, in *text) (*text, error) {
			select {
			case <-reach(t.Key()).resume:
				return set(note, note.GetValue()+in.GetValue())
			case <-t.Done():
				return nil, t.Err()
			}
		}),
		grains.OnWrite(write("Take").Waits(), func(note *text, t *grains.Turn, _ *text) (*text, error) {
			if note.GetValue() == "" {
				reach(t.Key())
				return nil, cmp.Or(t.Wait("", time.Hour), error(errEmpty))
			}
			return set(note, "took "+note.GetValue())
		}),
		grains.OnWrite(write("Refuse").Refuses(errEmpty), func(note *text, _ *grains.Turn, _ *text) (*text, error) {
			note.Value = "refused"
			return nil, errEmpty
		}),
		grains.OnWrite(write("Panic"), func(note *text, _ *grains.Turn, _ *text) (*text, error) {
			note.Value = "panicked"
			panic("a bug")
		}),
	)
}
