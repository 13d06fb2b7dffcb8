package actors_test

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

var errBroken = faultstore.ErrInjected

// faultStore is a durable store whose faults can be changed together.
type faultStore struct {
	*faultstore.Store

	began   chan struct{} // receives a value when a commit starts
	commits atomic.Int64

	mu sync.Mutex
	faults
}

type faults struct {
	hold    chan struct{}                            // commits block until this channel is closed
	verdict func(storage.Batch) storage.Status       // nil means Done
	land    func(storage.Batch, storage.Status) bool // reports whether a batch that is not Done is written anyway
	read    func(shard uint32) error
	scan    func(shard uint32) // called after each scan
}

func newFaultStore() *faultStore { return newFaultStoreOf(64) }

func newFaultStoreOf(shards uint32) *faultStore {
	f := &faultStore{Store: faultstore.Durable(shards), began: make(chan struct{}, math.MaxInt32)}
	f.OnCommit(f.commit)
	f.OnRead(func(call faultstore.Read) error {
		if read := f.current().read; read != nil && !call.OfBlocks() {
			if err := read(call.Shard); err != nil {
				return err
			}
		}
		return call.Do()
	})
	f.OnScan(func(call faultstore.Scan) error {
		err := call.Do()
		if scan := f.current().scan; scan != nil {
			scan(call.Shard)
		}
		return err
	})
	return f
}

func (f *faultStore) set(change func(*faultStore)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(f)
}

func (f *faultStore) current() faults {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.faults
}

func (f *faultStore) commit(call faultstore.Commit) []storage.Verdict {
	now := f.current()
	f.commits.Add(1)
	f.began <- struct{}{} // signal last, so that later changes apply to the next commit
	if now.hold != nil {
		<-now.hold // ignores the context, like a disk that hangs
	}
	if now.verdict == nil {
		return call.Do()
	}
	return call.Decide(func(b storage.Batch) (storage.Status, bool) {
		status := now.verdict(b)
		return status, status == storage.Done || (now.land != nil && now.land(b, status))
	})
}

func failRaise(faultstore.Raise) ([]storage.Raised, error) { return nil, errBroken }

// startClocksAhead makes the shards' clocks start ahead of the wall clock.
func startClocksAhead(store *faultstore.Store, by time.Duration) {
	store.OnRaise(func(call faultstore.Raise) ([]storage.Raised, error) {
		raised, err := call.Do()
		for i := range raised {
			raised[i].Time = time.Now().Add(by).UnixMilli()
		}
		return raised, err
	})
}
