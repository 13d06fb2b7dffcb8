package generated

import (
	"testing"

	"github.com/quern-io/quern/grains"
)

type embedded struct{}

func (*embedded) Promoted(*grains.Turn) {}

type state struct{ embedded }

func (*state) Write(*grains.Turn)             {}
func (*state) Task(func(), *grains.TaskTurn)  {}
func (*state) Read(*grains.View, string) bool { return true }
func (*state) Helper(grains.AnyTurn)          {}
func (*state) String() string                 { return "" }

type copied struct{}

func (copied) Write(*grains.SlowTurn) {}
func (copied) Read(*grains.View)      {}

type listing struct{}

func (*listing) List(*grains.Query) {}

func TestCheck(t *testing.T) {
	if err := Check[state]("Write", "Task", "Read"); err != nil {
		t.Errorf("current code got %v", err)
	}
	for want, err := range map[string]error{
		"the generated code lacks the method Write; run quern generate":                   Check[state]("Task", "Read"),
		"the generated code lacks the method Task; run quern generate":                    Check[state]("Write", "Read"),
		"the generated code lacks the method Read; run quern generate":                    Check[state]("Write", "Task"),
		"the generated code lacks the method List; run quern generate":                    Check[listing](),
		"Write has a value receiver, so its changes would be lost; declare it on *copied": Check[copied]("Write", "Read"),
	} {
		if err == nil || err.Error() != want {
			t.Errorf("got %v; want %s", err, want)
		}
	}
}

func TestCheckReply(t *testing.T) {
	if err := CheckReply[*state]("Get"); err != nil {
		t.Errorf("a struct got %v", err)
	}
	if CheckReply[struct{ error }]("Get") == nil {
		t.Error("an error is accepted as a reply")
	}
}
