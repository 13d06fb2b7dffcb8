package actors

import (
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// refuseDeletion returns an error if the deletion in sent[at] would cancel a task or a message to another grain, which
// the program has not canceled by name. The messages before the deletion come from earlier steps of a transaction.
func (ml *mail) refuseDeletion(g *grain, ib *inbox, sent []kind.Message, at int) error {
	isOther := func(of, key string) bool { return !ml.shard.rt.catalog.IsGrain(g.storedAddress(), of, key) }
	for i := at - 1; i >= 0; i-- {
		one := &sent[i]
		if one.Cancel && one.Name == "" { // an earlier deletion has dealt with the rest
			return nil
		}
		if one.Due != 0 && (one.Timeout != 0 || isOther(one.Kind, one.Key)) && !kind.Cancels(sent[i+1:], one.Name) {
			return deletionLoses(one.Timeout != 0, one.Kind, one.Method)
		}
	}
	for msg := range ib.schedule.All {
		isTask := msg.GetTask() != nil && msg != ml.handling // until the grain has received its result
		if msg.reminder && !msg.GetTask().GetCanceled() && (isTask || isOther(msg.GetKind(), msg.GetKey())) && !kind.Cancels(sent, msg.GetName()) {
			return deletionLoses(isTask, msg.GetKind(), msg.handler())
		}
	}
	if method := ib.anySurplus(); method != "" {
		return deletionLoses(true, ml.shard.rt.catalog.CurrentName(g.kind.kind.Name()), strings.TrimPrefix(method, kind.TaskPrefix))
	}
	return nil
}

func deletionLoses(isTask bool, of, method string) error {
	what := "the delayed message"
	if isTask {
		what = "the task"
	}
	return failure.New(failure.HandlerFailed, "t.Delete() would cancel %s %s/%s, so the change was undone; "+
		"delete the grain once that has ended, or call t.DeleteAndCancel() instead", what, of, method)
}
