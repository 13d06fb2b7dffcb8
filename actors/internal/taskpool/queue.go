package taskpool

import (
	"context"
	"log/slog"
	"slices"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/proof"
	"github.com/quern-io/quern/actors/internal/record"
)

// PageSize is the number of entries of its queue that a shard reads at a time.
const PageSize = 128

// Scan visits the records of a shard in a range of keys, until yield returns false.
type Scan func(ctx context.Context, from, to []byte, yield func(key, value []byte) bool) error

// ReadPage returns a page of the entries after a ticket, with their labels. It also returns the
// tickets of the labels among them whose entries an earlier release has deleted.
func ReadPage(ctx context.Context, scan Scan, log *slog.Logger, after uint64) (page []record.QueuedTask, strays []uint64, err error) {
	err = scan(ctx, record.AppendTaskQueueKey(nil, after+1), []byte{record.TableTaskQueue + 1}, func(key, value []byte) bool {
		if entry, ok := record.ParseQueuedTask(key, value); ok {
			page = append(page, entry)
		} else {
			log.ErrorContext(ctx, "task queue record ignored", slog.Any("err", record.ErrKey), host.Damaged)
		}
		return len(page) < PageSize
	})
	if err != nil || len(page) == 0 {
		return nil, nil, err
	}
	from, to := record.AppendTaskLabelKey(nil, after+1), record.AppendTaskLabelKey(nil, page[len(page)-1].Ticket+1)
	next := 0
	err = scan(ctx, from, to, func(key, value []byte) bool {
		ticket, label, ok := record.ParseTaskLabel(key, value)
		if !ok {
			return true // the task still runs without its label
		}
		for page[next].Ticket < ticket {
			next++
		}
		if page[next].Ticket == ticket {
			page[next].Label = label
		} else {
			strays = append(strays, ticket)
		}
		return true
	})
	return page, strays, err
}

// Subqueue has the entries of a shard's queue that wait in the same slot queue. It keeps the first ones in memory,
// and remembers only the range of the others. Only the shard's turn may use it.
type Subqueue struct {
	// Page has fewer than two pages of entries, ordered by ticket. The shard removes those that it starts.
	Page []record.QueuedTask
	// If cursor is below lastSkipped, the subqueue has further entries in the store, whose tickets are above
	// cursor and at most lastSkipped.
	cursor, lastSkipped uint64
	// skipped has the classes of those entries.
	skipped []proof.TaskClass
}

func (l *Subqueue) behind() bool { return l.cursor < l.lastSkipped }

// HasEntries reports whether the subqueue has entries, in memory or in the store.
func (l *Subqueue) HasEntries() bool { return len(l.Page) > 0 || l.behind() }

// Add appends an entry, whose ticket must be higher than all earlier tickets.
func (l *Subqueue) Add(entry record.QueuedTask) {
	if l.behind() || len(l.Page) >= PageSize {
		l.Skip(proof.TaskSpan{TaskClass: proof.TaskClassOf(entry), After: entry.Ticket - 1, Last: entry.Ticket})
	} else {
		l.Page = append(l.Page, entry)
	}
}

// Skip adds entries without keeping them in memory.
func (l *Subqueue) Skip(span proof.TaskSpan) {
	if l.behind() {
		span.Include(proof.TaskSpan{After: l.cursor, Last: l.lastSkipped})
	} else {
		l.skipped = l.skipped[:0]
	}
	l.cursor, l.lastSkipped = span.After, span.Last
	if !slices.Contains(l.skipped, span.TaskClass) {
		l.skipped = append(l.skipped, span.TaskClass)
	}
}

// ForgetSkipped drops the entries that are not in memory.
func (l *Subqueue) ForgetSkipped() { l.lastSkipped = 0 }

// Lacks returns the range of tickets that the subqueue should read now. The range is empty unless after is below last.
func (l *Subqueue) Lacks() (after, last uint64) {
	if len(l.Page) > PageSize/2 {
		return 0, 0
	}
	return l.cursor, l.lastSkipped
}

// CatchUp takes the subqueue's own entries from the first page of a range that Lacks has returned. The read may
// have missed the entries that were skipped since then, so the caller passes the end of that range.
func (l *Subqueue) CatchUp(page []record.QueuedTask, last uint64, own func(record.QueuedTask) bool) {
	for _, entry := range page {
		if entry.Ticket <= last && own(entry) {
			l.Page = append(l.Page, entry)
		}
	}
	if len(page) == PageSize {
		last = min(last, page[PageSize-1].Ticket)
	}
	l.cursor = last
}
