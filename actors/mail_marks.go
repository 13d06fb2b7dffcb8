package actors

import (
	"math"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
)

// A purge, a deletion and an expiry also affect the messages that are only in the store, which may be too many for one
// commit. So each of them stores a mark, and the messages are changed when their page is read; see record.InboxMarks.

// markOverflow stores one of the marks, for the messages up to a number.
func (ml *mail) markOverflow(g *grain, ib *inbox, mark, upTo uint64) {
	o, at := ib.overflow, g.address()
	if i := slices.IndexFunc(ib.changed, func(msg *message) bool { return msg.number == mark }); i >= 0 {
		o.marks[mark] = ib.changed[i] // a commit must not both delete and write the mark
		o.marks[mark].gone = false
	} else if o.marks[mark] == nil {
		o.marks[mark] = &message{number: mark}
	}
	record.MarkMessages(&o.marks[mark].MessageRecord, at.kind, at.key, upTo)
	ml.addToCommit(g, ib, o.marks[mark])
	ml.noteBacklog(g, ib)
}

// markedUpTo returns the highest number that a mark affects, or 0.
func (o *overflow) markedUpTo(mark uint64) uint64 {
	if o == nil || o.marks[mark] == nil {
		return 0
	}
	return o.marks[mark].GetOriginNumber()
}

func (o *overflow) allMarks() (all record.InboxMarks) {
	for mark := range all {
		all[mark] = o.markedUpTo(uint64(mark))
	}
	return all
}

// isMarked reports whether a mark has yet to be applied to a message, which must then not be loaded in another way.
func (o *overflow) isMarked(msg *message) bool {
	if o == nil {
		return false
	}
	marks := o.allMarks()
	return marks.Removes(&msg.MessageRecord, msg.number) || marks.Outlives(&msg.MessageRecord, msg.number)
}

// addRefilled adds a message from a page of the overflow to its inbox, or deletes it.
func (ml *mail) addRefilled(g *grain, ib *inbox, msg *message) {
	marks := ib.overflow.allMarks()
	if marks.Removes(&msg.MessageRecord, msg.number) {
		msg.gone = true
		ml.addToCommit(g, ib, msg)
		return
	}
	ml.addLoaded(g, ib, msg)
	if marks.Outlives(&msg.MessageRecord, msg.number) {
		msg.Task.AfterExpiry = true
		ml.addToCommit(g, ib, msg)
	}
}

// trimMarks deletes the marks whose messages have all been read.
func (ml *mail) trimMarks(g *grain, ib *inbox) {
	o := ib.overflow
	for number, mark := range o.marks {
		if mark == nil {
			continue
		}
		first := uint64(math.MaxUint64)
		for sp := range o.spans {
			if sp.ofTasks || number == record.PurgedMessages {
				first = min(first, sp.from)
			}
		}
		if first > mark.GetOriginNumber() {
			o.marks[number], mark.gone = nil, true
			ml.addToCommit(g, ib, mark)
		}
	}
}
