package actors

import (
	"context"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/storage"
)

// shapes stores the shapes of the node's kinds, if the store lacks them; see [Runtime.CheckTypes]. A
// node can write only to its own shards, so the records join its first commit, in whichever shard that is.
type shapes struct {
	part

	// records holds the unrecorded shapes from when this shard takes them until their commit has ended.
	records *[]storage.Record
	// marked is set once a commit has included the mark of the build.
	marked bool
}

// start asks for a commit, so that a program is recorded even if it never writes.
func (sh *shapes) start() {
	if sh.take() {
		sh.shard.gate.force()
		sh.shard.needsFlush = true
	}
}

// take reports whether the shard has the records, after taking them if no other shard has.
func (sh *shapes) take() bool {
	if sh.records == nil {
		sh.records = sh.shard.rt.unrecorded.Take()
	}
	return sh.records != nil
}

func (sh *shapes) encode(f *commit.Buffer) {
	if sh.take() {
		f.Records = append(f.Records, *sh.records...)
	}
	if mark := sh.shard.rt.unrecorded.Mark(); mark != nil && !sh.marked {
		f.Records = append(f.Records, *mark)
		sh.marked = true
	}
}

func (sh *shapes) committed() { sh.records = nil }

// rollback leaves the records to the next commit of any shard.
func (sh *shapes) rollback() {
	if sh.records != nil {
		sh.shard.rt.unrecorded.Put(sh.records)
		sh.records = nil
	}
}

// reset is like rollback, because storing the records twice does no harm.
func (sh *shapes) reset() { sh.rollback() }

// AwaitCommits waits for the commits that the shards have asked for, such as the commit of new shapes.
func (r *Runtime) AwaitCommits(ctx context.Context) error { return r.commitShards(ctx, r.shards...) }
