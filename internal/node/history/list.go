package history

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/quern-io/quern/actors/stored"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/text/moment"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/segments"
)

// The defaults and the limit of a request.
const (
	defaultPeriod            = time.Hour
	defaultStates, maxStates = 100, 10_000
)

// List implements HistoryService.List.
func (s *Service) List(ctx context.Context, in *quernv1.HistoryServiceListRequest) (*quernv1.HistoryServiceListResponse, error) {
	k, err := s.cfg.Kinds.Find(in.GetKind())
	if err := cmp.Or(err, keyspace.Check(in.GetKey()), checkPeriod(in.GetSinceMs(), in.GetUntilMs())); err != nil {
		return nil, err
	}
	if in.GetLimit() > maxStates {
		return nil, failure.New(failure.InvalidField, "too many states: %d, limit %d", in.GetLimit(), maxStates)
	}
	leave, err := enter(ctx, s.listing)
	if err != nil {
		return nil, err
	}
	defer leave()
	since := cmp.Or(in.GetSinceMs(), cmp.Or(in.GetUntilMs(), time.Now().UnixMilli())-defaultPeriod.Milliseconds())
	log, err := s.cfg.Backups.OpenLog(ctx, time.UnixMilli(since))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	began := log.Began.UnixMilli()
	l := &lister{
		kind: k, key: in.GetKey(), limit: int(cmp.Or(in.GetLimit(), defaultStates)),
		since: max(since, began), until: cmp.Or(in.GetUntilMs(), math.MaxInt64),
	}
	if l.until < began {
		return nil, tooEarly(log.Gap, began)
	}
	end, err := log.End(ctx)
	if err != nil {
		return nil, err
	}
	if l.grain, err = k.Read(ctx, log, l.key); err != nil {
		return nil, err
	}
	if _, err := log.Skim(ctx, log.Start, end, l.wants, l.take); err != nil {
		return nil, err
	}
	out := l.response()
	out.Gap = log.Gap
	return out, nil
}

// tooEarly returns the error for a time before the start of the log; see backups.Log.Gap.
func tooEarly(gap string, began int64) error {
	first := moment.Format(time.UnixMilli(began))
	if gap == "" {
		return failure.New(failure.ConditionFailed, "the history begins at %s, with the oldest backup", first)
	}
	return failure.New(failure.ConditionFailed,
		`the history begins at %s, because %s; to go further back, restore a copy as "quern help history" describes`, first, gap)
}

// lister collects the states of one grain from a log.
type lister struct {
	kind *stored.Kind
	key  string
	// The period includes both ends.
	since, until int64
	limit        int

	clock clock
	grain stored.Grain // as of the last commit
	// begun is set once the state at the start of the period has been kept.
	begun bool
	// kept has the last states, whose sizes add up to bytes.
	kept     []keptState
	bytes    int
	omitted  uint64
	purgedAt int64
}

type keptState struct {
	grain   stored.Grain
	at      int64
	initial bool
}

// wants reports whether a segment is needed. After the period, only purges matter, unless a clock
// was set back.
func (l *lister) wants(s segments.Segment) bool {
	return int64(l.clock) <= l.until || s.Marks > 0 || s.Until.UnixMilli() < int64(l.clock)
}

func (l *lister) take(c segments.Commit) error {
	at := l.clock.at(c)
	if at > l.since {
		l.begin()
	} else if len(l.kept) > 0 && l.kept[0].initial { // a clock was set back, so the state at the start is unknown
		l.bytes -= l.kept[0].grain.Size()
		l.kept = l.kept[1:]
		l.begun = len(l.kept) > 0
	}
	changed, purged := false, false
	shard := l.kind.Shard(l.key)
	for b := range c.Batches {
		for i := 0; i < len(b.Records) && b.Shard == shard; i++ {
			if key, role := l.kind.Owner(&b.Records[i]); string(key) == l.key {
				changed = l.kind.Apply(&l.grain, role, &b.Records[i]) || changed
				purged = purged || role == stored.Purge
			}
		}
	}
	if purged && l.begun {
		l.kept = nil
		l.bytes, l.omitted = 0, 0
		l.purgedAt = at
	}
	if changed && l.begun && at <= l.until {
		l.keep(keptState{grain: l.grain, at: at})
	}
	return nil
}

// begin keeps the state at the start of the period, unless that has been done.
func (l *lister) begin() {
	if !l.begun {
		l.begun = true
		l.keep(keptState{grain: l.grain, at: l.since, initial: true})
	}
}

// keep adds a state, and drops the earliest ones for which there is no room.
func (l *lister) keep(state keptState) {
	if state.grain.PurgePending() {
		return
	}
	l.kept = append(l.kept, state)
	l.bytes += state.grain.Size()
	for len(l.kept) > l.limit || (l.bytes > maxShownBytes && len(l.kept) > 1) {
		l.bytes -= l.kept[0].grain.Size()
		l.kept[0] = keptState{}
		l.kept = l.kept[1:]
		l.omitted++
	}
}

func (l *lister) response() *quernv1.HistoryServiceListResponse {
	l.begin()
	out := &quernv1.HistoryServiceListResponse{Omitted: l.omitted, SinceMs: l.since, PurgedAtMs: l.purgedAt}
	for _, kept := range l.kept {
		state := l.kind.Describe(kept.grain)
		state.AtMs, state.Initial = kept.at, kept.initial
		out.States = append(out.States, state)
	}
	return out
}
