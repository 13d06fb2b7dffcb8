package salvage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/datadir"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/payload"
	"github.com/quern-io/quern/storage/internal/states"
)

const statesDir = "states"

// Report receives what a salvage has found.
type Report struct {
	// Lost is called for each damaged part, and for each of its consequences.
	Lost func(error)
	// KeyName, if not nil, describes the key of a record for an operator.
	KeyName func(key []byte) string
}

// Source is a damaged directory that is open for reading.
type Source struct {
	// ClusterID and Shards describe the store.
	ClusterID [16]byte
	Shards    uint32
	// Replica is set for a directory of the replicated store.
	Replica bool

	fs     vfs.FS
	dir    string
	report Report
	lock   io.Closer // may be nil
	tables []*table
	head
	// changes has the latest record of each key in the log, by shard.
	changes map[uint32]map[string]storage.Record
}

// head is what the tables have before their records.
type head struct {
	cluster  [16]byte
	position uint64
	rows     map[uint32]payload.Row
	// holed is set if any of this may be missing or out of date.
	holed bool
}

// IsDataDir reports whether dir has any of the parts that only a data directory or a single backup has.
func IsDataDir(fs vfs.FS, dir string) bool {
	names, _ := fs.List(dir) // a directory that cannot be listed cannot be salvaged
	return slices.Contains(names, datadir.FormatFile) || slices.Contains(names, statesDir)
}

// OpenBackup opens the files of a backup, which needs neither a lock nor a log.
func OpenBackup(ctx context.Context, fs vfs.FS, dir string, of storage.Info, report Report) (*Source, error) {
	s := &Source{ClusterID: of.ClusterID, Shards: of.Shards, fs: fs, dir: dir, report: report}
	return s, s.chooseTables(ctx, math.MaxUint64)
}

// Open opens the data directory of a stopped node, and reads its log. If the directory belongs to a replica, it
// reads that with the given Log. Open returns datadir.ErrLocked, files.ErrNewer, a file system error that is not
// damage, or files.ErrCorrupt if too little is left to identify the store.
func Open(ctx context.Context, fs vfs.FS, dir string, replica Log, report Report) (*Source, error) {
	lock, err := datadir.Lock(fs, dir)
	if err != nil && !errors.Is(err, syscall.EROFS) { // a failing disk is often mounted read-only
		return nil, err
	}
	s := &Source{fs: fs, dir: dir, report: report, lock: lock, changes: make(map[uint32]map[string]storage.Record)}
	if err := s.read(ctx, replica); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Source) read(ctx context.Context, log Log) error {
	_, noLog := s.fs.Stat(s.fs.PathJoin(s.dir, log.Dir()))
	s.Replica = noLog == nil
	switch format, err := datadir.Read(s.fs, s.dir, ""); {
	case err == nil:
		s.ClusterID, s.Shards = format.ClusterID(), format.Shards
		s.Replica = format.Member != 0
	case states.IsDamage(err) || errors.Is(err, datadir.ErrForeign):
		s.lost("%s is damaged or missing, so the other files must identify the store", s.fs.PathJoin(s.dir, datadir.FormatFile))
	default:
		return err
	}
	if !s.Replica {
		log = plainJournal{}
	}
	in := &journal.Directory{FS: s.fs, Dir: s.fs.PathJoin(s.dir, log.Dir()), Cluster: s.ClusterID}
	frames, err := in.Salvage(s.report.Lost)
	if err != nil {
		return err
	}
	entries, err := log.Entries(frames)
	if err != nil {
		return fmt.Errorf("read %s: %w", in.Dir, err)
	}
	needed := entries.Base
	if entries.First == 0 {
		needed = math.MaxUint64
	}
	if err := s.chooseTables(ctx, needed); err != nil {
		return err
	}
	s.ClusterID = cmp.Or(in.Cluster, s.cluster)
	if s.cluster != [16]byte{} && s.cluster != s.ClusterID {
		return files.Corrupt(s.dir, 0, "the tables belong to cluster %x, but the directory belongs to %x", s.cluster, s.ClusterID)
	}
	hasAllRows := !s.holed && len(s.rows) > 0
	whole, err := s.replay(log, entries)
	if err != nil || s.Shards != 0 {
		return err
	}
	s.Shards = uint32(len(s.rows)) // a node gives every shard a row when it starts
	hasAllRows = hasAllRows || (whole && !s.holed)
	if !hasAllRows || !keyspace.ValidShards(s.Shards) || slices.Max(slices.Collect(maps.Keys(s.rows))) >= s.Shards {
		return fmt.Errorf("%w: nothing in %s shows the number of shards: copy FORMAT.snapshot from a backup to FORMAT", files.ErrCorrupt, s.dir)
	}
	return nil
}

// chooseTables sets s.tables and s.head. Tables that the MANIFEST does not list are obsolete or unfinished, unless
// the MANIFEST has lost its end. They are left out if the listed ones exist, and reach the needed position.
func (s *Source) chooseTables(ctx context.Context, needed uint64) error {
	dir := s.fs.PathJoin(s.dir, statesDir)
	unlisted, err := states.TablesIn(s.fs, dir)
	if err != nil && !states.IsDamage(err) {
		return err
	}
	pathOf := func(number uint64) string { return states.TablePath(s.fs, dir, number) }
	levels, damage := states.ReadManifest(s.fs, dir)
	var present []*table
	for level, listed := range levels {
		for _, info := range listed {
			number := uint64(info.FileNum)
			t := &table{pathOf(number), number, level, info.Smallest.UserKey, info.Largest.UserKey, info.LargestSeqNum}
			s.tables = append(s.tables, t)
			if unlisted[number] {
				present = append(present, t)
				delete(unlisted, number)
			}
		}
	}
	if err := s.readHead(ctx); err != nil {
		return err
	}
	if (damage == nil && len(unlisted) == 0) || (len(present) == len(s.tables) && s.position >= needed) {
		return nil
	}
	if damage != nil {
		s.tables = present // the lost part may have replaced the others
	}
	for number := range unlisted {
		s.tables = append(s.tables, &table{path: pathOf(number), number: number, largest: []byte{0xff}, newest: math.MaxUint64})
	}
	for _, t := range s.tables {
		t.level = unknownLevel
	}
	s.lost("cannot tell which tables in %s are current (%v), so all of them are read: if one is missing or obsolete, "+
		"records are lost or have older values", dir, cmp.Or(damage, errors.New("the MANIFEST lists other tables")))
	return s.readHead(ctx)
}

func (s *Source) readHead(ctx context.Context) error {
	s.head = head{rows: make(map[uint32]payload.Row)}
	m := merger{fs: s.fs, found: func(h *hole) { s.holed = s.holed || (!h.onlyDeletions && states.BeforeRecords(h.from)) }}
	return m.run(ctx, s.tables, func(v *version, _ *hole) bool {
		if cluster, position, ok := states.ParsePosition(v.key, v.value); ok {
			s.cluster, s.position = cluster, position.Seq
		}
		if shard, _, isRow, _ := states.ParseKey(v.key); isRow {
			s.rows[shard], _ = payload.DecodeRow(v.value)
		}
		return states.BeforeRecords(v.key)
	})
}

// Time returns the time of the last commit that is saved, or zero.
func (s *Source) Time() (last time.Time) {
	for _, r := range s.rows {
		if at := time.UnixMilli(r.Time); r.Time > 0 && at.After(last) {
			last = at
		}
	}
	return last
}

func (s *Source) lost(format string, args ...any) {
	s.report.Lost(fmt.Errorf("%w: %s", files.ErrCorrupt, fmt.Sprintf(format, args...)))
}

// Close unlocks the directory.
func (s *Source) Close() error {
	if s.lock == nil {
		return nil
	}
	return s.lock.Close()
}
