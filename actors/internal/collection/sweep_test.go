package collection

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// fake is a shard with three pages of garbage. The key of a page is its number, and page 0 has no key.
type fake struct {
	*hosttest.Shard

	sweep   Sweep
	broken  error
	deleted []byte // the pages that Delete has got
}

func newFake(t *testing.T) *fake {
	t.Helper()
	f := &fake{Shard: hosttest.New(t)}
	f.sweep.Init(f)
	f.sweep.Resume()
	return f
}

func (f *fake) ReadGarbage(_ context.Context, from []byte) (*Garbage, error) {
	next := byte(1)
	if from != nil {
		next = from[0] + 1
	}
	return &Garbage{Next: []byte{next}, More: next < 3}, f.broken
}

func (f *fake) Delete(found *Garbage) (changed, inUse bool) {
	f.deleted = append(f.deleted, found.Next[0]-1)
	return true, false
}

// batch ends a quantum, and waits for its reads.
func (f *fake) batch() {
	f.sweep.Continue()
	f.Run()
}

func (f *fake) commit() {
	f.sweep.Encoded(false)
	f.sweep.Committed()
	f.batch()
}

func (f *fake) want(t *testing.T, pages ...byte) {
	t.Helper()
	if !slices.Equal(f.deleted, pages) {
		t.Fatalf("deleted the pages %v, want %v", f.deleted, pages)
	}
}

func TestOnePagePerCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		f.sweep.Encoded(false) // this commit is in flight before the page arrives
		f.batch()
		f.sweep.Committed()
		f.batch()
		f.want(t, 0)
		for range 5 {
			f.commit()
		}
		f.want(t, 0, 1, 2)

		f.sweep.Encoded(true)
		f.batch()
		f.want(t, 0, 1, 2)
		f.sweep.Committed()
		f.batch()
		f.want(t, 0, 1, 2, 3)
	})
}

func TestRollbackDropsThePageBeingRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		f.batch()
		f.sweep.Encoded(false)
		f.sweep.Committed()
		f.sweep.Continue()
		f.sweep.Rollback()
		f.batch()
		f.want(t, 0)
		if f.sweep.RetryAt() == 0 {
			t.Fatal("the sweep has not asked to be resumed")
		}
		f.sweep.Resume()
		f.batch()
		f.want(t, 0, 0)
	})
}

func TestFailedReadIsRepeatedAfterAPause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		f.broken = faultstore.ErrInjected
		f.batch()
		f.batch()
		f.want(t)
		if len(f.FailedReads) != 1 || f.sweep.RetryAt() <= f.Now() {
			t.Fatalf("got the failed reads %v, and a retry at %d", f.FailedReads, f.sweep.RetryAt())
		}
		f.broken = nil
		f.sweep.Resume()
		f.batch()
		f.want(t, 0)
	})
}
