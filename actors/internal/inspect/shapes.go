package inspect

import (
	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/storage"
)

// ShapeWriter adds the unrecorded shapes to the commits of one activation. Only the shard's turn may use it.
type ShapeWriter struct {
	from *Unrecorded
	// records holds the unrecorded shapes from when this shard takes them until their commit has ended.
	records *[]storage.Record
	// marked is set once a commit has included the mark of the build.
	marked bool
}

// Init prepares the writer.
func (w *ShapeWriter) Init(from *Unrecorded) { w.from = from }

// Take takes the records unless another shard has them, and reports whether this shard does. A shard that begins to
// serve should then commit, so that a program is recorded even if it never writes.
func (w *ShapeWriter) Take() bool {
	if w.records == nil {
		w.records = w.from.Take()
	}
	return w.records != nil
}

// Encode adds the records and the mark to a commit.
func (w *ShapeWriter) Encode(f *commit.Buffer) {
	if w.Take() {
		f.Records = append(f.Records, *w.records...)
	}
	if mark := w.from.Mark(); mark != nil && !w.marked {
		f.Records = append(f.Records, *mark)
		w.marked = true
	}
}

// Committed notes that the commit is durable.
func (w *ShapeWriter) Committed() { w.records = nil }

// Rollback leaves the records to the next commit of any shard. It may also be called when an activation ends, because
// storing the records twice does no harm.
func (w *ShapeWriter) Rollback() {
	if w.records != nil {
		w.from.Put(w.records)
		w.records = nil
	}
}
