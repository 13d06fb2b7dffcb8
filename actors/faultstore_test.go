package actors_test

import (
	"context"
	"errors"
	"sync"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

var errBroken = errors.New("the store is broken by the test")

// faultStore is a memory store that claims to be durable. A test can make it block or fail.
type faultStore struct {
	storage.Store

	mu      sync.Mutex
	hold    chan struct{}                            // commits block until this channel is closed
	verdict func(storage.Batch) storage.Status       // nil means Done
	land    func(storage.Batch, storage.Status) bool // reports whether a batch that is not Done is written anyway
	read    func(shard uint32) error
	scan    func(shard uint32) // called after each scan
	raise   func() error
	began   chan struct{} // receives a value when a commit starts
	commits int
}

func newFaultStore() *faultStore {
	return &faultStore{Store: memory.New(64), began: make(chan struct{}, 10_000)}
}

func (f *faultStore) Info() storage.Info {
	info := f.Store.Info()
	info.Durable = true
	return info
}

func (f *faultStore) set(change func(*faultStore)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(f)
}

func (f *faultStore) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	f.mu.Lock()
	hold, verdict, land := f.hold, f.verdict, f.land
	f.commits++
	f.mu.Unlock()
	f.began <- struct{}{} // signal last, so that later changes apply to the next commit
	if hold != nil {
		<-hold // ignores ctx, like a disk that hangs
	}
	verdicts := make([]storage.Verdict, len(batches))
	for i, b := range batches {
		status := storage.Done
		if verdict != nil {
			status = verdict(b)
		}
		if status == storage.Done || land != nil && land(b, status) {
			verdicts[i] = f.Store.Commit(ctx, []storage.Batch{b})[0]
		}
		if status != storage.Done {
			verdicts[i] = storage.Verdict{Status: status, Err: errBroken}
		}
	}
	return verdicts
}

func (f *faultStore) Read(ctx context.Context, shard uint32, keys [][]byte, found func(int, []byte)) error {
	f.mu.Lock()
	read := f.read
	f.mu.Unlock()
	if read != nil {
		if err := read(shard); err != nil {
			return err
		}
	}
	return f.Store.Read(ctx, shard, keys, found)
}

func (f *faultStore) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	defer f.scanned(shard)
	return f.Store.Scan(ctx, shard, from, to, yield)
}

func (f *faultStore) ScanBackward(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	defer f.scanned(shard)
	return f.Store.ScanBackward(ctx, shard, from, to, yield)
}

// scanned calls the hook that follows each scan.
func (f *faultStore) scanned(shard uint32) {
	f.mu.Lock()
	scan := f.scan
	f.mu.Unlock()
	if scan != nil {
		scan(shard)
	}
}

func (f *faultStore) Raise(ctx context.Context, requests []storage.Raise) ([]storage.Raised, error) {
	f.mu.Lock()
	raise := f.raise
	f.mu.Unlock()
	if raise != nil {
		if err := raise(); err != nil {
			return nil, err
		}
	}
	return f.Store.Raise(ctx, requests)
}
