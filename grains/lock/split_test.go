package lock_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/grains/lock"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fragment"
	"github.com/quern-io/quern/internal/test/rig/tier"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// lockStore holds the records of one lock. It implements fragment.Writer.
type lockStore struct {
	head      []byte
	fragments map[uint64][]byte
	whole     bool // nothing may be split
	written   int  // bytes in the latest commit
}

func (d *lockStore) MaySplit() bool { return !d.whole }
func (d *lockStore) NewID() uint64  { return 1 }

func (d *lockStore) Put(_ uint64, f fragment.Fragment) {
	d.written += 17 + len(f.Value)
	d.fragments[f.Number] = bytes.Clone(f.Value)
	if len(f.Value) == 0 {
		delete(d.fragments, f.Number)
	}
}

// commit stores the lock as the shard would, and returns the bytes written. If a fragment is written, the head must
// change too, because a query compares two copies of the head to notice a commit during its read.
func (s *lockSim) commit() int {
	s.tb.Helper()
	d := &s.store
	d.written = 0
	previous := d.head
	if state := s.lock.(fragment.State); state.Large() {
		state.Split(d)
		d.head = state.AppendHead(nil)
	} else {
		d.head = s.record()
	}
	if d.written > 0 && bytes.Equal(d.head, previous) {
		s.tb.Fatalf("a commit wrote %d bytes of fragments, but left the head as it was", d.written)
	}
	return d.written + len(d.head)
}

// load commits the lock, and returns what a shard would load. That must equal the lock, as must the joined record.
func (s *lockSim) load() kind.State {
	s.tb.Helper()
	s.commit()
	mark, head, marked := fragment.CutMark(s.store.head)
	stored := &fragment.Stored{Mark: mark, Head: head}
	for _, number := range slices.Sorted(maps.Keys(s.store.fragments)) {
		stored.Fragments = append(stored.Fragments, fragment.Fragment{Number: number, Value: s.store.fragments[number]})
	}
	if marked != (len(stored.Fragments) > 0) || (marked && s.store.whole) {
		s.tb.Fatalf("%d fragments; marked: %t; must be whole: %t", len(stored.Fragments), marked, s.store.whole)
	}
	loaded := s.kind.New()
	verify := func(err error) {
		if got, _ := loaded.Append(nil); err != nil || !bytes.Equal(got, s.record()) {
			s.tb.Fatalf("loaded %.300q, %v; want %.300q", got, err, s.record())
		}
	}
	verify(loaded.Decode(stored.Join()))
	if marked {
		verify(loaded.(fragment.State).DecodeSplit(stored))
	}
	return loaded
}

// run runs a turn without the checks of apply, which encode the whole record.
func (s *lockSim) run(command proto.Message) {
	s.tb.Helper()
	s.lock.(kind.Undoer).Begin(s.undo)
	if _, err := s.lock.Apply(s.turn(false), command, replyTo(command)); err != nil && !errors.As(err, new(*kind.Parked)) {
		s.tb.Fatal(err)
	}
}

// crowd returns a lock that n owners have requested, and a function that makes their requests.
func crowd(tb testing.TB, n int, permits uint32, shared bool) (*lockSim, func(i int, d time.Duration) proto.Message) {
	tb.Helper()
	request := func(i int, d time.Duration) proto.Message {
		q := acquireBy(fmt.Sprintf("%026d", i), d, d)
		q.Permits, q.Shared = permits, shared
		return q
	}
	s := newLockSim(tb)
	for i := range n {
		s.run(request(i, time.Hour))
	}
	s.commit()
	return s, request
}

// TestCommitsDoNotGrowWithTheCrowd compares each operation on a crowded lock with the record of 50 owners.
func TestCommitsDoNotGrowWithTheCrowd(t *testing.T) {
	t.Parallel()
	n := tier.Size(2000, 99_999)
	for name, mode := range map[string]struct {
		permits uint32
		shared  bool
	}{"waiters": {1, false}, "shared": {1, true}, "permits": {uint32(n / 2), false}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			small, _ := crowd(t, 50, mode.permits, mode.shared)
			limit := 2 * small.commit()
			s, request := crowd(t, n, mode.permits, mode.shared)
			s.reload()
			for i := range n {
				s.run(request(i, time.Hour))
			}
			s.commit() // each holder has got another claim
			measure := func(what string, command proto.Message) {
				s.run(command)
				if estimate, written := s.lock.(kind.Sizer).Size(), s.commit(); max(estimate, written) > limit {
					t.Errorf("%s: %d bytes, estimated as %d, limit %d", what, written, estimate, limit)
				}
				s.load()
			}
			measure("join", request(n, time.Hour))
			measure("handoff", &quernv1.LockServiceReleaseRequest{Token: 1})
			measure("renewal", &quernv1.LockServiceRenewRequest{Token: 2, Ttl: seconds(time.Minute)})
			measure("leave", &quernv1.LockServiceReleaseRequest{Owner: fmt.Sprintf("%026d", n*3/4)})
			measure("new ttl", request(n*2/3, time.Second))
			s.now += 1000
			measure("timeout", nil)
		})
	}
}

// TestUndoKeepsTheIndex checks that a waiter whom the shard refuses does not cost a new index.
func TestUndoKeepsTheIndex(t *testing.T) {
	allocations := func(n int) float64 {
		s, request := crowd(t, n, 1, false)
		late := request(n, time.Hour)
		return testing.AllocsPerRun(10, func() {
			s.run(late)
			s.lock.(kind.Undoer).Undo()
		})
	}
	if few, many := allocations(50), allocations(2000); many > few {
		t.Errorf("%v allocations with 2,000 waiters, but %v with 50", many, few)
	}
}

// TestHeadAlone decodes a head as the releases without fragments do. They must never miss a holder.
func TestHeadAlone(t *testing.T) {
	t.Parallel()
	for permits, readable := range map[uint32]bool{1: true, 128: true, 129: false, 399: false, 400: false} {
		s, _ := crowd(t, 400, permits, false)
		if err := (lock.Kind{}).New().Decode(s.store.head); (err == nil) != readable {
			t.Errorf("%d holders: %v", permits, err)
		}
		var head storev1.LockState
		if err := proto.Unmarshal(s.store.head, &head); err != nil || (readable && len(head.GetHolders()) != int(permits)) {
			t.Errorf("the head has %d of %d holders: %v", len(head.GetHolders()), permits, err)
		}
	}
}

// TestImportReplacesFragments imports a lock in the commit that frees a split one.
func TestImportReplacesFragments(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 200} {
		from, _ := crowd(t, n, 1, false)
		s, _ := crowd(t, 400, 1, true)
		s.run(&quernv1.LockServiceForceReleaseRequest{Reason: "r"})
		s.run(&kind.Import{KeyRecord: &quernv1.KeyRecord{State: from.record()}})
		s.reload()
		if got := s.get(); got.GetHolds() != 1 || int(got.GetWaiters()) != n-1 {
			t.Errorf("%d holders and %d waiters after an import of %d owners", got.GetHolds(), got.GetWaiters(), n)
		}
	}
}
