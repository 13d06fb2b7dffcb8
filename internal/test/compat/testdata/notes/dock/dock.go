// Package dock defines the kind in the recorded data that has a long queue of tasks, a task that holds a lock, and an
// index that is listed often.
package dock

import (
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// Berth is the key of the lock that the task of Moor takes. Fees is the key of the counter to which it adds 1.
const Berth, Fees = "berth", "fees"

// Dock is the state of a grain.
type Dock struct {
	// Crates counts the tasks that Load has started, and Unloaded those that have ended.
	Crates, Unloaded int
	// Token is the fencing token with which the task of Moor has ended.
	Token uint64
}

type none = struct{}

var (
	// Load starts a task for each crate.
	Load = grains.Write[int, none]("Dock", "Load")
	// Moor starts a task that takes a lock, and makes a write under its token.
	Moor = grains.Write[none, none]("Dock", "Moor")
	// Get returns the state.
	Get = grains.Read[none, Dock]("Dock", "Get")
	// ByCrates has each dock.
	ByCrates = grains.NewIndex[Dock, int]("Dock", "byCrates")

	unloading = grains.NewTask[none, none]("Dock", "Unload")
	mooring   = grains.NewTask[none, uint64]("Dock", "Tie")
)

// Kinds returns the kinds. If recording is true, no task ends.
func Kinds(recording bool) []*grains.Kind {
	p := program{recording}
	return []*grains.Kind{grains.New("Dock",
		grains.OnWrite(Load, (*Dock).load),
		grains.OnWrite(Moor, (*Dock).moor),
		grains.OnRead(Get, (*Dock).get),
		grains.OnIndex(ByCrates, func(d *Dock) []int { return []int{d.Crates} }),
		grains.OnTask(unloading, p.unload, (*Dock).unloaded),
		grains.OnTask(mooring, p.tie, (*Dock).tied))}
}

func (d *Dock) load(t *grains.Turn, crates int) (none, error) {
	d.Crates += crates
	for range crates {
		unloading.Start(t, none{}, grains.Timeout(time.Hour))
	}
	return none{}, nil
}

func (*Dock) moor(t *grains.Turn, _ none) (none, error) {
	mooring.Start(t, none{}, grains.Timeout(time.Hour))
	return none{}, nil
}

func (d *Dock) get(*grains.View, none) (Dock, error) { return *d, nil }

func (d *Dock) unloaded(_ *grains.Turn, r grains.Result[none, none]) error {
	d.Unloaded++
	return r.Err
}

func (d *Dock) tied(_ *grains.Turn, r grains.Result[none, uint64]) error {
	d.Token = r.Reply
	return r.Err
}

// program has the handlers that behave differently while the data is recorded.
type program struct{ recording bool }

func (p program) unload(t *grains.TaskTurn, _ none) (none, error) { return none{}, p.linger(t) }

func (p program) tie(t *grains.TaskTurn, _ none) (uint64, error) {
	grant, err := handles.NewLock(t, Berth).Grant(t, handles.LockOptions{TTL: 24 * time.Hour})
	if err != nil {
		return 0, err
	}
	guard := handles.Guard{Lock: Berth, Token: grant.Token}
	if _, err := handles.NewCounter(t, Fees).Guarded(guard).Add(t, 1); err != nil {
		return 0, err
	}
	return grant.Token, p.linger(t)
}

func (p program) linger(t *grains.TaskTurn) error {
	if p.recording {
		<-t.Done()
	}
	return t.Err()
}
