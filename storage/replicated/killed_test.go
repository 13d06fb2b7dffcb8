package replicated

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/storagetest"
)

// This interface represents the part of a replica that survives a crash of its machine.
type hardware interface {
	// open returns the disk in the state in which the next process would find it.
	open(tb testing.TB) disk
	// crash discards the data that was not synced.
	crash()
}

type memHardware struct{ disk *memDisk }

func (h *memHardware) open(testing.TB) disk { return h.disk }
func (h *memHardware) crash()               { h.disk = h.disk.crash() }

// founders returns the machines of a new group, with empty disks.
func founders(tb testing.TB, n int, dirs bool) []hardware {
	tb.Helper()
	machines := make([]hardware, n)
	for i, d := range newDisks(n, storagetest.Shards) {
		machines[i] = &memHardware{d}
		if dirs {
			machines[i] = newDirHardware(tb, d.id, d.states.Members.GetVoters()...)
		}
	}
	return machines
}

// TestAllKilled kills all replicas at the same time under load, twenty times. Every acknowledged
// commit must survive.
func TestAllKilled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		killAll(t, founders(t, 3, false), 20)
	})
}

// A load is a workload that acts as the owner of every shard. It makes commits until the replicas
// are killed.
type load struct {
	*testing.T
	stores []*Store
	// This flag is set before anything is killed. Results that callers get after the flag is set
	// do not count.
	dead  atomic.Bool
	total atomic.Int64
	// These arrays hold the last acknowledged and the last attempted value of each shard.
	acked, tried [storagetest.Shards]int
}

func killAll(t *testing.T, machines []hardware, rounds int) {
	t.Helper()
	l := &load{T: t, stores: make([]*Store, len(machines))}
	chance := rand.New(rand.NewPCG(seeds.One(t), 0))
	for round := range rounds {
		n := newNetwork()
		for i, m := range machines {
			l.stores[i] = n.open(t, m.open(t), Options{Logger: logger(), Patience: time.Minute})
		}
		l.dead.Store(false)
		l.total.Store(0)
		var callers sync.WaitGroup
		enough := make(chan struct{})
		most := 1 + chance.Int64N(300)
		for shard := range uint32(storagetest.Shards) {
			callers.Go(func() { l.own(shard, uint64(round+1), most, enough) })
		}
		select {
		case <-enough:
		case <-time.After(time.Hour):
			t.Fatal("the commits do not come to an end")
		}
		l.dead.Store(true)
		for _, m := range machines {
			m.crash()
		}
		for _, s := range l.stores {
			s.group.stop(ErrClosed)
		}
		callers.Wait()
		for _, s := range l.stores {
			_ = s.Close(t.Context()) // the crash has already been simulated, so Close cannot save anything
		}
		n.serving.Wait()
	}
	t.Logf("the last values are %v", l.acked)
}

// This method takes over a shard on one of the replicas and checks the shard's contents. It then
// commits to the shard until the replicas are killed.
func (l *load) own(shard uint32, epoch uint64, most int64, enough chan<- struct{}) {
	s := l.stores[(uint64(shard)+epoch)%uint64(len(l.stores))]
	r, err := s.Raise(l.Context(), []storage.Raise{{Shard: shard, Epoch: epoch}})
	switch {
	case l.dead.Load():
		return
	case err != nil || !r[0].OK:
		l.Errorf("raise shard %d to %d: %+v, %v", shard, epoch, r, err)
		return
	}
	last := -1
	err = s.Read(l.Context(), shard, [][]byte{[]byte("last")}, func(_ int, value []byte) { last, _ = strconv.Atoi(string(value)) })
	if l.dead.Load() {
		return
	}
	if err != nil || last < l.acked[shard] && l.acked[shard] > 0 || last > l.tried[shard] {
		l.Errorf("shard %d has %d, %v; %d was acknowledged, %d tried", shard, last, err, l.acked[shard], l.tried[shard])
	}
	for i := max(last, 0) + 1; ; i++ {
		l.tried[shard] = i
		value := []byte(strconv.Itoa(i))
		v := s.Commit(l.Context(), []storage.Batch{{Shard: shard, Epoch: epoch, Records: []storage.Record{
			{Key: []byte("last"), Value: value}, {Key: fmt.Append(nil, "key ", i%100), Value: value},
		}}})[0]
		switch {
		case l.dead.Load():
			return
		case v.Status != storage.Done:
			if !errors.Is(v.Err, ErrClosed) {
				l.Errorf("commit: %+v", v)
			}
			return
		}
		l.acked[shard] = i
		if l.total.Add(1) == most {
			close(enough)
		}
	}
}
