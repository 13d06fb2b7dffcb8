package grains_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
)

// A twin is the model of a Library grain. It uses a map and a slice in place of the collections.
type twin struct { //nolint:recvcheck // Only twin.play modifies its receiver. The other methods are called on map elements.
	turns   int
	shelves map[shelfMark][]int
	loans   []string
	last    uint64
}

func (w twin) clone() twin {
	return twin{w.turns, maps.Clone(w.shelves), slices.Clone(w.loans), w.last}
}

func compareMarks(a, b shelfMark) int {
	return cmp.Or(cmp.Compare(a.Floor, b.Floor), cmp.Compare(a.Room, b.Room), cmp.Compare(a.Place, b.Place))
}

func randomMark(r *rand.Rand) shelfMark {
	rooms := []string{"", "\x00", "a", "a\x00", "a\x00\x01", "a\x01", "ab", "é"}
	return shelfMark{int8(r.IntN(4)*85 - 128), rooms[r.IntN(len(rooms))], uint16(r.IntN(16) * 4369)}
}

// listShelves describes up to n entries.
func listShelves(all iter.Seq2[shelfMark, []int], n int) (out []string) {
	for key, value := range all {
		if out = append(out, fmt.Sprintf("%d%q%d=%v", key.Floor, key.Room, key.Place, value)); len(out) == n {
			break
		}
	}
	return out
}

func listLoans(all iter.Seq[grains.Entry[string]], n int) (out []string) {
	for e := range all {
		if out = append(out, fmt.Sprint(e.Seq, "=", e.Value)); len(out) == n {
			break
		}
	}
	return out
}

func (w twin) shelvesIf(backward bool, keep func(shelfMark) bool) iter.Seq2[shelfMark, []int] {
	keys := slices.SortedFunc(maps.Keys(w.shelves), compareMarks)
	if backward {
		slices.Reverse(keys)
	}
	return func(yield func(shelfMark, []int) bool) {
		for _, key := range keys {
			if keep(key) && !yield(key, w.shelves[key]) {
				return
			}
		}
	}
}

func (w twin) loansIf(backward bool, keep func(seq uint64) bool) iter.Seq[grains.Entry[string]] {
	var all []grains.Entry[string]
	for i, value := range w.loans {
		if seq := w.last - uint64(len(w.loans)-1-i); keep(seq) {
			all = append(all, grains.Entry[string]{Seq: seq, Value: value})
		}
	}
	if backward {
		slices.Reverse(all)
	}
	return slices.Values(all)
}

// compare makes one random read of the grain and its twin, and describes any difference.
func (w twin) compare(s *library, t grains.Reader, r *rand.Rand) string {
	var got, want any
	key, seq, n := randomMark(r), r.Uint64N(w.last+3), []int{1, 5, 1000}[r.IntN(3)]
	op := r.IntN(9)
	switch op {
	case 0:
		got, want = fmt.Sprint(s.Turns, shelves.Len(t), loans.Len(t), loans.Last(t)), fmt.Sprint(w.turns, len(w.shelves), len(w.loans), w.last)
	case 1:
		value, ok := w.shelves[key]
		got, want = fmt.Sprint(shelves.Get(t, key)), fmt.Sprint(value, ok)
	case 2:
		got, want = listShelves(shelves.All(t), n), listShelves(w.shelvesIf(false, func(shelfMark) bool { return true }), n)
	case 3:
		got, want = listShelves(shelves.Backward(t), n), listShelves(w.shelvesIf(true, func(shelfMark) bool { return true }), n)
	case 4:
		got, want = listShelves(shelves.From(t, key), n), listShelves(w.shelvesIf(false, func(k shelfMark) bool { return compareMarks(k, key) >= 0 }), n)
	case 5:
		got, want = listShelves(shelves.Before(t, key), n), listShelves(w.shelvesIf(true, func(k shelfMark) bool { return compareMarks(k, key) < 0 }), n)
	case 6:
		got, want = listLoans(loans.After(t, seq), n), listLoans(w.loansIf(false, func(at uint64) bool { return at > seq }), n)
	case 7:
		got, want = listLoans(loans.Before(t, seq), n), listLoans(w.loansIf(true, func(at uint64) bool { return at < seq }), n)
	case 8:
		got, want = listLoans(loans.Backward(t), n), listLoans(w.loansIf(true, func(uint64) bool { return true }), n)
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		return fmt.Sprintf("read %d at %v or %d: got %v, want %v\n", op, key, seq, got, want)
	}
	return ""
}

// play makes random changes to the grain and its twin, and describes any difference.
func (w *twin) play(s *library, t grains.AnyTurn, r *rand.Rand) (wrong string) {
	if r.IntN(2) == 0 {
		s.Turns++
		w.turns++
	}
	for range 1 + r.IntN(4) {
		switch op, times := r.IntN(50), []int{1, 1, 3, 90}[r.IntN(4)]; {
		case op < 15:
			for range times {
				key, value := randomMark(r), r.IntN(1000)
				shelves.Put(t, key, []int{value})
				w.shelves[key] = []int{value}
			}
		case op < 22:
			for range times {
				key := randomMark(r)
				shelves.Delete(t, key)
				delete(w.shelves, key)
			}
		case op < 32:
			for range times {
				value := fmt.Sprint(r.IntN(1000))
				w.loans, w.last = append(w.loans, value), w.last+1
				if loans.Append(t, value) != w.last {
					wrong += fmt.Sprintf("Append did not return %d\n", w.last)
				}
			}
		case op < 36:
			keep := max(0, len(w.loans)+1-times)
			loans.Trim(t, keep)
			w.loans = w.loans[max(0, len(w.loans)-keep):]
		case op == 36:
			shelves.Clear(t)
			clear(w.shelves)
		default:
			wrong += w.compare(s, t, r)
		}
	}
	if r.IntN(40) == 0 {
		t.Delete()
		*w = twin{shelves: map[shelfMark][]int{}, last: w.last}
	}
	return wrong
}

// modelRun is one run of the property test.
type modelRun struct {
	*keeper

	random *rand.Rand
	twins  map[string]twin
}

// turn runs a random write, by a call or by a message, on a store that may fail. It returns
// the grain's new twin.
func (m *modelRun) turn(key string, step int) twin {
	seed, before, ending := m.random.Uint64(), m.twins[key], m.random.IntN(12)
	var after twin
	task := m.task(func(s *library, t grains.AnyTurn) (string, error) {
		w := before.clone()
		wrong := w.play(s, t, rand.New(rand.NewPCG(seed, 0)))
		if ctx, slow := t.(context.Context); slow && ctx.Err() != nil { // a commit of the sweep has failed, so this run does not count
			return "", ctx.Err()
		}
		if wrong != "" {
			m.t.Errorf("step %d on %s: %s", step, key, wrong)
		}
		switch ending {
		case 0:
			return "", errClosedToday
		case 1:
			return "", errBroken
		case 2:
			panic("a defect")
		}
		after = w
		return "done", nil
	})
	method := []grains.WriteMethod[int, string]{doWrite, doWrite, doSlow}[m.random.IntN(3)]
	if fault := m.random.IntN(12); fault < 3 {
		m.store.OnBatch(func(storage.Batch) (storage.Status, bool) {
			m.store.OnCommit(nil)
			return []storage.Status{storage.Refused, storage.Unclear, storage.Unclear}[fault], fault == 2
		})
	}
	target := key
	if ending == 3 { // a message from another grain
		handler, sent := method, task
		var options []grains.SendOption
		if step%2 == 0 {
			options = append(options, grains.After(time.Second))
		}
		method, target, task = doWrite, "sender", m.task(func(_ *library, t grains.AnyTurn) (string, error) {
			handler.Send(t, key, sent, options...)
			return "done", nil
		})
	}
	method = method.IdempotencyKey(fmt.Sprint(step))
	reply, err := method.Call(m.t.Context(), m, target, task)
	for tries := 0; tries < 3 && (errors.Is(err, failure.OutcomeUnknown) || errors.Is(err, failure.Overloaded)); tries++ {
		reply, err = method.Call(m.t.Context(), m, target, task)
	}
	if ending == 3 {
		bubble.Pass(5 * time.Second)
	}
	m.store.OnCommit(nil)
	switch {
	case ending == 0 && errors.Is(err, errClosedToday), (ending == 1 || ending == 2) && errors.Is(err, failure.HandlerFailed):
		after = before
	case ending < 3 || err != nil || reply != "done":
		m.t.Fatalf("step %d with ending %d: %q, %v", step, ending, reply, err)
	}
	return after
}

// TestCollectionsAgreeWithMapAndSlice runs random handlers, refusals, evictions, failed commits and
// crashes. In the end, the store must hold nothing but the live entries.
func TestCollectionsAgreeWithMapAndSlice(t *testing.T) {
	t.Parallel()
	steps := tier.Size(80, 300)
	for seed := range seeds.Each(t, tier.Size(6, 60)) {
		bubble.Subtest(t, fmt.Sprint("seed=", seed), func(t *testing.T) {
			cfg := actors.Config{EntryCacheBytes: []int{1, 8 << 10, 0}[seed%3], ResidentLimit: []int{0, 1}[seed%2]}
			m := &modelRun{newKeeper(t, cfg), rand.New(rand.NewPCG(seed, 1)), make(map[string]twin)}
			keys := []string{"a", "b"}
			for _, key := range keys {
				m.twins[key] = twin{shelves: map[shelfMark][]int{}}
			}
			for step := 0; step < steps && !t.Failed(); step++ {
				key := keys[m.random.IntN(len(keys))]
				switch op, seed, w := m.random.IntN(30), m.random.Uint64(), m.twins[key]; {
				case op == 0:
					m.rt.LosePower()
				case op == 1:
					m.restart()
				case op < 12:
					wrong, err := doRead.Call(t.Context(), m, key, m.task(func(s *library, t grains.Reader) string {
						r := rand.New(rand.NewPCG(seed, 0))
						return strings.Join([]string{w.compare(s, t, r), w.compare(s, t, r), w.compare(s, t, r)}, "")
					}))
					if wrong != "" || err != nil {
						t.Errorf("step %d on %s: %s%v", step, key, wrong, err)
					}
				default:
					m.twins[key] = m.turn(key, step)
				}
			}
			a, b := m.twins["a"], m.twins["b"]
			m.wantSwept(len(a.shelves) + len(a.loans) + len(b.shelves) + len(b.loans))
		})
	}
}
