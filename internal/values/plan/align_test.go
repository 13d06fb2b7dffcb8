package plan_test

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/internal/values/plan"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const listLength = 1000

// patterns return the flags from which lists with many repeated values are made.
var patterns = map[string]func(i int, random *rand.Rand) bool{
	"equal":       func(int, *rand.Rand) bool { return false },
	"alternating": func(i int, _ *rand.Rand) bool { return i%2 == 0 },
	"sparse":      func(_ int, random *rand.Rand) bool { return random.IntN(10) == 0 },
	"random":      func(_ int, random *rand.Rand) bool { return random.IntN(2) == 0 },
}

// growthOf returns the bound that a check gives for a change of the value.
func growthOf[T any](t *testing.T, of *plan.Plan, value *T, change func()) int {
	t.Helper()
	at := reflect.ValueOf(value).UnsafePointer()
	s := of.Snapshot(reflect.ValueOf(new(T)).UnsafePointer())
	if err := s.Save(at); err != nil {
		t.Fatal(err)
	}
	change()
	growth, err := s.Check(at)
	if err != nil {
		t.Fatal(err)
	}
	return growth
}

// checkFlips changes up to five elements at a time, in a value whose list has one element for each flag.
func checkFlips[T any](t *testing.T, of *plan.Plan, value *T, set func(i int, flag bool)) {
	t.Helper()
	const mostPerElement = 600
	random := rand.New(rand.NewPCG(1, 1))
	for name, pattern := range patterns {
		flags := make([]bool, listLength)
		for i := range flags {
			flags[i] = pattern(i, random)
			set(i, flags[i])
		}
		for range 40 {
			places := random.Perm(listLength)[:1+random.IntN(5)]
			growth := growthOf(t, of, value, func() {
				for _, i := range places {
					flags[i] = !flags[i]
					set(i, flags[i])
				}
			})
			if growth == 0 || growth > mostPerElement*len(places) {
				t.Errorf("%T, %s: changing the elements %v counts as %d bytes", value, name, places, growth)
				break
			}
		}
	}
}

func planOf[T any](*T) *plan.Plan { return plan.Of(reflect.TypeFor[T]()) }

func either[T any](flag bool, yes T) (value T) {
	if flag {
		return yes
	}
	return value
}

func TestChangedElementsCountByThemselves(t *testing.T) {
	t.Parallel()
	type seat struct {
		HeldBy string `json:",omitempty"`
		Sold   bool   `json:",omitempty"`
	}
	seats := make([]seat, listLength)
	checkFlips(t, planOf(&seats), &seats, func(i int, flag bool) { seats[i].Sold = flag })

	var board [listLength]int8
	checkFlips(t, planOf(&board), &board, func(i int, flag bool) { board[i] = either[int8](flag, 1) })

	rows := [][]bool{make([]bool, listLength/2), make([]bool, listLength/2)}
	checkFlips(t, planOf(&rows), &rows, func(i int, flag bool) { rows[i%2][i/2] = flag })

	lists := make([][]int, listLength)
	checkFlips(t, planOf(&lists), &lists, func(i int, flag bool) { lists[i] = either(flag, []int{i}) })

	pointers := make([]*seat, listLength)
	checkFlips(t, planOf(&pointers), &pointers, func(i int, flag bool) { pointers[i] = either(flag, new(seat)) })

	inMap := map[string][]string{"a": make([]string, listLength)}
	checkFlips(t, planOf(&inMap), &inMap, func(i int, flag bool) { inMap["a"][i] = either(flag, "x") })

	bitmap := make([]byte, 10*listLength)
	checkFlips(t, planOf(&bitmap), &bitmap, func(i int, flag bool) { bitmap[i] = either[byte](flag, 1) })

	var omitted struct {
		Hall struct{ Seats []bool } `json:",omitzero"`
	}
	omitted.Hall.Seats = make([]bool, listLength)
	checkFlips(t, planOf(&omitted), &omitted, func(i int, flag bool) { omitted.Hall.Seats[i] = flag })
}

func TestChangedElementsOfMessagesCountByThemselves(t *testing.T) {
	t.Parallel()
	numbers := &quernv1.HoldPrepare{Steps: make([]uint32, listLength)}
	checkFlips(t, planOf(numbers), numbers, func(i int, flag bool) { numbers.Steps[i] = either[uint32](flag, 1) })

	values := &structpb.ListValue{Values: make([]*structpb.Value, listLength)}
	shared := map[bool]*structpb.Value{false: structpb.NewBoolValue(false), true: structpb.NewBoolValue(true)}
	checkFlips(t, planOf(values), values, func(i int, flag bool) { values.Values[i] = shared[flag] })

	bitmap := wrapperspb.Bytes(make([]byte, 10*listLength))
	checkFlips(t, planOf(bitmap), bitmap, func(i int, flag bool) { bitmap.Value[i] = either[byte](flag, 1) })
}

// TestMovedElementsDoNotCount edits lists of repeated and of distinct values.
func TestMovedElementsDoNotCount(t *testing.T) {
	t.Parallel()
	const mostPerElement = 200
	edits := map[string]struct {
		elements int // how many the edit touches
		apply    func([]int) []int
	}{
		"insert":      {20, func(l []int) []int { return slices.Insert(l, 100, make([]int, 20)...) }},
		"remove":      {1, func(l []int) []int { return slices.Delete(l, 100, 300) }},
		"rotate":      {3, func(l []int) []int { return append(l[3:], 0, 1, 0) }},
		"thin out":    {10, func(l []int) []int { return slices.Concat(l[:200], l[201:400], l[402:600], l[601:]) }},
		"change, add": {2, func(l []int) []int { return slices.Concat(l[:10], []int{1 - l[10]}, l[11:], []int{1}) }},
		"change a block": {50, func(l []int) []int {
			for i := 100; i < 150; i++ {
				l[i] = 1 - l[i]
			}
			return l
		}},
	}
	for seed := range uint64(20) {
		for _, values := range []int{2, 1 << 30} {
			for name, edit := range edits {
				random := rand.New(rand.NewPCG(seed, 0))
				list := make([]int, listLength)
				for i := range list {
					list[i] = random.IntN(values)
				}
				growth := growthOf(t, planOf(&list), &list, func() { list = edit.apply(list) })
				if growth == 0 || growth > mostPerElement*edit.elements {
					t.Errorf("seed %d, %d values: the edit %q counts as %d bytes", seed, values, name, growth)
				}
			}
		}
	}
}
