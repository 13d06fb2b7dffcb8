package replicated

import (
	"context"
	"errors"

	"github.com/quern-io/quern/storage/embedded"
)

// Snapshot takes a snapshot for a backup. The snapshot includes every commit that any replica has
// acknowledged. The snapshot has the format of the embedded store, so a restored backup can be
// used by a single node or passed to Adopt. Snapshot does not block commits. Snapshot returns
// embedded.ErrSnapshot, ErrNoMajority, ErrClosed, the context's error or a file system error.
func (s *Store) Snapshot(ctx context.Context) (*embedded.Snapshot, error) {
	bounded, end, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	d, ok := s.disk.(*dirDisk)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	if err := s.group.barrier(bounded); err != nil {
		return nil, err
	}
	if !s.snapshotting.TryLock() {
		return nil, embedded.ErrSnapshot
	}
	applied := d.Applied()
	n, err := embedded.NewSnapshot(ctx, embedded.SnapshotSource{
		FS: d.o.fs, Dir: d.o.dir, Info: s.info, Reserve: d.space.Reserve(), States: d.link, Closed: s.snapshotting.Unlock,
		Damaged: d.damage,
	})
	if err != nil {
		return nil, err
	}
	// Entries without records, such as that of an election, need no checkpoint, but the snapshot includes them.
	n.Position = max(n.Position, applied)
	return n, nil
}

// link creates a copy of the state database in dir, as of the last Apply, and returns the copy's
// position. The copy's tables are hard links to the replica's tables.
func (d *dirDisk) link(ctx context.Context, dir string) (position uint64, err error) {
	d.asking <- struct{}{}
	defer func() { <-d.asking }()
	d.applying.Lock()
	if err := d.freezeAll(); err != nil {
		d.applying.Unlock()
		return 0, err
	}
	db, position := d.acquire(), d.frozen
	defer db.Release()
	taken := db.Ask(dir, position)
	d.applying.Unlock()
	return position, taken.Wait(ctx)
}
