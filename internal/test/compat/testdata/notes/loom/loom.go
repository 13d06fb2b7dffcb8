// Package loom defines the kinds in the recorded data that have strict runs, protobuf messages in runs, equal values
// in an index, and an index that fails for one grain. It needs the seventh release.
package loom

import (
	"errors"
	"slices"
	"strconv"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

// Version is a version of the program.
type Version string

const (
	// First has only the index ByLength.
	First Version = "first"
	// Faulty upgrades the request of Pay, and adds two indexes. The function of BySecond fails for a single thread.
	Faulty Version = "faulty"
	// Corrected is like Faulty without that failure.
	Corrected Version = "corrected"
)

// Torn is the refusal with which each run of Tear fails.
const Torn = failure.Refusal("TORN")

// Loom is the state of a grain.
type Loom struct {
	Threads []int
	Calls   int // of Pay and Stamp
}

type none = struct{}

var (
	// Thread sets the lengths of the threads.
	Thread = grains.Write[[]int, none]("Loom", "Thread")
	// Tie adds the knots from 0 to the request.
	Tie = grains.Write[int, none]("Loom", "Tie")
	// Untie deletes the knots between 0 and the request.
	Untie = grains.Write[int, none]("Loom", "Untie")
	// Knots lists the knots.
	Knots = grains.Read[none, []int]("Loom", "Knots")
	// Pay returns the number of the call. In the version First, its request is an int.
	Pay = grains.Write[string, int]("Loom", "Pay").UpgradeRequest(grains.UpgradeValue(1, spell))
	// Stamp returns the number of the call.
	Stamp = grains.Write[*anypb.Any, int]("Loom", "Stamp")

	// ByLength has each thread.
	ByLength = grains.NewIndex[Loom, int]("Loom", "byLength")
	// ByFirst has the first thread.
	ByFirst = grains.NewIndex[Loom, int]("Loom", "byFirst")
	// BySecond has the second thread.
	BySecond = grains.NewIndex[Loom, int]("Loom", "bySecond")

	// Weave calls Pay with its key as the idempotency key, passes Pattern to a step, and waits for Cut. It then
	// waits for another signal with a timeout of 0, and returns whether that has expired.
	Weave = workflow.New[*anypb.Any, bool]("Weave")
	// Cut continues a run of Weave.
	Cut = workflow.NewSignal[none]("Weave", "Cut")
	// Mend awaits a run of Tear, which is a job of Tears if the request is true, and otherwise the child with its own key.
	Mend = workflow.New[bool, none]("Mend")
	// Tear fails.
	Tear = workflow.New[none, none]("Tear")
	// Tears is served by runs of Tear.
	Tears = workflow.NewQueue[none, none]("Tears")

	firstPay = grains.Write[int, int]("Loom", "Pay")
	hem      = workflow.NewSignal[none]("Weave", "Hem")
	dye      = workflow.NewStep[*anypb.Any, *anypb.Any]("Dye")
	knots    = grains.NewTable[int, bool]("Loom", "knots")
)

// Pattern returns a packed message whose fields are in descending order.
func Pattern() *anypb.Any {
	return &anypb.Any{TypeUrl: "type.googleapis.com/google.protobuf.Duration", Value: []byte{2 << 3, 5, 1 << 3, 7}}
}

func spell(n int) (string, error) { return strconv.Itoa(n), nil }

// Kinds returns the kinds.
func Kinds(v Version) []*grains.Kind {
	parts := []grains.Part[Loom]{
		grains.OnWrite(Thread, (*Loom).thread),
		grains.OnWrite(Tie, (*Loom).tie),
		grains.OnWrite(Untie, (*Loom).untie),
		grains.OnRead(Knots, (*Loom).list),
		grains.OnWrite(Stamp, count[*anypb.Any]),
		grains.OnIndex(ByLength, func(l *Loom) []int { return l.Threads }),
	}
	if v == First {
		parts = append(parts, grains.OnWrite(firstPay, count[int]))
	} else {
		parts = append(parts, grains.OnWrite(Pay, count[string]), grains.OnIndex(ByFirst, (*Loom).first), grains.OnIndex(BySecond, v.second))
	}
	echo := func(_ *workflow.Attempt, in *anypb.Any) (*anypb.Any, error) { return in, nil }
	return []*grains.Kind{
		grains.New("Loom", parts...).Keeps(knots),
		Weave.Kind(v.weave, workflow.OnSignal(Cut), workflow.OnSignal(hem), workflow.OnStep(dye, echo)),
		Mend.Kind(mend),
		Tear.Kind(func(*workflow.Run, none) (none, error) { return none{}, Torn }),
		Tears.KindFor(workflow.Limits{}, Tear),
	}
}

func (l *Loom) thread(_ *grains.Turn, lengths []int) (none, error) {
	l.Threads = lengths
	return none{}, nil
}

func (*Loom) tie(t *grains.Turn, last int) (none, error) {
	for i := range last + 1 {
		knots.Put(t, i, true)
	}
	return none{}, nil
}

func (*Loom) untie(t *grains.Turn, last int) (none, error) {
	for i := 1; i < last; i++ {
		knots.Delete(t, i)
	}
	return none{}, nil
}

func (*Loom) list(v *grains.View, _ none) (all []int, _ error) {
	for i := range knots.All(v) {
		all = append(all, i)
	}
	return all, nil
}

func count[Q any](l *Loom, _ *grains.Turn, _ Q) (int, error) {
	l.Calls++
	return l.Calls, nil
}

func (l *Loom) first() []int { return l.Threads[:min(1, len(l.Threads))] }

func (v Version) second(l *Loom) []int {
	if len(l.Threads) == 0 || (len(l.Threads) == 1 && v == Corrected) {
		return nil
	}
	return slices.Clip(l.Threads)[1:2]
}

func (v Version) weave(w *workflow.Run, _ *anypb.Any) (expired bool, err error) {
	if v == First {
		_, err = workflow.Call(w, firstPay.IdempotencyKey(w.Key()), w.Key(), 7)
	} else {
		_, err = workflow.Call(w, Pay.IdempotencyKey(w.Key()), w.Key(), "7")
	}
	if err != nil {
		return false, err
	}
	if _, err := dye.Do(w, Pattern()); err != nil {
		return false, err
	}
	if _, err := Cut.Wait(w, workflow.Forever); err != nil {
		return false, err
	}
	_, err = hem.Wait(w, 0)
	return errors.Is(err, workflow.TimedOut), nil
}

func mend(w *workflow.Run, asJob bool) (none, error) {
	if asJob {
		return Tears.Do(w, "main", workflow.Job[none]{})
	}
	return Tear.Do(w, w.Key(), none{})
}
