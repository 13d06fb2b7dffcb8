package states

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/payload"
)

// Rebase assigns the state database in o.Dir to the store with the given cluster id, sets the
// database's log position to p, and makes everything durable. No DB may have the directory open.
// o.Cluster is ignored.
func Rebase(o Options, cluster [16]byte, p Position) error {
	d := New(o)
	err := d.Open()
	if err == nil {
		err = d.pebble.Set(metaPosition, encodePosition(cluster, p), pebble.NoSync)
	}
	if err == nil {
		err = d.Pin()
	}
	d.Halt()
	if err := errors.Join(err, d.Close()); err != nil {
		return err
	}
	return files.SyncAll(o.FS, o.Dir)
}

// Builder builds a state database in an empty directory, for example from the pieces of a View.
type Builder struct {
	d       *DB
	batch   *pebble.Batch
	shards  uint32
	key     []byte
	written int // bytes since the last flush

	content []byte // the payload being added
	shard   uint32
	err     error
}

// buildBytes limits how much data a Builder holds in memory.
const buildBytes = 32 << 20

// Build starts building a database in o.Dir. The caller must call Finish or Cancel.
func Build(o Options, shards uint32) (*Builder, error) {
	o.Failed = func(error) {}
	d := New(o)
	if err := d.Open(); err != nil {
		d.End(err)
		return nil, errors.Join(err, d.Close())
	}
	d.fs.release() // a new database has no old files to protect
	close(d.started)
	return &Builder{d: d, batch: d.pebble.NewBatch(), shards: shards}, nil
}

// Add writes the rows and records of a payload.
func (b *Builder) Add(content []byte) error {
	b.content = content
	if err := payload.Walk(content, (*building)(b)); err != nil {
		return err
	}
	return b.err
}

// TableBytes returns the size of the tables that have been written so far.
func (b *Builder) TableBytes() int64 { return b.d.TableBytes() }

// Finish records the position p, makes everything durable, and closes the database.
func (b *Builder) Finish(p Position) error {
	err := b.batch.Set(metaPosition, encodePosition(b.d.o.Cluster, p), nil)
	if err == nil {
		err = b.flush()
	}
	return errors.Join(err, b.Cancel())
}

// Cancel closes the database without completing the build.
func (b *Builder) Cancel() error {
	b.d.Halt()
	return errors.Join(b.batch.Close(), b.d.Close())
}

func (b *Builder) commit() error {
	b.written += b.batch.Len()
	if err := b.batch.Commit(pebble.NoSync); err != nil {
		return err
	}
	b.batch.Reset()
	return nil
}

func (b *Builder) flush() error {
	if err := b.commit(); err != nil {
		return err
	}
	b.written = 0
	return b.d.flush()
}

// building implements payload.Visitor for a Builder.
type building Builder

func (b *building) Batch(shard uint32, _ uint64, _ int64, _ int) error {
	if shard >= b.shards {
		return fmt.Errorf("shard %d out of range, shard count %d", shard, b.shards)
	}
	b.shard = shard
	return b.err
}

func (b *building) Record(offset int, key []byte) {
	if b.err != nil {
		return
	}
	_, value, _, _, _ := payload.DecodeRecord(b.content[offset:])
	b.key = appendStateKey(b.key[:0], b.shard, key)
	b.set(b.key, value)
}

func (b *building) Row(shard uint32, r payload.Row) error {
	if shard >= b.shards {
		return fmt.Errorf("shard %d out of range, shard count %d", shard, b.shards)
	}
	b.set(rowKey(shard), payload.AppendRow(nil, &r))
	return b.err
}

func (b *building) End() {}

func (b *building) set(key, value []byte) {
	b.err = b.batch.Set(key, value, nil)
	if b.err == nil && isFull(b.batch) {
		b.err = (*Builder)(b).commit()
	}
	if b.err == nil && b.written >= buildBytes {
		b.err = (*Builder)(b).flush()
	}
}
