package bench

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Sizes of map values, in bytes.
const (
	DefaultPayload = 100
	// MinPayload is the smallest size that has room for the identifiers of the run and the put.
	MinPayload = 16
	// MaxPayload is the largest value that a node accepts.
	MaxPayload = 64 << 10

	maxPayloads = 1 << 30 // limits the total size of all values in flight
)

// entryWork is the operation that a workload performs on map entries.
type entryWork uint8

const (
	noEntries entryWork = iota
	putEntries
	getEntries
)

// stamp identifies a put within its run. A stamp combines the worker's number, starting at 1, with
// a sequence number. Values written before the load have the worker number 0. The zero stamp means
// no put.
type stamp uint64

// stampWorker is the bit offset of the worker's number in a stamp. The worker's number and the
// sequence number both fit, because a worker makes fewer than 2^48 puts and there are fewer than
// 2^16 workers.
const stampWorker = 48

// payloads creates the values for puts, and recognizes those values when they are read back. A
// value consists of a hash of the run, a stamp, and padding that is the same in all values.
type payloads struct{ like []byte }

func newPayloads(run string, size int) payloads {
	name := fnv.New64a()
	_, _ = name.Write([]byte(run)) // never fails
	like := binary.BigEndian.AppendUint64(nil, name.Sum64())
	like = append(like, make([]byte, size-len(like))...)
	for i := MinPayload; i < size; i++ {
		like[i] = byte((i*31 + i>>8) & 0xff)
	}
	return payloads{like}
}

// make returns a new value without a stamp.
func (p payloads) make() []byte { return bytes.Clone(p.like) }

func (s stamp) put(value []byte) { binary.BigEndian.PutUint64(value[8:], uint64(s)) }

// read returns the stamp of a value, or 0 if the argument is not an intact value from this run.
func (p payloads) read(value []byte) stamp {
	if len(value) != len(p.like) || !bytes.Equal(value[:8], p.like[:8]) || !bytes.Equal(value[MinPayload:], p.like[MinPayload:]) {
		return 0
	}
	return stamp(binary.BigEndian.Uint64(value[8:]))
}

func (p payloads) found(v handles.MapValue) entryFound {
	return entryFound{version: v.Version, sum: crc32.Checksum(v.Value, castagnoli), stamp: p.read(v.Value)}
}

// entries is a worker's state for a workload on map entries.
type entries struct {
	*entryLedger
	payloads

	last stamp // the stamp of the worker's last put
}

func (g *generator) newEntries(worker int) *entries {
	return &entries{
		entryLedger: g.entries, payloads: g.payloads,
		last: stamp(worker+1) << stampWorker,
	}
}

// next returns the stamp for the worker's next put.
func (e *entries) next() stamp {
	e.last++
	return e.last
}

// putEntry returns a flight that puts new values.
func putEntry(w *worker) *flight {
	q := &quernv1.MapServicePutRequest{Value: w.entries.make()}
	op := handles.Operation{Method: invoke.MapPut, Request: q, Reply: new(quernv1.MapServicePutResponse)}
	return &flight{op: op, name: &q.Key, value: q.GetValue(), check: checkPut}
}

// checkPut checks the version that a put returned. That version must be higher than every version
// that was returned for the key before the put was sent.
func checkPut(w *worker, f *flight) {
	a, _ := f.op.Reply.(*quernv1.MapServicePutResponse)
	if a.GetVersion() <= f.version {
		w.broken.note("a put to %s returned version %d after version %d had been returned", f.op.Key, a.GetVersion(), f.version)
	}
	w.observe(f, 1, int64(a.GetVersion()))
	a.Version = 0
}

// getEntry returns a flight that reads entries that are never written.
func getEntry(*worker) *flight {
	q := new(quernv1.MapServiceGetRequest)
	op := handles.Operation{Method: invoke.MapGet, Request: q, Reply: new(quernv1.MapServiceGetResponse)}
	return &flight{op: op, name: &q.Key, check: checkEntry}
}

func checkEntry(w *worker, f *flight) {
	a, _ := f.op.Reply.(*quernv1.MapServiceGetResponse)
	known := &w.entries.accounts[f.key] // read-only in this workload
	if sum := crc32.Checksum(a.GetValue(), castagnoli); a.GetVersion() != known.top || sum != known.sum {
		w.broken.note("a read of %s returned %d bytes with checksum %08x and version %d, want checksum %08x and version %d",
			f.op.Key, len(a.GetValue()), sum, a.GetVersion(), known.sum, known.top)
	}
	a.Reset()
}

// prepareEntries reads every entry, and initializes the entries that need a value.
func (g *generator) prepareEntries(ctx context.Context) error {
	return g.sweep(ctx, g.cfg.Keys, "prepare", func(ctx context.Context, k int) error {
		v, err := g.readEntry(ctx, k, retryTimeoutBefore)
		if err != nil {
			return err
		}
		if v.Found() || g.cfg.workload.entries != getEntries {
			g.entries.open(k, v.Version, crc32.Checksum(v.Value, castagnoli), !v.Found())
			return nil
		}
		return g.fillEntry(ctx, k)
	})
}

// fillEntry sets key k to a value that no other key has, unless the key has a value already.
func (g *generator) fillEntry(ctx context.Context, k int) error {
	value, version := g.payloads.make(), uint64(0)
	stamp(k + 1).put(value)
	err := retry(ctx, retryTimeoutBefore, func(ctx context.Context) (err error) {
		version, err = handles.NewMapEntry(g.cfg.Target, g.keys.name(k)).Put(ctx, value, handles.PutOptions{IfAbsent: true})
		return err
	})
	if errors.Is(err, failure.ConditionFailed) { // the entry was created by another client, or by an earlier attempt
		v, err := g.readEntry(ctx, k, retryTimeoutBefore)
		g.entries.open(k, v.Version, crc32.Checksum(v.Value, castagnoli), bytes.Equal(v.Value, value))
		return err
	}
	if err != nil {
		return fmt.Errorf("bench: putting %s: %w", g.keys.name(k), err)
	}
	g.entries.open(k, version, crc32.Checksum(value, castagnoli), true)
	return nil
}

func (g *generator) readEntry(ctx context.Context, k int, timeout time.Duration) (handles.MapValue, error) {
	key := g.keys.name(k)
	return readKey(ctx, key, timeout, handles.NewMapEntry(g.cfg.Target, key).Get)
}

// verifyEntries reads every entry back and compares it with the ledger.
func (g *generator) verifyEntries(ctx context.Context) (t tally, unread int, err error) {
	found, read := make([]entryFound, g.cfg.Keys), make([]bool, g.cfg.Keys)
	err = g.sweep(ctx, g.cfg.Keys, "check", func(ctx context.Context, k int) error {
		v, err := g.readEntry(ctx, k, retryTimeoutAfter)
		if err != nil {
			return err
		}
		found[k], read[k] = g.payloads.found(v), true
		return nil
	})
	g.own = make([]int64, g.cfg.Keys)
	for k := range found {
		if !read[k] {
			t.acked += g.entries.accounts[k].puts
			unread++
			continue
		}
		wrong := t.lost + t.doubled
		g.entries.compare(&t, k, found[k])
		if g.entries.accounts[k].made && found[k].stamp != 0 && t.lost+t.doubled == wrong {
			g.own[k] = int64(found[k].version)
		}
	}
	return t, unread, err
}
