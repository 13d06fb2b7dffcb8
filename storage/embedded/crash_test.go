package embedded_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

const crashShards = 4

// shardState is one possible state of a shard.
type shardState struct {
	epoch   uint64
	time    int64
	records map[string]string
}

func (s shardState) clone() shardState {
	s.records = maps.Clone(s.records)
	return s
}

func (s shardState) equal(o shardState) bool {
	return s.epoch == o.epoch && s.time == o.time && maps.Equal(s.records, o.records)
}

// An ackLog records the acknowledged and the pending operations.
type ackLog struct {
	mu sync.Mutex
	// The first array holds the state that the acknowledged operations produce. The second also
	// includes the pending operation, or an operation whose verdict was Unclear.
	acked, perhaps [crashShards]shardState
}

func newHistory() *ackLog {
	h := &ackLog{}
	for i := range h.acked {
		h.acked[i].records = map[string]string{}
		h.perhaps[i].records = map[string]string{}
	}
	return h
}

// copy returns a copy of the history. h.mu must be held.
func (h *ackLog) copy() *ackLog {
	c := &ackLog{}
	for i := range h.acked {
		c.acked[i], c.perhaps[i] = h.acked[i].clone(), h.perhaps[i].clone()
	}
	return c
}

// A driver performs random operations on a store and records their history.
type driver struct {
	*ackLog
	rng   *rand.Rand
	store *embedded.Store
	clock int64
	fat   int // maximum size of the padding that some values get
}

func (d *driver) step(ctx context.Context) error {
	if d.rng.IntN(8) == 0 || d.acked[0].epoch == 0 {
		return d.raise(ctx)
	}
	return d.commit(ctx)
}

func (d *driver) raise(ctx context.Context) error {
	var requests []storage.Raise
	d.mu.Lock()
	for i := range d.acked {
		if d.rng.IntN(2) == 0 || d.acked[i].epoch == 0 {
			r := storage.Raise{Shard: uint32(i), Epoch: d.perhaps[i].epoch + 1}
			requests = append(requests, r)
			d.perhaps[i].epoch = r.Epoch
		}
	}
	d.mu.Unlock()
	raised, err := d.store.Raise(ctx, requests)
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case errors.Is(err, embedded.ErrBroken):
		return nil
	case errors.Is(err, embedded.ErrBehind), errors.Is(err, embedded.ErrGrow):
		for _, r := range requests {
			d.perhaps[r.Shard].epoch = d.acked[r.Shard].epoch
		}
		return nil
	case err != nil:
		return err
	}
	for i, r := range raised {
		if !r.OK {
			return fmt.Errorf("raise %+v: %+v", requests[i], r)
		}
		// The raise has resolved any unclear commit; a real caller would now reload.
		d.acked[requests[i].Shard].epoch = r.Epoch
	}
	return nil
}

func (d *driver) commit(ctx context.Context) error {
	d.mu.Lock()
	var batches []storage.Batch
	for i := range d.acked {
		if d.rng.IntN(2) == 0 || !d.acked[i].equal(d.perhaps[i]) {
			continue
		}
		d.clock++
		b := storage.Batch{Shard: uint32(i), Epoch: d.acked[i].epoch, Time: d.clock}
		for range 1 + d.rng.IntN(4) {
			key := fmt.Sprintf("k%02d", d.rng.IntN(20))
			value := fmt.Sprintf("%d-%d", d.clock, d.rng.Uint32())
			if d.fat > 0 && d.rng.IntN(4) == 0 {
				value += string(bytes.Repeat([]byte("."), d.rng.IntN(d.fat)))
			}
			b.Records = append(b.Records, storage.Record{Key: []byte(key), Value: []byte(value), Delete: d.rng.IntN(5) == 0})
		}
		if d.rng.IntN(10) == 0 {
			b.Epoch-- // this batch will be fenced
		} else {
			d.perhaps[i] = apply(d.perhaps[i], b)
		}
		batches = append(batches, b)
	}
	d.mu.Unlock()
	verdicts := d.store.Commit(ctx, batches)
	d.mu.Lock()
	defer d.mu.Unlock()
	for i, v := range verdicts {
		b := batches[i]
		switch v.Status {
		case storage.Done:
			d.acked[b.Shard] = apply(d.acked[b.Shard], b)
		case storage.Refused, storage.Fenced:
			d.perhaps[b.Shard] = d.acked[b.Shard].clone()
		case storage.Unclear:
		}
	}
	return nil
}

func apply(s shardState, b storage.Batch) shardState {
	s = s.clone()
	s.time = b.Time
	for _, r := range b.Records {
		if r.Delete {
			delete(s.records, string(r.Key))
		} else {
			s.records[string(r.Key)] = string(r.Value)
		}
	}
	return s
}

// settle finds out the results of unclear operations by reading the shard, as a reload does.
func (d *driver) settle(ctx context.Context) error {
	for i := range d.acked {
		if d.acked[i].equal(d.perhaps[i]) {
			continue
		}
		got, err := stateOf(ctx, d.store, uint32(i))
		if err != nil {
			return err
		}
		d.mu.Lock()
		err = d.check(i, got)
		d.acked[i], d.perhaps[i] = got, got.clone()
		d.mu.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}

// check compares a shard with the history. The epoch and the records may each match either the
// acknowledged or the pending state.
func (h *ackLog) check(shard int, got shardState) error {
	acked, perhaps := h.acked[shard], h.perhaps[shard]
	if got.epoch != acked.epoch && got.epoch != perhaps.epoch {
		return fmt.Errorf("shard %d has epoch %d, acknowledged %d, perhaps %d", shard, got.epoch, acked.epoch, perhaps.epoch)
	}
	for _, want := range []shardState{acked, perhaps} {
		if got.time == want.time && maps.Equal(got.records, want.records) {
			return nil
		}
	}
	return fmt.Errorf("shard %d holds\n%v at %d, acknowledged\n%v at %d, perhaps\n%v at %d",
		shard, got.records, got.time, acked.records, acked.time, perhaps.records, perhaps.time)
}

// stateOf reads a shard with both Scan and Read.
func stateOf(ctx context.Context, s *embedded.Store, shard uint32) (shardState, error) {
	state := shardState{records: map[string]string{}}
	err := s.Scan(ctx, shard, nil, nil, func(key, value []byte) bool {
		state.records[string(key)] = string(value)
		return true
	})
	if err != nil {
		return state, err
	}
	keys := make([][]byte, 20)
	for i := range keys {
		keys[i] = fmt.Appendf(nil, "k%02d", i)
	}
	read := map[string]string{}
	err = s.Read(ctx, shard, keys, func(i int, value []byte) { read[string(keys[i])] = string(value) })
	if err == nil && !maps.Equal(read, state.records) {
		err = fmt.Errorf("shard %d: read finds %v, scan %v", shard, read, state.records)
	}
	if err != nil {
		return state, err
	}
	// A raise to epoch 0 changes nothing, but returns the row.
	raised, err := s.Raise(ctx, []storage.Raise{{Shard: shard}})
	for errors.Is(err, embedded.ErrBehind) {
		raised, err = s.Raise(ctx, []storage.Raise{{Shard: shard}})
	}
	if err != nil {
		return state, err
	}
	state.epoch, state.time = raised[0].Epoch, raised[0].Time
	return state, nil
}

// A cutter simulates a power failure just before the n-th file operation, by copying the disk in
// the state that a crash would leave.
type cutter struct {
	disk *vfs.MemFS
	rng  *rand.Rand
	hist *ackLog

	mu    sync.Mutex
	left  int
	after *vfs.MemFS
	known *ackLog
}

func (c *cutter) before(string, string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.left--
	if c.left == 0 {
		c.cut()
	}
	return nil
}

// cut copies the disk. It locks the history, so that nothing is acknowledged between
// copying the history and copying the disk. c.mu must be held.
func (c *cutter) cut() {
	c.hist.mu.Lock()
	defer c.hist.mu.Unlock()
	c.known = c.hist.copy()
	percent := []int{0, 20, 50, 80, 100}[c.rng.IntN(5)]
	c.after = c.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: c.rng})
}

// finish cuts the power now unless the power has already been cut.
func (c *cutter) finish() (*vfs.MemFS, *ackLog) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.after == nil {
		c.cut()
	}
	return c.after, c.known
}

func (c *cutter) happened() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.after != nil
}

var crashOptions = embedded.Options{Dir: "/data", Shards: crashShards, CacheBytes: 1 << 20, TailBytes: 1500, GrowBytes: 700}

// crashRun writes to a store, cuts the power and checks what remains. It repeats these steps three
// times on the same disk. A cut can hit creation, a commit, a rotation, a checkpoint, or the
// recovery from the previous cut.
func crashRun(ctx context.Context, seed uint64, hooks embedded.Hooks) error {
	rng := rand.New(rand.NewPCG(seed, 7))
	disk, hist := vfs.NewCrashableMem(), newHistory()
	for range 3 {
		c := &cutter{disk: disk, rng: rand.New(rand.NewPCG(rng.Uint64(), 2)), hist: hist, left: 1 + rng.IntN(400)}
		o := crashOptions.WithHooks(hooks)
		if rng.IntN(4) == 0 {
			c.left = 1 + rng.IntN(60)
		}
		o.FS = faultfs.Wrap(disk, c.before)
		if err := crashRound(ctx, o, c, rng); err != nil {
			return err
		}
		disk, hist = c.finish()
		if err := verify(ctx, disk, hist, hooks); err != nil {
			return err
		}
	}
	return nil
}

func crashRound(ctx context.Context, o embedded.Options, c *cutter, rng *rand.Rand) (err error) {
	s, err := embedded.Open(ctx, o)
	if err != nil {
		return fmt.Errorf("open: %w", err)
	}
	defer func() { err = errors.Join(err, s.Close(context.WithoutCancel(ctx))) }()
	d := &driver{ackLog: c.hist, rng: rand.New(rand.NewPCG(rng.Uint64(), 1)), store: s, fat: 900, clock: maxTime(c.hist)}
	if err := d.settle(ctx); err != nil {
		return err
	}
	for i := 0; i < 80 && !c.happened(); i++ {
		if err := d.step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func maxTime(h *ackLog) int64 {
	return slices.MaxFunc(h.perhaps[:], func(a, b shardState) int { return int(a.time - b.time) }).time
}

// verify opens a copy of the disk and compares the copy with the history.
func verify(ctx context.Context, disk *vfs.MemFS, hist *ackLog, hooks embedded.Hooks) (err error) {
	o := crashOptions.WithHooks(hooks)
	o.FS = disk.CrashClone(vfs.CrashCloneCfg{})
	s, err := embedded.Open(ctx, o)
	if err != nil {
		return fmt.Errorf("open after the cut: %w", err)
	}
	defer func() { err = errors.Join(err, s.Close(context.WithoutCancel(ctx))) }()
	for shard := range crashShards {
		got, err := stateOf(ctx, s, uint32(shard))
		if err == nil {
			err = hist.check(shard, got)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func TestPowerCut(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(30, 400)) {
		if err := crashRun(t.Context(), seed, embedded.Hooks{}); err != nil {
			t.Fatal(err)
		}
	}
}

// TestPowerCutNotices injects bugs into the store, and checks that crashRun catches those bugs.
func TestPowerCutNotices(t *testing.T) {
	t.Parallel()
	for name, hooks := range map[string]embedded.Hooks{
		"skipped sync":                 {SkipSync: true},
		"journal deleted before flush": {DropBeforeFlush: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(200) {
				if err := crashRun(t.Context(), seed, hooks); err != nil {
					t.Logf("seed %d noticed: %.200s", seed, err.Error())
					return
				}
			}
			t.Fatal("200 runs noticed nothing")
		})
	}
}
