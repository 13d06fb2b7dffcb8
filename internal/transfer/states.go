package transfer

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A file lists the work that was pending when it was exported. The store in which that work was pending
// goes on to do it, and keeps no record of that. So an import into the same store, or into a restored
// copy, cannot tell which work it would repeat. It must either leave the work out, or be refused.

// skips reports whether the import leaves out all keys of a kind. A lock that is put back would
// return to holders that have lost it, and a transaction has only stored results.
func (i *Importer) skips(kind string) bool {
	return i.StatesOnly.Given && (kind == handles.KindLock || kind == handles.KindTransaction)
}

// keepState removes everything but the state and the collections from a line of the file.
func keepState(kind string, record *quernv1.KeyRecord) (err error) {
	record.Answers = nil
	record.Guards = nil
	record.Messages = nil
	if kind != handles.KindMap {
		return nil
	}
	var entry storev1.MapState
	if err := proto.Unmarshal(record.GetState(), &entry); err != nil {
		return err
	}
	// The node replaces the version 1 with a new one, so its epoch need not be above the file's.
	entry.Version = min(entry.GetVersion(), 1)
	record.State, err = proto.Marshal(&entry)
	return err
}

// checkWork returns an error if the import of a key could repeat work.
func (i *Importer) checkWork(ctx context.Context, kind string, line int, record *quernv1.KeyRecord) error {
	unsent := slices.IndexFunc(record.GetCollections(), hasUnsent)
	if i.RepeatedWork.Given || (unsent < 0 && len(record.GetMessages()) == 0) {
		return nil
	}
	if err := i.learnStore(ctx); err != nil {
		return err
	}
	exporter, _ := hex.DecodeString(i.head.Store) // a malformed ID matches no store
	own := i.isTarget(exporter)
	var problem string
	switch {
	case unsent >= 0 && (own || i.StatesOnly.Given):
		problem = fmt.Sprintf("the feed %.100q has entries that were waiting for its subscribers, who may have received them since and would get them again; "+
			"leave the grain out or use another export, or use %s to accept that", record.GetCollections()[unsent].GetName(), i.RepeatedWork.Name)
	case own || slices.ContainsFunc(record.GetMessages(), i.sentInTarget):
		problem = fmt.Sprintf("its messages, reminders or tasks come from this store, which may have run them since and would run them again; "+
			"use %s to import only states and collections, or %s if you are sure that they have not run", i.StatesOnly.Name, i.RepeatedWork.Name)
	default:
		return nil
	}
	b := &importBatch{kind: kind}
	b.add(line, record)
	return b.lineError(0, failure.ConditionFailed, problem)
}

// hasUnsent reports whether a subscriber of a feed may have yet to be sent an entry.
func hasUnsent(c *quernv1.KeyCollection) bool {
	return c.GetNeeded() != 0 && c.GetNeeded() <= c.GetLast()
}

// sentInTarget recognizes a message of the target even if it has passed through another store.
func (i *Importer) sentInTarget(m *storev1.MessageRecord) bool {
	return i.isTarget(m.GetStoreId()) || i.isTarget(m.GetTask().GetStoreId())
}

// isTarget reports whether an ID belongs to the target's store, or to a copy of that store.
func (i *Importer) isTarget(store []byte) bool {
	return len(store) > 0 && wire.SameLineage(store, i.targetStore)
}

// learnStore asks the target for the ID of its store, unless that is known.
func (i *Importer) learnStore(ctx context.Context) error {
	if i.targetStore != nil {
		return nil
	}
	a, err := i.CompareKeys(ctx, &quernv1.TransferServiceCompareRequest{Kind: handles.KindLock})
	i.targetStore = a.GetStoreId()
	return err
}
