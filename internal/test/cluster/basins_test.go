//go:build long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/admin"
	"github.com/quern-io/quern/internal/test/cluster/testdata/bank/ledger"
)

const (
	// dropsEach is the number of drops that are poured into each basin, and that then stay in flight.
	dropsEach = 100
	// The puddles from this number on are never purged, and so must get every splash.
	purgedPuddles = ledger.BasinCount / 2
	// carriedMessages is the metric that counts the messages that a commit has found in a queue, and stored in a parcel.
	carriedMessages = "quern_shard_messages_carried_total"
)

// TestUpgradeDuringFlood upgrades two of three nodes from the last release, rolls them back, and upgrades all three. It then
// kills the nodes, whose commits now store parcels. Meanwhile, about 10,000 messages are in flight, and some of their
// recipients are purged. Each message must arrive once and in order, unless a purge has dropped it.
func TestUpgradeDuringFlood(t *testing.T) {
	t.Parallel()
	t.Run("spread", func(t *testing.T) { upgradeDuringFlood(t, setting{replicated: true}) })
	t.Run("leader", func(t *testing.T) { upgradeDuringFlood(t, setting{replicated: true, onLeader: true}) })
}

func upgradeDuringFlood(t *testing.T, s setting) {
	t.Helper()
	t.Parallel()
	b := newBank(t, s, releasedBank)
	b.stopPayers()
	f := b.floodBasins()
	f.awaitFlow()
	for _, step := range []struct {
		node    int
		program string
		kill    bool
	}{
		{1, presentBank, false},
		{2, presentBank, true},
		{1, releasedBank, true},
		{2, releasedBank, false},
		{3, presentBank, true},
		{1, presentBank, false},
		{2, presentBank, false},
	} {
		b.programs[step.node] = step.program
		if step.kill {
			b.crash(step.node)
		} else {
			b.stopNode(step.node)
			b.restart(step.node)
		}
		b.votes()
		t.Logf("n%d runs %s; passed=%d purges=%d", step.node, step.program, f.awaitFlow(), f.purges.Load())
	}
	f.awaitParcels()
	b.crash(b.any())
	b.votes()
	f.awaitParcels()
	for node := 1; node <= b.nodes; node++ {
		b.cluster.Node(node).Kill()
	}
	for node := 1; node <= b.nodes; node++ {
		b.start(node)
	}
	for node := 1; node <= b.nodes; node++ {
		b.check(b.cluster.Ready(soon(t), node))
	}
	b.settle()
	t.Logf("all nodes were killed; passed=%d purges=%d", f.awaitFlow(), f.purges.Load())
	f.end()
	b.audit()
}

// A basinFlood keeps drops flowing between the basins of a bank, and purges their puddles.
type basinFlood struct {
	*bank

	stopPurges func() // waits for the purge in flight
	purges     atomic.Int64
	purgeError atomic.Pointer[error] // has ended the purges
}

func (b *bank) floodBasins() *basinFlood {
	b.t.Helper()
	f := &basinFlood{bank: b}
	f.eachBasin(func(ctx context.Context, n int) error {
		_, err := ledger.Pour.IdempotencyKey("pour").Call(ctx, b.client, ledger.BasinKey(n), dropsEach)
		return err
	})
	ctx, chance := b.t.Context(), rand.New(rand.NewPCG(b.chance.Uint64(), 0))
	stop := make(chan struct{})
	var purging sync.WaitGroup
	purging.Go(func() {
		if err := f.purgePuddles(ctx, chance, stop); err != nil {
			f.purgeError.Store(&err)
		}
	})
	f.stopPurges = sync.OnceFunc(func() {
		close(stop)
		purging.Wait()
	})
	b.t.Cleanup(f.stopPurges)
	return f
}

// purgePuddles purges random puddles until stop is closed. No splash from before a purge may arrive again.
func (f *basinFlood) purgePuddles(ctx context.Context, chance *rand.Rand, stop <-chan struct{}) error {
	var erased [purgedPuddles]int // the highest splash that each puddle is known to have had before a purge
	tick := time.NewTicker(payEvery)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return nil
		case <-tick.C:
		}
		n := chance.IntN(purgedPuddles)
		err := untilAnswered(ctx, func(ctx context.Context) error {
			p, err := f.readPuddle(ctx, n)
			if err != nil || p.First == 0 {
				return err
			}
			if p.First <= erased[n] {
				return fmt.Errorf("puddle %d has %+v, although splash %d was purged", n, p, erased[n])
			}
			if err := admin.Of(f.client).Purge(ctx, "Puddle", ledger.PuddleKey(n)); err != nil {
				return err
			}
			erased[n] = p.Last
			f.purges.Add(1)
			return nil
		})
		if err != nil {
			return err
		}
	}
}

// readPuddle returns an error if the puddle has got a splash out of sequence.
func (f *basinFlood) readPuddle(ctx context.Context, n int) (ledger.Puddle, error) {
	p, err := ledger.ReadPuddle.Call(ctx, f.client, ledger.PuddleKey(n), struct{}{})
	if err == nil && p.Wrong != "" {
		err = errors.New(p.Wrong)
	}
	return p, err
}

// eachBasin runs a call for all basins at once, and repeats it while its error may be due to a restart.
func (f *basinFlood) eachBasin(call func(ctx context.Context, n int) error) {
	f.t.Helper()
	var errs [ledger.BasinCount]error
	var calls sync.WaitGroup
	for n := range ledger.BasinCount {
		calls.Go(func() {
			errs[n] = untilAnswered(f.t.Context(), func(ctx context.Context) error { return call(ctx, n) })
		})
	}
	calls.Wait()
	f.check(errors.Join(errs[:]...))
}

// readBasins fails the test immediately if a drop or a splash has arrived out of sequence.
func (f *basinFlood) readBasins() (basins [ledger.BasinCount]ledger.Basin) {
	f.t.Helper()
	f.eachBasin(func(ctx context.Context, n int) (err error) {
		basins[n], err = ledger.ReadBasin.Call(ctx, f.client, ledger.BasinKey(n), struct{}{})
		if err == nil && basins[n].Wrong != "" {
			err = errors.New(basins[n].Wrong)
		}
		return err
	})
	if err := f.purgeError.Load(); err != nil {
		f.t.Fatal(*err)
	}
	return basins
}

// until repeats a check until it returns nil.
func (f *basinFlood) until(check func() error) {
	f.t.Helper()
	for ctx := soon(f.t); ; hold(f.t, 200*time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			f.t.Fatalf("after %v, %v", patience, err)
		}
	}
}

// awaitFlow waits until each pipe has brought a further drop, and a puddle has been purged. It returns how often
// drops have been passed on.
func (f *basinFlood) awaitFlow() (passed int) {
	f.t.Helper()
	before, purges := f.readBasins(), f.purges.Load()
	f.until(func() error {
		passed = 0
		for n, basin := range f.readBasins() {
			passed += basin.Passed
			for pipe, drops := range basin.In {
				if drops == before[n].In[pipe] {
					return fmt.Errorf("pipe %d of basin %d is still at drop %d", pipe, n, drops)
				}
			}
		}
		if f.purges.Load() == purges {
			return errors.New("no puddle has been purged")
		}
		return nil
	})
	return passed
}

// awaitParcels waits until the flood is stored in the form that only an upgraded cluster writes. On a starved machine, a
// handler can seem to block its shard. That node then carries no message over for ten minutes, so the nodes restart in turn.
func (f *basinFlood) awaitParcels() {
	f.t.Helper()
	for turn := range 2 * f.nodes {
		for end := time.Now().Add(patience / 6); time.Now().Before(end); hold(f.t, 200*time.Millisecond) {
			if f.testCluster.total(carriedMessages) > 0 {
				f.awaitFlow()
				return
			}
		}
		node := 1 + turn%f.nodes
		f.t.Logf("no message is carried over, so n%d restarts", node)
		f.stopNode(node)
		f.restart(node)
		f.votes()
	}
	f.t.Fatal("no commit has carried a message over")
}

// end closes the basins, which must then keep all drops. The puddles that were never purged must have all splashes.
func (f *basinFlood) end() {
	f.t.Helper()
	f.stopPurges()
	f.eachBasin(func(ctx context.Context, n int) error {
		_, err := ledger.CloseBasin.Call(ctx, f.client, ledger.BasinKey(n), struct{}{})
		return err
	})
	f.until(func() error {
		kept := 0
		for _, basin := range f.readBasins() {
			kept += basin.Kept
		}
		if want := dropsEach * ledger.BasinCount; kept != want {
			return fmt.Errorf("the basins have kept %d drops, want %d", kept, want)
		}
		return nil
	})
	basins := f.readBasins()
	f.until(func() error {
		var puddles [ledger.BasinCount]ledger.Puddle
		f.eachBasin(func(ctx context.Context, n int) (err error) {
			puddles[n], err = f.readPuddle(ctx, n)
			return err
		})
		for n, p := range puddles {
			wasPurged := n < purgedPuddles
			if wasPurged && p.First == 0 {
				continue
			}
			if p.Last != basins[n].Splashes || (!wasPurged && p.First != 1) {
				return fmt.Errorf("puddle %d has %+v of %d splashes", n, p, basins[n].Splashes)
			}
		}
		return nil
	})
}
