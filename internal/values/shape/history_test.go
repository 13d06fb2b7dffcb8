package shape

import (
	"errors"
	"fmt"
	"testing"
)

// deployments returns n releases of a kind. Each replaces a method, a field and another kind, and keeps all its Drops.
func deployments(n int) (h History) {
	var dropped []string
	for release := range n {
		k := Kind{Name: "Account", Detailed: true, Dropped: dropped}
		state := Type{Root: Struct}
		for i := release; i < release+20; i++ {
			state[Field(Root, fmt.Sprint("F", i))] = "int64"
			for _, place := range []Place{Reply, Request} {
				k.Values = append(k.Values, Value{Place: place, Name: fmt.Sprint("M", i), Versions: map[uint32]Type{1: {Root: "string"}}})
			}
		}
		k.Values = append(k.Values, Value{Place: State, Versions: map[uint32]Type{1: state}})
		other := Kind{Name: fmt.Sprint("Trial", release), Detailed: true}
		h = append(h, other, k)
		dropped = append(dropped, fmt.Sprint("state.F", release), fmt.Sprintf("M%d.request", release), DroppedKind(other.Name))
	}
	return h
}

// checkLast runs the checks of a node that starts with the last release, and of one that then restarts.
func checkLast(tb testing.TB, all History) {
	tb.Helper()
	h, program := all[:len(all)-2], all[len(all)-2:]
	k := program[1]
	stored := func(*Value) bool { return true }
	if err := errors.Join(h.Check(k, stored), h.CheckRevived(k, stored), h.CheckMoved(k, stored), h.CheckRetired(k, stored)); err != nil {
		tb.Fatal(err)
	}
	if len(h.Missing(program)) > 0 || h.EndsWith(k) || !all.EndsWith(k) {
		tb.Fatal("the history does not match the program")
	}
}

// Allocations stand for the work, because they do not depend on the machine.
func TestChecksGrowInProportionToTheHistory(t *testing.T) {
	work := func(h History) float64 { return testing.AllocsPerRun(1, func() { checkLast(t, h) }) }
	young, old := work(deployments(100)), work(deployments(500))
	if old > 7*young {
		t.Errorf("%.0f allocations after 100 deployments, but %.0f after 500", young, old)
	}
}

func BenchmarkCheckAfter500Deployments(b *testing.B) {
	h := deployments(500)
	for b.Loop() {
		checkLast(b, h)
	}
}
