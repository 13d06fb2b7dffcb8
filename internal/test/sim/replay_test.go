package sim_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
	backupfiles "github.com/quern-io/quern/storage/embedded/backup"
	"github.com/quern-io/quern/storage/embedded/segments"
)

// This file checks the log of a continuous backup record by record, whatever workload has written it.

const (
	logDir = backupDir + "/log/"
	// replayedPairs is the most pairs of backups that each phase compares.
	replayedPairs = 2

	equalReplay   path = "log that leads from one backup to another"
	nextShipper   path = "log that another shipper continues"
	rivalShippers path = "commits that two shippers have shipped"
)

// checkReplay checks that the log leads from a backup to exactly the records of the next one.
func (w *world) checkReplay(d dice, files vfs.FS) bool {
	names, _ := files.List(backupDir) // cannot fail after a restore
	slices.Sort(names)
	var pairs [][2]*backupfiles.Backup
	var previous *backupfiles.Backup
	for _, name := range names {
		b, err := backupfiles.Find(files, files.PathJoin(backupDir, name))
		if err != nil || b.Point().Chain == "" {
			continue
		}
		if previous != nil && previous.Point().Chain == b.Point().Chain && previous.Point().Before(b.Point()) {
			pairs = append(pairs, [2]*backupfiles.Backup{previous, b})
		}
		previous = b
	}
	for _, i := range d.Perm(min(len(pairs), 2*replayedPairs))[:min(len(pairs), replayedPairs)] { // the early ones have the faults
		from, to := pairs[i][0], pairs[i][1]
		got, err := w.replay(files, from, to.Point())
		if errors.Is(err, segments.ErrUnreachable) { // a gap has ended the chain before the backup
			continue
		}
		want, errWant := w.replay(files, to, to.Point())
		if err := errors.Join(err, errWant); err != nil {
			w.violate("the log after %s is not replayed: %v", from.Dir, err)
			return false
		}
		w.take(equalReplay)
		for _, key := range slices.Concat(slices.Collect(maps.Keys(got)), slices.Collect(maps.Keys(want))) {
			if got[key] != want[key] {
				w.violate("the log leads from %s to %.60q for %q, but %s has %.60q", from.Dir, got[key], key, to.Dir, want[key])
				return false
			}
		}
	}
	return true
}

// replay returns the records of a backup after the log has been replayed up to a point. Each value has a
// prefix, which tells an empty one from a missing one.
func (w *world) replay(files vfs.FS, b *backupfiles.Backup, to segments.Point) (map[string]string, error) {
	records := make(map[string]string)
	dir := fmt.Sprint("/replayed", w.past.stores.Add(1))
	return records, b.Restore(context.Background(), dir, func(backupfiles.Progress) {}, func(ctx context.Context, s storage.Store) error {
		if err := replayInto(ctx, s, segments.Dir{FS: files, Path: backupDir}, b.Point(), to); err != nil {
			return err
		}
		for shard := range s.Info().Shards {
			err := s.Scan(ctx, shard, nil, nil, func(key, value []byte) bool {
				records[fmt.Sprint(shard, " ", string(key))] = "=" + string(value)
				return true
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func replayInto(ctx context.Context, s storage.Store, place segments.Place, from, to segments.Point) error {
	if from == to {
		return nil
	}
	r, err := segments.NewReplayer(ctx, s)
	if err != nil {
		return err
	}
	log, err := segments.List(ctx, place, from)
	if err != nil {
		return err
	}
	_, err = log.Follow(ctx, segments.Stop{Point: from}, segments.Goal{Position: to.Position}, func(c segments.Commit) error { return r.Add(ctx, c) })
	if err != nil {
		return err
	}
	return r.Flush(ctx)
}

// countShippers counts how the shippers have taken turns, according to the keys of the segments.
func (w *world) countShippers(files vfs.FS) {
	const last, after, writer = 0, 1, 5 // the parts of a key's last element
	var previous []string
	var chain string
	_ = segments.Dir{FS: files, Path: backupDir}.Walk(context.Background(), "log/", "", func(key string) bool { // a restore has listed them too
		if strings.HasSuffix(key, ".tmp") {
			return true
		}
		parts, own := strings.Split(filepath.Base(key), "-"), filepath.Dir(filepath.Dir(key))
		if own == chain && parts[writer] != previous[writer] {
			w.take(nextShipper)
			if parts[after] < previous[last] {
				w.take(rivalShippers)
			}
		}
		previous, chain = parts, own
		return true
	})
}
