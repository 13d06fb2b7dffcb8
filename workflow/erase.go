package workflow

import (
	"time"

	"github.com/quern-io/quern/grains"
)

// A purge cancels scheduled messages, so an erasure tells jobs and children with ordinary ones. Those count toward
// a grain's limit on pending messages, so a run that has more than eraseBatch of them needs several turns.
const (
	eraseBatch = 200
	eraseDelay = 10 * time.Millisecond
)

// flushTag marks the job check that a queued run sends before it purges itself. The queue refuses that check only once
// the job no longer waits. The refusal arrives after any message that begins the run, so no such message can recreate
// the run after the purge.
const flushTag = "$flush"

// erasedMessage is a stored format, by which all releases recognize the fault in a history.
const erasedMessage = "the run was erased"

func faultOfErasure() *Fault { return faultOf(Canceled.Refuse(erasedMessage)) }

// erase handles Workflow.Erase.
func (r *turn) erase(none) (none, error) {
	logRepair(r.t, "workflow-erase")
	r.Erasing = true
	switch batch, more := r.nextToErase(); {
	case !more && r.Queued == nil:
		r.eraseSome(batch, more)
	case !r.Phase.Final():
		r.halt(faultOfErasure()) // its reminder follows the scheduled messages that begin jobs and children
	default:
		r.wakeAfter(0)
	}
	return none{}, nil
}

// eraseForParent erases the run once it has ended. The parent has already canceled it, so it is undone first.
func (r *turn) eraseForParent() {
	r.Erasing = true
	if r.Phase.Final() {
		r.wakeAfter(0)
	}
}

// nextToErase returns the next jobs and children that have to be told, and reports whether there are more.
func (r *turn) nextToErase() (batch []row, more bool) {
	for path, op := range r.records.From(r.t, r.Erased+"\x00") {
		if !op.isDelegated() || op.Key == "" {
			continue
		}
		if len(batch) == eraseBatch {
			return batch, true
		}
		batch = append(batch, row{path, op})
	}
	return batch, false
}

// eraseSome acts on a result of nextToErase. After the last batch, it purges the run.
func (r *turn) eraseSome(batch []row, more bool) {
	for _, one := range batch {
		op := &one.Record
		if op.End == 0 || op.Canceled { // the purge may drop the message that has stopped it already
			r.stop(one.Path, op, abandonMethod)
		}
		method[jobCheck](op.Kind, checkMethod).Send(r.t, op.Key, jobCheck{ID: r.idOf(one.Path), Erase: true})
		r.Erased = one.Path
	}
	if more {
		r.wakeAfter(eraseDelay)
		return
	}
	request, _ := r.records.Get(r.t, requestPath)
	for _, c := range request.formerChildren() {
		method[jobCheck](c.Kind, checkMethod).Send(r.t, c.Key, jobCheck{ID: c.ID, Erase: true})
	}
	r.takeCached().discard()
	// Even an ended run tells its parent, because the purge drops a Done that is waiting to be sent again.
	r.Parent.send(r.t, rawDone{Fault: faultOfErasure()})
	r.t.Purge()
}

// formerChild is a child of an earlier round. A run remembers the latest eraseBatch of them.
type formerChild struct {
	Kind    grains.Name
	Key, ID string
}

func (r *record) formerChildren() []formerChild {
	former, _ := grains.Unmarshal[[]formerChild]([]byte(r.Former)) // formerAfter has encoded it
	return former
}

// formerAfter returns record.Former for the round that follows an execution.
func (r *turn) formerAfter(x *execution) string {
	if len(x.allChildren) == 0 {
		return x.request.Former
	}
	former := x.request.formerChildren()
	for _, op := range x.allChildren {
		if op.Key != "" {
			former = append(former, formerChild{op.Kind, op.Key, r.idOf(op.path)})
		}
	}
	encoded, _ := grains.Marshal(former[max(0, len(former)-eraseBatch):]) // records have held the same strings
	return string(encoded)
}
