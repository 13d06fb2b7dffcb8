package actors

import (
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/entries"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// maxUploads limits the number of uploads that a shard can have in progress at the same time.
	maxUploads = 64
	// An upload is abandoned once it has received no chunk for uploadIdle. The check is periodic,
	// so this can take up to twice as long.
	uploadIdle = 5 * time.Minute
)

// upload is an import of a grain's entries in several requests.
type upload struct {
	*entries.Import

	id     string
	chunks uint32      // the number of chunks that have arrived
	idle   *time.Timer // see watchUpload
}

// uploadKey identifies a grain, which may be evicted between the chunks of its upload.
type uploadKey struct {
	kind int
	key  string
}

var errUploadLost = failure.New(failure.Moving, "earlier parts of the grain's entries are missing; send all parts again")

// admitImport returns a retryable error if an import cannot run yet.
func (cs *collections) admitImport(c *call) error {
	for i := range c.steps {
		st := &c.steps[i]
		if st.Err != nil || st.Imported.Collections == nil {
			continue
		}
		if err := cs.entries.MayStore(); err != nil {
			return err
		}
		if slices.ContainsFunc(st.Imported.GetCollections(), func(c *quernv1.KeyCollection) bool { return c.GetNeeded() != 0 }) {
			if err := cs.entries.MaySubscribe(); err != nil {
				return err
			}
		}
		// Handlers read staged entries from the store, so the last chunk must wait until they are
		// committed. The replies to the earlier chunks do not always wait for that commit.
		if u := cs.uploads[uploadKey{st.KindIndex, st.Key}]; u != nil && !st.Imported.GetMore() && !u.Stored() {
			return failure.New(failure.Overloaded, "earlier parts of the grain's entries are still being stored").After(50 * time.Millisecond)
		}
	}
	return nil
}

// stage stores the entries of one chunk of an upload. It is not called for the last chunk.
func (cs *collections) stage(g *grain, st *Step, in *kind.Import) error {
	at, r := uploadKey{st.KindIndex, st.Key}, st.Imported
	u := cs.uploads[at]
	switch {
	case r.GetUploadId() == "":
		return failure.New(failure.InvalidField, "a part with entries needs an upload ID")
	case u != nil && u.id == r.GetUploadId() && u.chunks == r.GetPart()+1: // a retry
		cs.shard.gate.markDirty(g)
		return nil
	case r.GetPart() == 0:
		cs.abandonUpload(at)
		if len(cs.uploads) == maxUploads {
			return failure.New(failure.Limit, "too many large grains are being imported into one shard: limit %d", maxUploads)
		}
		u = cs.beginUpload(g, at, r.GetUploadId())
	case !u.continuesWith(r):
		return errUploadLost
	}
	size, err := u.Stage(in.KeyRecord, in.Entries)
	if err != nil {
		cs.abandonUpload(at)
		return failure.Wrap(err, failure.InvalidField, "%v", err)
	}
	u.chunks++
	cs.shard.gate.charge(size)
	cs.shard.gate.markDirty(g) // so that the reply waits for the commit
	return nil
}

// continuesWith reports whether r is the next chunk of u, which may be nil.
func (u *upload) continuesWith(r *quernv1.KeyRecord) bool {
	return u != nil && u.id == r.GetUploadId() && u.chunks == r.GetPart()
}

func (cs *collections) beginUpload(g *grain, at uploadKey, id string) *upload {
	if cs.uploads == nil {
		cs.uploads = make(map[uploadKey]*upload)
	}
	u := &upload{Import: cs.entries.NewImport(g.kind.kind.Name(), g.key), id: id}
	cs.uploads[at] = u
	cs.watchUpload(at, u)
	return u
}

// watchUpload abandons an upload once no more chunks arrive.
func (cs *collections) watchUpload(at uploadKey, u *upload) {
	chunks := u.chunks
	u.idle = cs.shard.activation.postAfter(uploadIdle, func() {
		switch {
		case cs.uploads[at] != u:
		case u.chunks == chunks && cs.shard.ownership.is(serving):
			cs.abandonUpload(at)
		default:
			cs.watchUpload(at, u)
		}
	})
}

// release stops the upload's timer and frees its data. A stopped timer still refers to u until the Go
// runtime removes it from its heap.
func (u *upload) release() {
	u.idle.Stop()
	*u = upload{}
}

// abandonUpload ends the upload to a grain, if there is one.
func (cs *collections) abandonUpload(at uploadKey) {
	if u := cs.uploads[at]; u != nil {
		delete(cs.uploads, at)
		cs.shard.gate.charge(u.Abandon())
		u.release()
		cs.shard.needsFlush = true
	}
}

// replace runs the last chunk of an import. The function apply imports the state. If apply replaces
// the state, the collections are replaced as well. The time of the export is 0 if it is unknown.
func (cs *collections) replace(g *grain, st *Step, exportedAt int64, apply func() error) error {
	r := st.Imported
	if r.Collections == nil && g.collections() == nil {
		return apply()
	}
	if r.GetPart() == 0 {
		return cs.replaceWith(cs.entries.NewImport(g.kind.kind.Name(), g.key), g, st, exportedAt, apply)
	}
	at := uploadKey{st.KindIndex, st.Key}
	if !cs.uploads[at].continuesWith(r) {
		return errUploadLost
	}
	err := cs.replaceWith(cs.uploads[at].Import, g, st, exportedAt, apply)
	cs.abandonUpload(at) // not deferred: if the program's code hangs, this goroutine loses the shard
	return err
}

// replaceWith continues replace, once the entries of all earlier chunks are in imported.
func (cs *collections) replaceWith(imported *entries.Import, g *grain, st *Step, exportedAt int64, apply func() error) error {
	r := st.Imported
	in, _ := st.Command.(*kind.Import)
	var err error
	if in.EntriesDiffer, err = imported.Finish(g.collections(), r, in.Entries); err != nil {
		return failure.Wrap(err, failure.InvalidField, "%v", err)
	}
	in.HasEntries = g.collections().HasEntries()
	if err := apply(); err != nil {
		return err
	}
	if in.Outcome == quernv1.KeyOutcome_KEY_OUTCOME_ADDED || in.Outcome == quernv1.KeyOutcome_KEY_OUTCOME_REPLACED {
		if cs.of(g).HasUnsent() {
			cs.shard.rt.log.Warn("an import has replaced a feed with unsent entries; its subscribers get only those in the file",
				slog.String("kind", g.kind.kind.Name()), slog.String("key", g.key))
		}
		if imported.HasFeed() {
			cs.shard.gate.charge(cs.of(g).NoteLost(exportedAt, cs.shard.now()))
		}
		cs.shard.gate.charge(imported.Install(cs.of(g), r, in.Entries))
		cs.shard.gate.markDirty(g)
		cs.shard.grainChanged(g)
	}
	return nil
}

// rollbackUploads ends all uploads, because a chunk may have been lost, and lets the sweep delete
// the chunks that were stored.
func (cs *collections) rollbackUploads() {
	cs.dropUploads()
	if cs.entries.ForgetImports() {
		cs.shard.sweep.StartOver()
	}
}

// dropUploads forgets all uploads and stops their timers.
func (cs *collections) dropUploads() {
	for _, u := range cs.uploads {
		u.release()
	}
	cs.uploads = nil
}
