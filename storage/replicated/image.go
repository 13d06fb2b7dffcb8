package replicated

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"sync"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/payload"
	"github.com/quern-io/quern/storage/internal/states"
)

// An image is a sequence of pieces. Each piece has its length (4 bytes), the CRC-32C of its
// content (4 bytes) and a payload of rows and records. The last piece contains only an end entry.
// Pebble verifies its own checksums when the records are read, so corrupt records are never sent.
const (
	pieceHeader = 8
	maxPiece    = 1 << 30
)

var (
	errPiece    = errors.New("replicated: snapshot is corrupt or incomplete")
	errArriving = errors.New("replicated: another snapshot is being received")
	errReplaced = errors.New("replicated: a snapshot has replaced the state database")
	errNoRoom   = errors.New("replicated: the disk has no room for a snapshot")
	errTight    = errors.New("replicated: the leader's disk has no room for the writes that arrive during the copy")
	errTooOld   = errors.New("replicated: the leader has deleted the log after the snapshot, because its disk is short of room or the store was compacted")
)

// dirImage is an image of a dirDisk.
type dirImage struct {
	d    *dirDisk
	db   *states.DB
	view *states.View
	meta *raftpb.SnapshotMetadata
	// floor is the room on the disk below which the image must be given up, because its view keeps overwritten
	// records. A disk that is tight from the start may still use half of its room.
	floor float64

	buf, rest []byte // rest is the unread part of the piece in buf
	ended     bool
	close     sync.Once
}

// Image implements disk.
func (d *dirDisk) Image() (image, error) {
	if d.logOnly != nil {
		return nil, d.logOnly
	}
	d.asking <- struct{}{}
	defer func() { <-d.asking }()
	i, taken, err := d.askImage()
	if err != nil {
		return nil, err
	}
	if err := taken.Wait(context.Background()); err != nil {
		return nil, fmt.Errorf("replicated: image: %w", errors.Join(err, i.Close()))
	}
	i.floor = min(d.margin(), d.space.Room()/2)
	return i, nil
}

// Hold implements disk.
func (d *dirDisk) Hold(index uint64) {
	if d.log.held.Swap(index) > 0 {
		wake.Signal(d.trim)
	}
}

// Need implements disk. A log that is longer because of it is trimmed on every tick, because the disk may fill up
// without a checkpoint.
func (d *dirDisk) Need(index uint64) {
	d.log.needed.Store(index)
	if !d.o.logs.fixed && d.log.bytes() > d.o.logs.keepBytes+d.o.logs.fileBytes {
		wake.Signal(d.trim)
	}
}

// askImage starts a checkpoint of all applied entries and requests a view of the result.
func (d *dirDisk) askImage() (*dirImage, states.Snapshot, error) {
	d.applying.Lock()
	defer d.applying.Unlock()
	if err := d.freezeAll(); err != nil {
		return nil, states.Snapshot{}, err
	}
	i := &dirImage{d: d, db: d.acquire(), meta: metadata(d.applied, d.members)}
	d.log.pin(d.applied.index)
	view, taken := i.db.AskView(d.applied.index)
	i.view = view
	return i, taken, nil
}

// freezeAll starts a checkpoint that includes all applied entries. d.applying must be held.
func (d *dirDisk) freezeAll() error {
	for d.db.Active().Bytes() > 0 && d.db.Frozen() {
		if err := d.awaitCheckpoint(); err != nil {
			return err
		}
	}
	if d.db.Active().Bytes() > 0 {
		d.freeze()
	}
	return nil
}

// Meta implements image.
func (i *dirImage) Meta() *raftpb.SnapshotMetadata { return i.meta }

// Bytes implements image.
func (i *dirImage) Bytes() int64 { return i.view.TableBytes() }

// Err implements image.
func (i *dirImage) Err() error {
	switch {
	case i.d.space.Room() < i.floor:
		return errTight
	case i.d.log.firstIndex() > i.meta.GetIndex()+1:
		return errTooOld
	}
	return nil
}

// Read implements io.Reader.
func (i *dirImage) Read(p []byte) (int, error) {
	if len(i.rest) == 0 {
		if i.ended {
			return 0, io.EOF
		}
		if err := i.next(); err != nil {
			return 0, fmt.Errorf("replicated: image: %w", err)
		}
	}
	n := copy(p, i.rest)
	i.rest = i.rest[n:]
	return n, nil
}

func (i *dirImage) next() error {
	piece, err := i.view.Next(append(i.buf[:0], make([]byte, pieceHeader)...))
	if errors.Is(err, io.EOF) {
		i.ended = true
		piece, err = append(piece, payload.End), nil
	}
	if err != nil {
		return err
	}
	if len(piece)-pieceHeader > maxPiece {
		return fmt.Errorf("a record is too large: %d bytes, limit %d", len(piece)-pieceHeader, maxPiece)
	}
	binary.LittleEndian.PutUint32(piece, uint32(len(piece)-pieceHeader))
	binary.LittleEndian.PutUint32(piece[4:], crc32.Checksum(piece[pieceHeader:], castagnoli))
	i.buf, i.rest = piece, piece
	return nil
}

// Close implements io.Closer.
func (i *dirImage) Close() (err error) {
	i.close.Do(func() {
		err = i.view.Close()
		i.d.log.unpin(i.meta.GetIndex())
		i.db.Release()
		wake.Signal(i.d.trim)
	})
	return err
}

// dirReceived is a received image, stored in a directory next to the state database.
type dirReceived struct {
	d    *dirDisk
	meta *raftpb.SnapshotMetadata
	// decided means that the image has been renamed to arrivedDir, where the next start would find
	// the image.
	decided bool
	close   sync.Once
}

// Meta implements received.
func (r *dirReceived) Meta() *raftpb.SnapshotMetadata { return r.meta }

// Close implements io.Closer.
func (r *dirReceived) Close() (err error) {
	r.close.Do(func() {
		if !r.decided {
			err = r.d.o.fs.RemoveAll(r.d.o.path(arrivingDir))
		}
		r.d.arriving.Unlock()
	})
	return err
}

// Received implements disk.
func (d *dirDisk) Received() int64 { return d.received.Load() }

// Receive implements disk.
func (d *dirDisk) Receive(ctx context.Context, meta *raftpb.SnapshotMetadata, r io.Reader) (received, error) {
	if !d.arriving.TryLock() {
		return nil, errArriving
	}
	image := &dirReceived{d: d, meta: meta}
	if err := d.receive(ctx, meta, r); err != nil {
		return nil, errors.Join(err, image.Close())
	}
	return image, nil
}

func (d *dirDisk) receive(ctx context.Context, meta *raftpb.SnapshotMetadata, r io.Reader) error {
	d.received.Store(0)
	dir := d.o.path(arrivingDir)
	if err := errors.Join(d.o.fs.RemoveAll(dir), d.o.fs.MkdirAll(dir, 0o750)); err != nil {
		return err
	}
	o := d.o.states(d.id, arrivingDir)
	o.Spare = func() error { return d.space.Check(0, files.ForReplication) }
	b, err := states.Build(o, d.id.shards)
	if err != nil {
		return err
	}
	if err := d.receivePieces(ctx, r, b); err != nil {
		return errors.Join(err, b.Cancel())
	}
	return b.Finish(position(entryID{meta.GetIndex(), meta.GetTerm()}, meta.GetConfState()))
}

func (d *dirDisk) receivePieces(ctx context.Context, r io.Reader, b *states.Builder) error {
	var header [pieceHeader]byte
	var buf bytes.Buffer
	for ctx.Err() == nil {
		if _, err := io.ReadFull(r, header[:]); err != nil {
			return fmt.Errorf("%w: %w", errPiece, err)
		}
		n := binary.LittleEndian.Uint32(header[:])
		if n == 0 || n > maxPiece {
			return errPiece
		}
		// Grow the buffer as data arrives, so that a corrupt length cannot cause a huge
		// allocation.
		buf.Reset()
		if _, err := io.CopyN(&buf, r, int64(n)); err != nil {
			return fmt.Errorf("%w: %w", errPiece, err)
		}
		piece := buf.Bytes()
		if crc32.Checksum(piece, castagnoli) != binary.LittleEndian.Uint32(header[4:]) {
			return errPiece
		}
		if n == 1 && piece[0] == payload.End {
			return nil
		}
		if err := b.Add(piece); err != nil {
			return err
		}
		d.received.Store(b.TableBytes())
	}
	return ctx.Err()
}

// Install implements disk. It may be called again after an error, with the same image.
func (d *dirDisk) Install(image received) error {
	r, ok := image.(*dirReceived)
	if !ok || r.d != d {
		return errors.New("replicated: cannot install a snapshot that was received into another data directory")
	}
	d.saving <- struct{}{}
	defer func() { <-d.saving }()
	d.applying.Lock()
	defer d.applying.Unlock()
	if !r.decided {
		err := d.o.fs.Rename(d.o.path(arrivingDir), d.o.path(arrivedDir))
		if err != nil {
			return fmt.Errorf("replicated: install: %w", err)
		}
		r.decided = true
	}
	d.installing = true
	if err := d.install(entryID{r.meta.GetIndex(), r.meta.GetTerm()}); err != nil {
		return fmt.Errorf("replicated: install: %w", err)
	}
	d.installing = false
	return r.Close()
}

// install replaces the log and the state database with the image in arrivedDir. d.applying must be
// held.
func (d *dirDisk) install(after entryID) error {
	if err := atomicfile.SyncDir(d.o.fs, d.o.dir); err != nil {
		return err
	}
	d.db.End(errReplaced)
	d.db.Fence().Drain()
	if err := d.log.restart(after); err != nil {
		return err
	}
	if err := d.moveArrived(); err != nil {
		return err
	}
	db, err := d.openStates()
	if err != nil {
		return discard(db, err)
	}
	d.writeAnchor(db, position(d.applied, d.members))
	db.Start(states.NewTail(len(d.rows)))
	d.replace(db)
	return nil
}

// moveArrived makes the image in arrivedDir the state database, unless the image has already been
// moved.
func (d *dirDisk) moveArrived() error {
	fs := d.o.fs
	if _, err := fs.Stat(d.o.path(arrivedDir)); err != nil {
		if files.IsNotExist(err) {
			return nil
		}
		return err
	}
	if err := fs.RemoveAll(d.o.path(statesDir)); err != nil {
		return err
	}
	if err := fs.Rename(d.o.path(arrivedDir), d.o.path(statesDir)); err != nil {
		return err
	}
	return atomicfile.SyncDir(fs, d.o.dir)
}

// finishInstall completes an Install that a crash interrupted.
func (d *dirDisk) finishInstall() error {
	if err := d.o.fs.RemoveAll(d.o.path(arrivingDir)); err != nil {
		return err
	}
	if _, err := d.o.fs.Stat(d.o.path(arrivedDir)); err != nil {
		if files.IsNotExist(err) {
			return nil
		}
		return err
	}
	db := states.New(d.o.states(d.id, arrivedDir))
	err := db.Open()
	var p states.Position
	if err == nil {
		p, err = db.Load(make([]payload.Row, d.id.shards))
	}
	db.Halt()
	if err := errors.Join(err, db.Close()); err != nil {
		return err
	}
	after, _, err := entryIDOf(p)
	if err != nil {
		return err
	}
	l, damage, err := readLog(d.o.logDirectory(d.id), d.o.logs, d.o.log, after.index)
	if err != nil || len(l.files) == 0 {
		return errors.Join(err, damage)
	}
	err = l.restart(after)
	l.fail()
	if err != nil {
		return err
	}
	return d.moveArrived()
}
