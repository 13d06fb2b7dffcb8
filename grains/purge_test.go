package grains_test

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/storage"
)

const address = "12 Hidden Lane"

var (
	moveIn     = grains.Write[string, string]("Stall", "MoveIn")
	complain   = grains.Write[string, int]("Stall", "Complain")
	deliver    = grains.NewTask[string, string]("Stall", "Deliver")
	addresses  = grains.NewTable[string, string]("Stall", "addresses")
	movements  = grains.NewFeed[string]("Stall", "movements")
	slowlyWipe = grains.Write[int, int]("Stall", "Wipe")
)

// A tenancy is a stall that stores addresses, and reads its results in pages of two.
type tenancy struct {
	*stall

	faults *faultstore.Store
	runs   atomic.Int32 // of moveIn
}

func newTenancy(t *testing.T) *tenancy {
	t.Helper()
	s := &tenancy{stall: newStall(t), faults: durableStore()}
	s.restart()
	return s
}

func (s *tenancy) restart() {
	s.stop()
	s.rig = newRigWith(s.t, actors.Config{Store: s.faults, Dedup: actors.DedupLimits{Page: 2}}, s.kind(
		grains.OnWrite(moveIn, func(_ *int, _ *grains.Turn, to string) (string, error) {
			if s.runs.Add(1)%2 == 0 {
				return "", failure.Refusal("TAKEN").Refuse("%s", to)
			}
			return to, nil
		}),
		grains.OnWrite(complain, func(*int, *grains.Turn, string) (int, error) { return 0, errBroken }),
		grains.OnWrite(slowlyWipe, func(_ *int, t *grains.SlowTurn, _ int) (int, error) {
			t.Purge()
			return 0, nil
		}),
		grains.OnTask(deliver,
			func(_ *grains.TaskTurn, to string) (string, error) { return to, nil },
			func(*int, *grains.Turn, grains.Result[string, string]) error { return errBroken }),
	).Keeps(addresses, movements))
}

func (s *tenancy) moveIn(id int) error {
	_, err := moveIn.IdempotencyKey(fmt.Sprint(id)).Call(s.t.Context(), s, "k", address)
	return err
}

func (s *tenancy) storeResults(n int) {
	for id := range n {
		if err := s.moveIn(id); err != nil && !errors.Is(err, failure.Refused) {
			s.t.Fatal(err)
		}
	}
}

// copies returns the number of records that have the address.
func (s *tenancy) copies() (n int) {
	err := s.faults.Inner().Scan(s.t.Context(), 0, nil, nil, func(key, value []byte) bool {
		if bytes.Contains(key, []byte(address)) || bytes.Contains(value, []byte(address)) {
			n++
		}
		return true
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return n
}

// wantErased checks that no record has the address once the sweeps have ended, and that retries do not run.
func (s *tenancy) wantErased(results int) {
	s.t.Helper()
	if err := s.rt.AwaitSweeps(s.t.Context()); err != nil || s.copies() > 0 {
		s.t.Errorf("%d records have the address; %v", s.copies(), err)
	}
	for id := range results {
		if err := s.moveIn(id); !errors.Is(err, failure.Purged) || int(s.runs.Load()) != results {
			s.t.Errorf("retry %d returned %v, after %d runs", id, err, s.runs.Load())
		}
	}
}

// blockResults makes the scans of results fail or wait, depending on the function.
func (s *tenancy) blockResults(block func() error) {
	s.faults.OnScan(func(read faultstore.Scan) error {
		if len(read.From) > 0 && read.From[0] == 'o' {
			if err := block(); err != nil {
				return err
			}
		}
		return read.Do()
	})
}

func purge(t *grains.Turn) { t.Purge() }

func TestPurge(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "removes everything", func(t *testing.T) {
		s := newTenancy(t)
		s.storeResults(6)
		s.do(func(t *grains.Turn) {
			addresses.Put(t, address, address)
			complain.Send(t, "k", address)
			complain.Send(t, "other", address, grains.After(time.Hour))
			complain.Send(t, "k", address, grains.Named("daily"), grains.Every(24*time.Hour))
			deliver.Start(t, address)
		})
		bubble.Pass(time.Second)
		s.pause() // so that the subscriber is not sent the entry
		s.do(func(t *grains.Turn) {
			grains.SubscribeValues(t, movements, complain, "other")
			movements.Append(t, address)
		})
		if n := s.copies(); n != 12 {
			t.Errorf("%d records have the address, want 12", n)
		}
		if _, err := slowlyWipe.Call(t.Context(), s, "k", 0); err != nil {
			t.Fatal(err)
		}
		s.wantErased(6)
		s.resume()
		bubble.Pass(2 * time.Hour)
		s.wantErased(6)
		s.wantShown("Stall", invoke.GrainMessages, "[]")
		for range 2 { // a later result is kept, although the clock has not moved
			if err := s.moveIn(6); err != nil || s.runs.Load() != 7 {
				t.Errorf("a new call returned %v", err)
			}
			s.restart()
		}
	})
	bubble.Subtest(t, "hides the results at once", func(t *testing.T) {
		s, release := newTenancy(t), make(chan struct{})
		s.storeResults(6)
		s.blockResults(func() error {
			<-release
			return nil
		})
		s.do(purge)
		retried := make(chan error, 1)
		go func() { retried <- s.moveIn(4) }()
		synctest.Wait()
		close(release)
		if !errors.Is(<-retried, failure.Purged) {
			t.Error("the retry did not get PURGED")
		}
		s.wantErased(6)
	})
	bubble.Subtest(t, "continues after a restart", func(t *testing.T) {
		s, pages := newTenancy(t), new(atomic.Int32)
		s.storeResults(6)
		bubble.Pass(time.Second)
		s.blockResults(func() error {
			if pages.Add(1) > 1 {
				return errBroken
			}
			return nil
		})
		s.do(purge)
		s.restart()
		bubble.Pass(time.Second)
		if retried := s.moveIn(4); s.copies() == 0 || !errors.Is(retried, failure.StoreUnavailable) {
			t.Errorf("with %d copies left, a retry returned %v", s.copies(), retried)
		}
		s.restart()
		s.faults.OnScan(faultstore.Scan.Do)
		s.wantErased(6)
	})
	bubble.Subtest(t, "is undone with its commit", func(t *testing.T) {
		s := newTenancy(t)
		s.storeResults(1)
		s.faults.OnCommit(faultstore.Refuse)
		s.code = purge
		if _, err := atStall.Call(t.Context(), s, "k", 0); err == nil {
			t.Error("the purge succeeded")
		}
		s.faults.OnBatch(func(storage.Batch) (storage.Status, bool) { return storage.Done, true })
		bubble.Pass(time.Minute)
		if s.moveIn(0) != nil || s.copies() != 1 {
			t.Errorf("the retry returned %v", s.moveIn(0))
		}
	})
	bubble.Subtest(t, "is not open to clients", func(t *testing.T) {
		if _, err := newTenancy(t).raw("Stall", "$purge", "k", "", 0, ""); !errors.Is(err, failure.Denied) {
			t.Errorf("got %v", err)
		}
	})
}

// TestPurgeReleasesARefusingSubscriber purges a publisher at which a refused entry waits.
func TestPurgeReleasesARefusingSubscriber(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newStall(t)
		s.deploy(bookkeeping(failure.Refusal("NO")),
			s.kind(grains.OnRefusal(bookValue, func(*int, *grains.Turn, grains.Refused[int]) error { return errBroken })).Keeps(netSales))
		s.do(func(t *grains.Turn) {
			grains.SubscribeValues(t, netSales, bookValue, "k")
			netSales.Append(t, 1)
			netSales.Append(t, 2)
		})
		bubble.Pass(time.Second)
		held := s.messages("Books", "k")
		s.do(purge)
		bubble.Pass(time.Second)
		if len(held) < 2 || len(s.messages("Books", "k"))+len(s.messages("Stall", "k")) > 0 {
			t.Errorf("the subscriber had %v, and has %v", held, s.messages("Books", "k"))
		}
	})
}
