package grains

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/writekeys"
)

// A slow handler or a task may run again. Its writes to grains stay, and the rest of its run is lost. This file makes a
// later run finish what an earlier one has begun; see docs/adr/0061-intent-logs.md. Steps and jobs are tasks.
//
// Before a run makes a write, it adds that write to its intent log (kind.IntentLog), together with its observations:
// the replies of its reads, and the times that it has been told. A later run begins with a fresh pass through the
// program's code. The logged writes that it has yet to repeat are missing. It reads the present, except at a grain with
// a missing write, whose present already has the effect of that write; see intents_probes.go.
//
// While a write is missing and an observation differs from the log, the pass must not end, make a new write, or send
// another request under a logged idempotency key. If it tries, it is discarded, and a replay takes its place: a second
// pass, which gets the logged observations until no write is missing. A run that still ends with a missing write has
// omitted it, and fails whatever it returns. Its successors may make no new write while one is missing, because each
// would leave another behind.

const (
	// maxLogBytes is the size of a log from which no further write is added to it.
	maxLogBytes = 1 << 20
	// maxObservedBytes limits the observations of a pass. Each counts observationOverhead more than its value.
	maxObservedBytes    = 256 << 10
	observationOverhead = 16
	// lateSaveTimeout limits a change of the log on which no write depends.
	lateSaveTimeout = 2 * time.Second
)

// writeState is what a log knows about a write. The values are a stored format.
type writeState byte

const (
	_              writeState = iota // the write is not in the log
	writeRequired                    // it has been applied, or may have been
	writeUnapplied                   // no try has had an effect, but a later one may
	writeRefused                     // its idempotency key has a refusal
	// writeBegun is like writeRequired, except that only the try in progress may have an effect. It is stored as writeRequired.
	writeBegun
)

// observations holds the results that a run has got for each question, in order. An empty result was too large to be kept.
type observations map[question][][]byte

// intents is one pass of a run, with the contents of its log. It is safe for concurrent use. The zero value has no
// log, and records nothing.
type intents struct {
	// These fields do not change after begin.
	log     kind.IntentLog
	id      string // of the log, unless that has the ID of the run
	run     *kind.SlowRun
	of      *method
	from    signer
	outer   context.Context // the run's context
	cancel  context.CancelCauseFunc
	replays bool // the pass is a replay
	waived  bool // the work is stuck, and an operator lets it read the present and omit writes

	mu sync.Mutex // guards the fields below
	logContents
	// missing has the required writes of earlier passes that this one has not repeated.
	missing   map[kind.Write]bool
	missingAt map[kind.Address]int // counts them for each grain
	// own has the observations of this pass. Those that the log lacks belong to the questions in unlogged.
	own      observations
	ownBytes int
	unlogged []question
	differs  bool // an observation is not the same as in the log
	adopted  bool // the observations of this pass have replaced those of earlier ones
	recalled bool // the pass has been given a logged observation
	probes   []probe
	began    bool // the pass has logged a write
	inDoubt  bool // one of its writes may have its effect only later
	barred   bool // it was denied a new write, because an earlier run has omitted one
	// advanced is set once the pass has made a call while no write was missing.
	advanced bool
	// unanswered is the latest temporary error of a missing write.
	unanswered *failure.Error
	discarded  bool
	skipped    bool // see TaskTurn.MarkSkipped

	// changes counts the changes of the contents, and the store has the first few, whose number is saved.
	changes, saved int
	saving         chan struct{} // has an element while a goroutine saves; nil until the first change
}

// errDiscarded ends a discarded pass. Its outcome is unknown, so that the program undoes nothing.
var errDiscarded = failure.Wrap(context.Canceled, failure.Canceled, "this run differs from an earlier one, and starts again with the replies that the earlier run got")

// open reads the log for the first pass of a run. The argument shared is true if runs with another identity have the same ID.
func (in *intents) open(ctx context.Context, run *kind.SlowRun, from signer, shared bool) error {
	if run.Intents == nil || (!shared && run.Intents.IsFirst()) {
		return nil
	}
	text, err := run.Intents.Read(ctx, in.idFor(from))
	if err != nil {
		run.NoteError(err)
		return err
	}
	in.decode(text)
	in.replays = in.marks&markReplayNext != 0
	return nil
}

// idFor returns the ID of a run's log. It must not ask for the run's ID needlessly, because the log may change that.
func (in *intents) idFor(from signer) string {
	if in.id != "" {
		return in.id
	}
	return from.ID()
}

// follow makes the pass the replay that takes the place of a discarded one.
func (in *intents) follow(discarded *intents) {
	discarded.mu.Lock()
	defer discarded.mu.Unlock()
	in.replays = true
	in.id, in.store = discarded.id, discarded.store
	in.writes, in.size = maps.Clone(discarded.writes), discarded.size
	in.requests = maps.Clone(discarded.requests)
	in.marks, in.unaffected = discarded.marks, maps.Clone(discarded.unaffected)
	in.seen = make(observations)
	for q, results := range discarded.seen {
		in.seen[q] = slices.Clone(results)
	}
}

// begin starts a pass, after open or follow. It returns the context of the program's code. The caller must call end.
func (in *intents) begin(ctx context.Context, run *kind.SlowRun, from signer, of *method) context.Context {
	in.log, in.run = run.Intents, run
	in.from, in.of = from, of
	in.outer = ctx
	for w, state := range in.writes {
		if state == writeRequired || state == writeBegun {
			if in.missing == nil {
				in.missing, in.missingAt = make(map[kind.Write]bool), make(map[kind.Address]int)
			}
			in.missing[w] = true
			in.missingAt[addressOf(w)]++
			in.writes[w] = writeRequired
		}
	}
	if len(in.missing) == 0 {
		in.replays = false
		return ctx
	}
	run.NoteEarlierWrite()
	in.waived = in.marks&(markOmitted|markStalled) != 0 && in.log.IsWaived(of.name)
	in.replays = in.replays && !in.waived
	if len(in.seen) > 0 {
		run.Info.Observe() // a logged reply may have depended on the user
	}
	if in.replays {
		return ctx
	}
	ctx, in.cancel = context.WithCancelCause(ctx)
	return ctx
}

func addressOf(w kind.Write) kind.Address { return kind.Address{Kind: w.Kind, Key: w.Key} }

// repeated records that a write is no longer missing, if it was. It requires the lock.
func (in *intents) repeated(w kind.Write) {
	if in.missing[w] {
		delete(in.missing, w)
		in.missingAt[addressOf(w)]--
	}
}

// mayBeDiscarded reports whether a pass that has just begun could need a replay.
func (in *intents) mayBeDiscarded() bool { return in.cancel != nil && len(in.seen) > 0 }

// replayWouldHelp reports whether a replay could make the missing writes. It requires the lock.
func (in *intents) replayWouldHelp() bool {
	return len(in.missing) > 0 && in.differs && !in.replays && !in.skipped && !in.waived
}

// discard ends a fresh pass. It requires the lock.
func (in *intents) discard() error {
	in.discarded = true
	in.cancel(errDiscarded)
	return errDiscarded
}

// try runs the program's code, and reports whether a replay must follow. It then recovers a panic, because a
// changed reply may have been the cause.
func (in *intents) try(code func()) (replay bool) {
	if in.cancel == nil {
		code()
		return false
	}
	defer func() {
		in.mu.Lock()
		defer in.mu.Unlock()
		if in.replayWouldHelp() {
			_ = in.discard()
		}
		in.cancel(nil)
		replay = in.discarded && in.outer.Err() == nil
		if replay {
			_ = recover()
		}
	}()
	code()
	return false
}

// recall returns the logged result that the pass gets for a question to some grains, or nil if the question must be asked.
func (in *intents) recall(q question, asked []kind.Address) []byte {
	in.mu.Lock()
	defer in.mu.Unlock()
	logged, next := in.seen[q], len(in.own[q])
	if in.waived || len(in.missing) == 0 || next >= len(logged) || len(logged[next]) == 0 {
		return nil
	}
	isWritten := slices.ContainsFunc(asked, func(at kind.Address) bool { return in.missingAt[at] > 0 })
	if !in.replays && (!isWritten || in.unaffected[q]) {
		return nil
	}
	in.recalled = true
	in.add(q, logged[next])
	return logged[next]
}

// observe records the result of a question that has been asked, and takes it over.
func (in *intents) observe(q question, result []byte) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.ownBytes+observationOverhead > maxObservedBytes {
		return
	}
	if in.ownBytes+observationOverhead+len(result) > maxObservedBytes {
		result = nil
	}
	if logged, next := in.seen[q], len(in.own[q]); next >= len(logged) {
		in.unlogged = append(in.unlogged, q)
	} else if len(logged[next]) > 0 && !bytes.Equal(logged[next], result) {
		in.differs = true
	}
	in.add(q, result)
}

// add appends an observation of the pass. It requires the lock.
func (in *intents) add(q question, result []byte) {
	if in.own == nil {
		in.own = make(observations)
	}
	in.own[q] = append(in.own[q], result)
	in.ownBytes += observationOverhead + len(result)
}

// noteCall is called when the pass reaches a grain. It returns an error if the pass must not.
func (in *intents) noteCall() error {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.advanced = in.advanced || len(in.missing) == 0
	if in.discarded {
		return errDiscarded
	}
	return nil
}

// intend logs the writes of one operation, and returns once that is durable. If it fails, the operation must not be
// sent. Otherwise the caller must call settle.
func (in *intents) intend(ctx context.Context, writes []kind.Write, request requestHash) error {
	in.mu.Lock()
	// Another request must not even be tried. If the earlier one had never arrived, it would be applied, and the logged
	// observations would no longer lead to it. Nor need they lead to a write that has had no effect, because runs may omit it.
	isNew := slices.ContainsFunc(writes, func(w kind.Write) bool {
		state := in.writes[w]
		return state == 0 || state == writeUnapplied || (state != writeRefused && in.requests[w] != request)
	})
	if in.discarded || (isNew && in.replayWouldHelp()) {
		defer in.mu.Unlock()
		return in.discard()
	}
	hasNewKey := slices.ContainsFunc(writes, func(w kind.Write) bool { return in.writes[w] == 0 })
	if hasNewKey && len(in.missing) > 0 && in.marks&markOmitted != 0 && !in.waived {
		defer in.mu.Unlock()
		in.barred = true
		return in.omission()
	}
	var begun []kind.Write
	for _, w := range writes {
		if state := in.writes[w]; state == writeUnapplied || (state == 0 && in.size < maxLogBytes) {
			if begun == nil {
				in.logObservations()
				in.forgetUnaffected()
				in.began = true
			}
			in.setState(w, writeBegun, request)
			begun = append(begun, w)
		}
	}
	change := in.changes
	in.mu.Unlock()

	err := in.save(ctx, change)
	if err == nil {
		return nil
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, w := range begun {
		if in.writes[w] == writeBegun {
			in.setState(w, writeUnapplied, request)
		}
	}
	return err
}

// logObservations adds the observations of the pass to the log. If the pass has made all required writes, its
// observations lead to them too, and replace the earlier ones. It requires the lock.
func (in *intents) logObservations() {
	if len(in.missing) == 0 && (in.differs || !in.adopted) {
		in.replaceSeen(in.own)
		in.differs, in.adopted = false, true
		in.changed()
	}
	for _, q := range in.unlogged {
		if next := len(in.seen[q]); next < len(in.own[q]) && in.size < maxLogBytes {
			in.appendSeen(q, in.own[q][next])
			in.changed()
		}
	}
	in.unlogged = in.unlogged[:0]
}

// setState changes the state and the request of a write. It requires the lock.
func (in *intents) setState(w kind.Write, state writeState, request requestHash) {
	if in.putWrite(w, state, request) {
		in.changed()
	}
}

// changed counts a change of the log. It requires the lock.
func (in *intents) changed() {
	in.changes++
	if in.saving == nil {
		in.saving = make(chan struct{}, 1)
	}
}

// settle records the results of an operation's writes. It returns an error if they make it discard the pass.
func (in *intents) settle(ctx context.Context, writes []kind.Write, request requestHash, results []error) (err error) {
	in.mu.Lock()
	before := in.changes
	for i, w := range writes {
		if in.missing[w] && errors.Is(results[i], failure.IDReused) && in.replayWouldHelp() {
			err = in.discard()
		}
		in.settleOne(w, request, results[i])
	}
	changed := in.changes > before
	in.mu.Unlock()
	if changed {
		in.saveLate(ctx)
	}
	return err
}

// settleOne records the result of a write. It requires the lock.
func (in *intents) settleOne(w kind.Write, request requestHash, err error) {
	state := in.writes[w]
	e, _ := errors.AsType[*failure.Error](err)
	reused := errors.Is(err, failure.IDReused)
	in.inDoubt = in.inDoubt || failure.OutcomeOf(err) == failure.Unknown
	switch {
	case state == 0: // the log is full
	case state == writeRefused && err != nil: // its key has a refusal, so even a try without a reply was not applied
	case !reused && (err == nil || errors.Is(err, failure.Purged) || failure.OutcomeOf(err) == failure.Unknown):
		in.setState(w, writeRequired, request)
		in.repeated(w)
	case writekeys.IsResult(err) && (e.Reason == failure.Refused || e.Reason == failure.ConditionFailed):
		in.setState(w, writeRefused, request)
		in.repeated(w)
	case state == writeBegun:
		in.setState(w, writeUnapplied, request)
	case reused: // an earlier pass has made another write with this key
	case e != nil && e.Reason != failure.Refused && (e.Retryable() || (tag.Blocked | tag.ReadOnly).In(e)):
		in.unanswered = e // the program may conclude that nothing was done, although an earlier try was applied
	default: // an error that may last must not keep the run from ending
		in.repeated(w)
	}
}

// mayReplace is called if the writes of an operation have got ID_REUSED. It reports whether their key holds a refusal, and
// they may be made as the writes in next instead. They may not while an earlier run's fallback could be missing.
func (in *intents) mayReplace(reused, next []kind.Write, isTransaction bool) (may bool, discarded error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(reused) == 0 {
		return false, nil
	}
	refused := in.writes[reused[0]] == writeRefused
	if isTransaction { // the refused one may have had other grains
		for w, state := range in.writes {
			refused = refused || (state == writeRefused && w.IdempotencyKey == reused[0].IdempotencyKey)
		}
	}
	if !refused {
		return false, nil
	}
	for _, w := range reused {
		if in.missing[w] { // an earlier run has tried the same transaction, and has got no reply
			in.setState(w, writeRefused, in.requests[w])
			in.repeated(w)
		}
	}
	switch {
	case len(in.missing) == 0 || in.writes[next[0]] != 0:
		return true, nil
	case in.replayWouldHelp():
		return false, in.discard()
	default:
		return false, nil
	}
}

// excuse records that the pass has made a write through Afresh, which may have the same key as a missing one.
func (in *intents) excuse(writes []kind.Write) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, w := range writes {
		in.repeated(w)
	}
}

// save returns once the change with the given number is durable. Concurrent writes share their commits.
func (in *intents) save(ctx context.Context, change int) error {
	in.mu.Lock()
	saving, saved := in.saving, in.saved >= change
	in.mu.Unlock()
	if saved {
		return nil
	}
	if ctx.Err() != nil {
		return notSent(ctx)
	}
	select {
	case saving <- struct{}{}:
		defer func() { <-saving }()
	case <-ctx.Done():
		return notSent(ctx)
	}

	in.mu.Lock()
	if in.saved >= change {
		in.mu.Unlock()
		return nil
	}
	change = in.changes
	text, unchanged := in.encode()
	in.mu.Unlock()
	if err := in.log.Write(ctx, in.idFor(in.from), in.run.Message, text, unchanged); err != nil {
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.saved = change
	return nil
}

// notSent returns the error of a write whose context has ended before its intent was stored.
func notSent(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return failure.Wrap(ctx.Err(), failure.DeadlineExceeded, "deadline exceeded before the operation started")
	}
	return failure.Wrap(ctx.Err(), failure.Canceled, "canceled before the operation started")
}

// saveLate saves all changes, even if ctx has ended. If it fails, the log only demands more of later runs than it needs to.
func (in *intents) saveLate(ctx context.Context) {
	in.mu.Lock()
	change, saved := in.changes, in.saved == in.changes
	in.mu.Unlock()
	if saved {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lateSaveTimeout)
	defer cancel()
	_ = in.save(ctx, change)
}

// skip implements TaskTurn.MarkSkipped.
func (in *intents) skip() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.skipped = true
}

// isSkipped reports whether skip has been called.
func (in *intents) isSkipped() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.skipped
}
