package actors

import (
	"log/slog"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/internal/kind"
)

// kindInfo is a kind together with the properties that the runtime needs.
type kindInfo struct {
	kind Kind

	parks          bool // the kind's calls may wait for a wake-up
	userCode       bool // the kind's handlers are the user's code
	plain          bool // the kind's calls never wait for a wake-up, and the kind has no switches and is not a Composer
	hasCollections bool // the kind declares collections, or may have done so before it was dropped
	tasks          bool // the kind has tasks
	slow           bool // the kind has slow handlers

	repeatable []string // the write methods that are harmless to run twice
	switches   []string // the methods that must succeed on a full disk

	// Each of these fields holds the kind itself if the kind implements the field's interface, and
	// is nil otherwise.
	composer   Composer
	hasher     kind.Hasher
	reader     kind.Reader
	replayer   kind.Replayer
	restricter kind.Restricter
	indexer    kind.Indexer
}

func newKindInfo(k Kind) kindInfo {
	info, state := kindInfo{kind: k}, k.New()
	info.composer, _ = k.(Composer)
	info.hasher, _ = k.(kind.Hasher)
	info.reader, _ = k.(kind.Reader)
	info.replayer, _ = k.(kind.Replayer)
	info.restricter, _ = k.(kind.Restricter)
	info.indexer, _ = k.(kind.Indexer)
	_, info.parks = state.(Canceler)
	if waiter, ok := k.(kind.Waiter); ok {
		info.parks = len(waiter.Waiting()) > 0
	}
	_, info.userCode = state.(kind.Detacher)
	_, info.hasCollections = k.(catalog.Dropped)
	if keeper, ok := k.(kind.Keeper); ok {
		info.hasCollections = len(keeper.Collections()) > 0
	}
	if declarer, ok := k.(kind.Declarer); ok {
		for _, m := range declarer.API().Methods {
			if m.Repeatable {
				info.repeatable = append(info.repeatable, m.Name)
			}
			if m.Switch {
				info.switches = append(info.switches, m.Name)
			}
		}
	}
	info.tasks = len(taskNames(k)) > 0
	info.slow = len(slowMethods(k)) > 0
	info.plain = !info.parks && info.composer == nil && len(info.switches) == 0
	return info
}

// reads reports whether a command names a read method.
func (k *kindInfo) reads(command proto.Message) bool {
	q, ok := command.(interface{ GetMethod() string })
	return ok && k.reader != nil && k.reader.Reads(q.GetMethod())
}

// isRead reports whether a call is an operation that changes nothing. The kind decides that, because a client
// that does not know a method sends it as a write. Calls that meet no obstacle need not ask.
func (s *shard) isRead(c *call) bool {
	return c.readOnly || (c.work == nil && s.rt.kinds[c.kindIndex].reads(c.command))
}

// isSwitch reports whether a call is an operation whose method is an operator's switch.
func (s *shard) isSwitch(c *call) bool {
	if c.command == nil || c.work != nil || len(s.rt.kinds[c.kindIndex].switches) == 0 {
		return false
	}
	q, ok := c.command.(interface{ GetMethod() string })
	return ok && slices.Contains(s.rt.kinds[c.kindIndex].switches, q.GetMethod())
}

// isRepeatable reports whether a command is harmless to run twice, as every read is. It then stores no result under
// its idempotency key, so that a retry runs again. For the exception, see callinfo.Info.NeedsResult.
func (k *kindInfo) isRepeatable(command proto.Message) bool {
	if !k.userCode {
		return false
	}
	q, ok := command.(interface{ GetMethod() string })
	return ok && (slices.Contains(k.repeatable, q.GetMethod()) || k.reads(command))
}

// hasUserCode reports whether any of the kinds is user-defined.
func (t kindTable) hasUserCode() bool {
	return slices.ContainsFunc(t, func(k kindInfo) bool { return k.userCode })
}

// methodName returns the name of a command's method for error and log messages. For a user-defined
// kind, the name comes from the request.
func methodName(procedure string, command proto.Message) string {
	if q, ok := command.(interface {
		GetKind() string
		GetMethod() string
	}); ok {
		return q.GetKind() + "/" + q.GetMethod()
	}
	return procedure
}

// kindTable holds the served and the dropped kinds of the catalog, under the same indexes. Two internal kinds follow
// them, which no operation can name.
type kindTable []kindInfo

func newKindTable(kinds []Kind) (t kindTable) {
	for _, k := range kinds {
		t = append(t, newKindInfo(k))
	}
	return append(t, kindInfo{kind: standIn{}}, kindInfo{kind: idempotency.SessionKind{}})
}

func (t kindTable) standInIndex() int { return len(t) - 2 }
func (t kindTable) sessionIndex() int { return len(t) - 1 }

// taskNames returns the names of a kind's tasks.
func taskNames(k Kind) []string {
	if tasker, ok := k.(kind.Tasker); ok {
		return tasker.TaskNames()
	}
	return nil
}

// keepsCollections reports whether any kind declares collections.
func (t kindTable) keepsCollections() bool {
	return slices.ContainsFunc(t, func(k kindInfo) bool { return k.hasCollections })
}

// needsSlots reports whether any kind has tasks or slow handlers.
func (t kindTable) needsSlots() bool {
	return slices.ContainsFunc(t, func(k kindInfo) bool { return k.tasks || k.slow })
}

// gathers reports whether the kind is a Gatherer, whose commands consist of independent steps.
func (t kindTable) gathers(index int) bool {
	_, ok := t[index].composer.(Gatherer)
	return ok
}

// logWarnings logs the warnings of the kinds.
func logWarnings(log *slog.Logger, kinds []Kind) {
	for _, k := range kinds {
		w, ok := k.(kind.Warner)
		if !ok {
			continue
		}
		for _, warning := range w.Warnings() {
			log.Warn("kind has a field that JSON cannot preserve; calls that set it will fail",
				slog.String("kind", k.Name()), slog.String("reason", warning))
		}
	}
}

// HasPasses reports whether any kind may need a pass, because it declares an index or a collection, or tracks its changes.
func (r *Runtime) HasPasses() bool {
	return slices.ContainsFunc(r.kinds, func(k kindInfo) bool { return k.hasCollections || (k.indexer != nil && len(k.indexer.Indexes()) > 0) })
}

// replyVersion returns the version with which the reply to a command is kept.
func (r *Runtime) replyVersion(kindIndex int, command proto.Message) uint32 {
	if replayer := r.kinds[kindIndex].replayer; replayer != nil {
		return replayer.ReplyVersion(command)
	}
	return 1
}

// These are aliases of the contract between the runtime and its kinds, which package
// internal/kind defines and documents.
type (
	// Kind is a type of grain.
	Kind = kind.Kind
	// State is the state of one grain.
	State = kind.State
	// Sizer is a State whose record can be larger than a few hundred bytes.
	Sizer = kind.Sizer
	// Undoer is a State that is too large to be copied before each turn.
	Undoer = kind.Undoer
	// Pinner is a State that can prevent its own eviction.
	Pinner = kind.Pinner
	// Canceler is a State that parks commands.
	Canceler = kind.Canceler
	// Checker is a State that can evaluate the conditions of a transaction.
	Checker = kind.Checker
	// Watchable is a State that clients can watch.
	Watchable = kind.Watchable
	// Composer is a Kind whose commands run on other grains of the same shard, atomically.
	Composer = kind.Composer
	// Gatherer is a Composer whose steps are independent.
	Gatherer = kind.Gatherer
	// Step is the part of a Composer's command that runs on one grain.
	Step = kind.Step
	// Stateless is the empty State of a Composer's grains.
	Stateless = kind.Stateless
	// Turn is passed to a handler.
	Turn = kind.Turn
	// Parked is returned by Apply if the command has no reply yet.
	Parked = kind.Parked
	// TestTurn describes a turn for testing a kind without a runtime.
	TestTurn = kind.TestTurn
)

// TurnAt returns a turn at a fixed time, for testing a kind without a runtime.
func TurnAt(key string, now int64) *Turn { return kind.TurnAt(key, now) }
