package backups

import (
	"context"
	"errors"
	"fmt"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
	"github.com/quern-io/quern/storage/embedded/salvage"
	"github.com/quern-io/quern/storage/replicated"
)

func (r *restorer) report() salvage.Report {
	return salvage.Report{Lost: r.Damaged, KeyName: actors.DescribeRecord}
}

// fromDataDir saves everything readable from the data directory of a stopped node.
func (r *restorer) fromDataDir(ctx context.Context, from string) (info Info, err error) {
	info = Info{Path: from, Salvaged: true}
	switch {
	case r.Damaged == nil:
		return info, fmt.Errorf("%w in %s, which looks like a data directory: to save what is readable in it, pass --skip-damaged", backup.ErrNone, from)
	case !r.At.IsZero():
		return info, fmt.Errorf("%w: %s is a data directory, which has only its latest state: pass the target of a continuous backup to restore a time", ErrConfig, from)
	case !r.DryRun && sameDir(from, r.data):
		return info, fmt.Errorf("%w: %s cannot be saved into itself: pass a new directory as --data, preferably on another disk", ErrConfig, from)
	}
	source, err := salvage.Open(ctx, r.fsys, from, replicated.SalvageLog(), r.report())
	if err != nil {
		return info, err
	}
	defer func() { err = errors.Join(err, source.Close()) }()
	info.MadeAt, info.Replica = source.Time(), source.Replica
	progress := func(shards uint32) { r.count("save")(int64(shards), int64(source.Shards)) }
	if r.DryRun {
		info.Bytes, err = source.CopyTo(ctx, nil, progress)
		return info, err
	}
	o := embedded.Options{Dir: r.data, FS: r.fsys, ClusterID: source.ClusterID, Shards: source.Shards}
	err = embedded.Restore(ctx, o, nil, func(ctx context.Context, s storage.Store) (err error) {
		if info.Bytes, err = source.CopyTo(ctx, s, progress); err != nil {
			return err
		}
		return r.prepare(ctx, s)
	})
	return info, err
}
