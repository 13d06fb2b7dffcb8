// Package keyimport takes apart the requests that bring keys from another store, and collects the keys that need
// several requests.
//
// A request has many keys of one shard, which [Kind] turns into independent operations. A large state or value
// arrives in [Chunks], which stay in memory. The entries of large collections arrive as [Uploads], which are stored
// at once, but belong to their grain only from the last request. The runtime gives the grains their turns.
package keyimport

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/schedule"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Kind is the kind of the import command. Its grains have no state.
type Kind struct{}

// Name implements kind.Kind.
func (Kind) Name() string { return invoke.KindTransfer }

// New implements kind.Kind.
func (Kind) New() kind.State { return kind.Stateless{} }

// maxImported is the maximum number of keys in one command.
const maxImported = 10_000

// Compose implements kind.Composer.
func (Kind) Compose(command, reply proto.Message) ([]kind.Step, error) {
	q, ok := command.(*quernv1.TransferServiceImportRequest)
	if _, okay := reply.(*quernv1.TransferServiceImportResponse); !ok || !okay {
		return nil, failure.New(failure.UnknownMethod, "%T with reply %T is not an import", command, reply)
	}
	if len(q.GetKeys()) > maxImported {
		return nil, failure.New(failure.InvalidField, "too many keys: %d, limit %d", len(q.GetKeys()), maxImported)
	}
	steps, imports := make([]kind.Step, len(q.GetKeys())), make([]kind.Import, len(q.GetKeys()))
	for i, imported := range q.GetKeys() {
		imports[i] = kind.Import{KeyRecord: imported, Overwrite: q.GetOverwrite()}
		imports[i].Versioned = len(imported.GetExpectedVersion()) > 0
		steps[i] = kind.Step{Kind: q.GetKind(), Key: imported.GetKey(), Command: &imports[i], Reply: reply, Imported: imported}
	}
	return steps, nil
}

// Gather implements kind.Gatherer.
func (Kind) Gather(steps []kind.Step, reply proto.Message) {
	a, _ := reply.(*quernv1.TransferServiceImportResponse)
	a.Outcomes = make([]quernv1.KeyOutcome, len(steps))
	for i := range steps {
		if err := steps[i].Err; err != nil {
			a.Failures = append(a.Failures, invoke.AddFailure(i, err))
		} else if in, ok := steps[i].Command.(*kind.Import); ok {
			a.Outcomes[i] = in.Outcome
		}
	}
}

// maxPartialStates is how many partly received states a shard keeps.
const maxPartialStates = 16

// Chunks has the chunks that a shard has received so far of each state, or of an entry's large value. The zero value
// is empty.
type Chunks struct{ received map[partialState][]byte }

// partialState names the chunks that belong together.
type partialState struct {
	grain  kind.Address // the stored address, because the grain may be evicted between its chunks
	upload string       // keeps concurrent imports of one grain apart
}

// Join takes one record of a grain of the given kind. If that has the last chunk, Join stores the whole state or value
// in the import. It fails with MOVING if it lacks earlier chunks.
func (cs *Chunks) Join(g kind.Address, of kind.Kind, in *kind.Import) (err error) {
	if in.GetStateSize() == 0 {
		return nil
	}
	name := partialState{grain: g, upload: in.GetUploadId()}
	isValue := kind.HasUploadedValue(in.KeyRecord)
	if in.GetMore() && !isValue {
		before := cs.received[name]
		if len(cs.received) >= maxPartialStates || cs.received == nil {
			cs.received = make(map[partialState][]byte)
		}
		cs.received[name] = slices.Concat(before, in.GetState())
		return nil
	}
	before := cs.received[name]
	delete(cs.received, name)
	if len(before)+len(in.GetState()) != int(in.GetStateSize()) {
		return failure.New(failure.Moving, "part of the state is missing; send all parts again")
	}
	in.KeyRecord = kind.WithUpload(in.KeyRecord, slices.Concat(before, in.GetState()))
	if isValue {
		in.Entries, err = kind.ConvertEntries(of, in.KeyRecord)
	}
	return err
}

// NeedsInbox reports whether the import of a key may add messages to its grain: those that the key brings, or the
// reminders of feeds that have a period. Either argument may be nil.
func NeedsInbox(of kind.Indexer, imported *quernv1.KeyRecord) bool {
	return imported != nil && (len(imported.GetMessages()) > 0 || (of != nil && of.Periods() != ""))
}

// storeIDBytes is the size of a store's ID.
const storeIDBytes = 16

// CheckMessages returns an error if an imported task or periodic reminder is invalid, or if the user,
// the metadata or the store ID of any imported message is invalid.
func CheckMessages(kinds *catalog.Catalog, of kind.Address, messages []*storev1.MessageRecord) error {
	index := kinds.Index(of.Kind)
	for _, m := range messages {
		task, repeat, problem := m.GetTask(), m.GetRepeat(), ""
		switch _, invalid := callinfo.DecodeExtended(m.GetInfo()); {
		case invalid != nil:
			problem = invalid.Message
		case len(m.GetStoreId()) != 0 && len(m.GetStoreId()) != storeIDBytes:
			problem = fmt.Sprintf("its store ID has %d bytes, but must have %d", len(m.GetStoreId()), storeIDBytes)
		case task == nil && repeat == nil:
			continue
		case m.GetKey() != of.Key || m.GetFromKey() != of.Key || kinds.Index(m.GetKind()) != index || kinds.Index(m.GetFromKind()) != index:
			problem = "its sender and its recipient must both be the imported grain"
		case task != nil && repeat != nil, m.GetRefusal() != nil, m.GetDueAtMs() <= 0, m.GetNextAtMs() <= 0:
			problem = "it must be a task or a periodic reminder, but not both; it must have a due time and a time for its next attempt, and must not have been refused"
		case task != nil && !strings.HasPrefix(m.GetMethod(), kind.TaskPrefix), repeat != nil && !strings.HasPrefix(m.GetMethod(), kind.TickPrefix):
			problem = "the method of a task must start with " + kind.TaskPrefix + " and the method of a periodic reminder with " + kind.TickPrefix
		case task != nil && !task.GetEnded() && (task.GetTimeoutMs() < 1 || task.GetTimeoutMs() > kind.MaxTaskTimeout.Milliseconds()):
			problem = fmt.Sprintf("its timeout is %d ms, but must be between 1 and %d ms", task.GetTimeoutMs(), kind.MaxTaskTimeout.Milliseconds())
		case task != nil && len(task.GetStoreId()) != storeIDBytes:
			problem = fmt.Sprintf("its store ID has %d bytes, but must have %d", len(task.GetStoreId()), storeIDBytes)
		case repeat != nil:
			if _, err := schedule.Parse(repeat.GetSchedule()); err != nil {
				problem = err.Error()
			}
		}
		if problem != "" {
			return failure.New(failure.InvalidField, "cannot import the message %.100q: %s", m.GetMethod(), problem)
		}
	}
	return nil
}
