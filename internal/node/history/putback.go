package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/stored"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/text/moment"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded/segments"
)

const (
	// listedMessages is the number of pending messages that a response describes.
	listedMessages = 100
	// listedKeys is the number of keys that an error names.
	listedKeys = 10
	// grainTimeout limits each wait for a grain. It exceeds the time for which a slow handler may run.
	grainTimeout = kind.SlowLimit + 5*time.Second
	// holdTries is how often a comparison finds a grain held before it gives up.
	holdTries = 3
)

// The outcomes for a grain.
const (
	unknown   = quernv1.PutBackOutcome_PUT_BACK_OUTCOME_UNSPECIFIED
	putBack   = quernv1.PutBackOutcome_PUT_BACK_OUTCOME_PUT_BACK
	unchanged = quernv1.PutBackOutcome_PUT_BACK_OUTCOME_UNCHANGED
	refused   = quernv1.PutBackOutcome_PUT_BACK_OUTCOME_REFUSED
	withheld  = quernv1.PutBackOutcome_PUT_BACK_OUTCOME_WITHHELD
)

// PutBack implements HistoryService.PutBack. If it fails, it has changed nothing.
func (s *Service) PutBack(ctx context.Context, in *quernv1.HistoryServicePutBackRequest) (*quernv1.HistoryServicePutBackResponse, error) {
	k, err := s.cfg.Kinds.Find(in.GetKind())
	if err := cmp.Or(err, checkPutBack(in)); err != nil {
		return nil, err
	}
	leave, err := enter(ctx, s.puttingBack)
	if err != nil {
		return nil, err
	}
	defer leave()
	log, err := s.cfg.Backups.OpenLog(ctx, time.UnixMilli(in.GetToMs()))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	if began := log.Began.UnixMilli(); in.GetToMs() < began {
		return nil, tooEarly(log.Gap, began)
	}
	r := &run{cfg: &s.cfg, in: in, room: maxShownBytes}
	r.changes = changes{
		kind: k, log: log, to: in.GetToMs(), until: cmp.Or(in.GetUntilMs(), math.MaxInt64),
		selects: in.GetChanged(), prefix: in.GetPrefix(), grains: make(map[string]*changed),
	}
	for _, key := range in.GetKeys() {
		r.changes.grains[key] = new(changed)
	}
	started := time.Now().UnixMilli()
	if err := r.changes.start(ctx); err != nil {
		return nil, err
	}
	temporary, remove, err := s.openScratch(ctx)
	if err != nil {
		return nil, err
	}
	defer remove()
	r.past = k.NewPast(log, temporary)
	keys := slices.Sorted(maps.Keys(r.changes.grains))
	if err := r.rebuild(ctx, keys); err != nil {
		return nil, err
	}
	out, err := r.putAllBack(ctx, keys)
	if err != nil {
		return nil, err
	}
	out.UntilMs = cmp.Or(in.GetUntilMs(), max(started, r.changes.latest, in.GetToMs()))
	return out, nil
}

func checkPutBack(in *quernv1.HistoryServicePutBackRequest) error {
	switch {
	case in.GetToMs() == 0:
		return failure.New(failure.InvalidField, "the time is missing")
	case in.GetChanged() == (len(in.GetKeys()) > 0):
		return failure.New(failure.InvalidField, "either name keys or select the changed grains, but not both")
	case in.GetPrefix() != "" && !in.GetChanged():
		return failure.New(failure.InvalidField, "a prefix applies only to the changed grains")
	case len(in.GetKeys()) > maxGrains:
		return failure.New(failure.InvalidField, "too many keys: %d, limit %d", len(in.GetKeys()), maxGrains)
	}
	for _, key := range in.GetKeys() {
		if err := keyspace.Check(key); err != nil {
			return err
		}
	}
	return checkPeriod(in.GetToMs(), in.GetUntilMs())
}

// run is the state of a call of PutBack.
type run struct {
	cfg     *Config
	in      *quernv1.HistoryServicePutBackRequest
	changes changes
	past    *stored.Past
	// room is the number of bytes that further differences may have.
	room int
}

// task is a grain on its way through the stages. Its outcome is putBack until a stage finds a reason against that.
type task struct {
	result  *quernv1.PutBackResult
	version []byte
	// absent is set if the grain has no data, and had none at the time.
	absent bool
}

func (t *task) end(outcome quernv1.PutBackOutcome, why error) {
	t.result.Outcome, t.result.Why = outcome, why.Error()
	if f, ok := errors.AsType[*failure.Error](why); ok {
		t.result.Why = f.Message
	}
}

// rebuild fills r.past.
func (r *run) rebuild(ctx context.Context, keys []string) error {
	log, end := r.changes.log, r.changes.past
	for _, key := range keys {
		if r.changes.grains[key].purgedAt != 0 { // its data must not reach the disk again
			continue
		}
		if err := r.past.Copy(ctx, key); err != nil {
			return err
		}
	}
	all := func(segments.Segment) bool { return true }
	_, err := log.Skim(ctx, log.Start, end, all, func(c segments.Commit) error {
		for b := range c.Batches {
			if c.Position > end {
				break
			}
			if err := r.past.Replay(ctx, b); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return r.past.ResolveHolds(ctx)
}

// putAllBack checks all grains, and then imports them if the request and the check allow that.
func (r *run) putAllBack(ctx context.Context, keys []string) (*quernv1.HistoryServicePutBackResponse, error) {
	tasks := make([]task, len(keys))
	for i, key := range keys {
		tasks[i].result = &quernv1.PutBackResult{Key: key, Outcome: putBack}
	}
	if err := r.awaitHeldMessages(ctx); err != nil {
		return nil, err
	}
	if err := r.findHeldMessages(ctx); err != nil {
		return nil, err
	}
	if err := r.check(ctx, tasks); err != nil {
		return nil, err
	}
	out := new(quernv1.HistoryServicePutBackResponse)
	if err := r.listMessages(ctx, out); err != nil {
		return nil, err
	}
	if err := r.listMissing(ctx, tasks, out); err != nil {
		return nil, err
	}
	var fatal error
	if !r.in.GetDryRun() {
		ready := withOutcome(tasks, putBack)
		if r.in.GetPartial() || len(withOutcome(tasks, refused)) == 0 {
			fatal = r.importAll(ctx, ready)
		} else {
			for _, t := range ready {
				t.result.Outcome = withheld
			}
		}
	}
	for _, t := range tasks {
		count(out, t.result)
	}
	if fatal != nil && out.GetPutBack()+out.GetUnknown() == 0 {
		return nil, fatal
	}
	return out, nil
}

// withOutcome returns copies of the tasks that have an outcome. They share their results with the originals.
func withOutcome(tasks []task, outcome quernv1.PutBackOutcome) []task {
	return slices.DeleteFunc(slices.Clone(tasks), func(t task) bool { return t.result.GetOutcome() != outcome })
}

func count(out *quernv1.HistoryServicePutBackResponse, result *quernv1.PutBackResult) {
	out.Results = append(out.Results, result)
	switch result.GetOutcome() {
	case putBack:
		out.PutBack++
	case unchanged:
		out.Unchanged++
	case refused:
		out.Refused++
	case withheld:
		out.Withheld++
	case unknown:
		out.Unknown++
	}
}

// check compares the grains, and refuses those that cannot be put back.
func (r *run) check(ctx context.Context, tasks []task) error {
	for i := range tasks {
		if r.changes.grains[tasks[i].result.GetKey()].purgedAt != 0 {
			continue
		}
		if err := r.compare(ctx, &tasks[i]); err != nil {
			return err
		}
	}
	if err := r.refuseChanged(ctx, tasks); err != nil {
		return err
	}
	return r.checkKeys(tasks)
}

// checkKeys fails if a key has named no grain since the time. A grain that has existed in between is no
// mistake: an earlier call may have deleted it.
func (r *run) checkKeys(tasks []task) error {
	var keys []string
	for _, t := range withOutcome(tasks, unchanged) {
		if key := t.result.GetKey(); t.absent && !r.changes.grains[key].written() {
			keys = append(keys, strconv.Quote(key))
		}
	}
	if len(keys) == 0 {
		return nil
	}
	list := strings.Join(keys[:min(len(keys), listedKeys)], ", ")
	if len(keys) > listedKeys {
		list += fmt.Sprintf(" and %d more", len(keys)-listedKeys)
	}
	return failure.New(failure.ConditionFailed, "these keys of the kind %s have no state now, and had none at %s: %s; nothing was changed",
		r.in.GetKind(), moment.Format(time.UnixMilli(r.in.GetToMs())), list)
}

// awaitHeldMessages waits until the committed transactions have stored their messages from and to the grains.
func (r *run) awaitHeldMessages(ctx context.Context) error {
	current, err := r.catchUp(ctx)
	if err != nil {
		return errStore(err)
	}
	waiting, cancel := context.WithTimeout(ctx, grainTimeout)
	defer cancel()
	err = r.past.AwaitHeldMessages(current, r.cfg.Store, func(kind, key string) (context.Context, error) {
		r.cfg.AwaitHold(waiting, kind, key)
		return r.catchUp(ctx)
	})
	if _, described := errors.AsType[*failure.Error](err); err != nil && !described {
		err = errStore(err)
	}
	return cmp.Or(ctx.Err(), err)
}

// errStopReading ends a read of the log early.
var errStopReading = errors.New("history: stop reading the log")

// findHeldMessages follows the holds of the past through the log, until they have ended.
func (r *run) findHeldMessages(ctx context.Context) error {
	log := r.changes.log
	return r.past.FindHeldMessages(ctx, func(yield func(storage.Batch, bool) (bool, error)) error {
		end, err := log.End(ctx)
		if err != nil {
			return err
		}
		all := func(segments.Segment) bool { return true }
		_, err = log.Skim(ctx, log.Start, end, all, func(c segments.Commit) error {
			for b := range c.Batches {
				if more, err := yield(b, c.Position > r.changes.past); !more {
					return cmp.Or(err, errStopReading)
				}
			}
			return nil
		})
		if errors.Is(err, errStopReading) {
			return nil
		}
		return err
	})
}

// listMessages adds the pending messages that were sent after the time to a response.
func (r *run) listMessages(ctx context.Context, out *quernv1.HistoryServicePutBackResponse) error {
	current, err := r.catchUp(ctx)
	if err != nil {
		return errStore(err)
	}
	err = r.past.LaterMessages(current, r.cfg.Store, r.changes.log.Began.UnixMilli(), r.changes.to, func(m *quernv1.LaterMessage) {
		out.Pending++
		if len(out.GetMessages()) < listedMessages {
			out.Messages = append(out.Messages, m)
		}
	})
	if err != nil {
		return cmp.Or(ctx.Err(), errStore(err))
	}
	return nil
}

// listMissing adds to a response the messages that the grains had at the time, and have no more. It includes the
// unchanged grains, which an interrupted call may have put back.
func (r *run) listMissing(ctx context.Context, tasks []task, out *quernv1.HistoryServicePutBackResponse) error {
	current, err := r.catchUp(ctx)
	if err != nil {
		return errStore(err)
	}
	for _, t := range tasks {
		if t.result.GetOutcome() == refused {
			continue
		}
		err := r.past.MissingMessages(current, r.cfg.Store, t.result.GetKey(), func(m *quernv1.MissingMessage) {
			out.Missing++
			if len(out.GetMissingMessages()) < listedMessages {
				out.MissingMessages = append(out.MissingMessages, m)
			}
		})
		if err != nil {
			return cmp.Or(ctx.Err(), errStore(err))
		}
	}
	return nil
}

func errStore(err error) error {
	return failure.Wrap(err, failure.StoreUnavailable, "cannot read the store: %v", err)
}

// refuseChanged reads the rest of the log, and refuses the grains that have been purged, or have changed after the period.
func (r *run) refuseChanged(ctx context.Context, tasks []task) error {
	if err := r.changes.catchUp(ctx); err != nil {
		return err
	}
	for i := range tasks {
		t := &tasks[i]
		switch g := r.changes.grains[t.result.GetKey()]; {
		case g.purgedAt != 0:
			t.result.Difference = nil
			t.end(refused, fmt.Errorf("the grain was purged at %s", moment.Format(time.UnixMilli(g.purgedAt))))
		case g.laterAt != 0 && t.result.GetOutcome() == putBack:
			t.end(refused, fmt.Errorf("the grain has changed meanwhile, at %s", moment.Format(time.UnixMilli(g.laterAt))))
		}
	}
	return nil
}

// compare compares one grain with its past. It returns only errors that concern all grains.
func (r *run) compare(ctx context.Context, t *task) error {
	c, err := r.compareUnheld(ctx, t.result.GetKey())
	_, ofGrain := errors.AsType[*failure.Error](err)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case ofGrain:
		t.end(refused, err)
	case err != nil:
		return errStore(err)
	case c.Difference == nil:
		t.result.Outcome = unchanged
	case c.Refusal != nil:
		t.end(refused, c.Refusal)
	}
	t.version = c.Version
	t.absent = c.Absent
	if r.in.GetDryRun() && r.room > 0 && c.Difference != nil {
		r.room -= proto.Size(c.Difference)
		t.result.Difference = c.Difference
	}
	return nil
}

func (r *run) compareUnheld(ctx context.Context, key string) (stored.Comparison, error) {
	waiting, cancel := context.WithTimeout(ctx, grainTimeout)
	defer cancel()
	for try := 1; ; try++ {
		current, err := r.catchUp(ctx)
		if err != nil {
			return stored.Comparison{}, err
		}
		c, err := r.past.Compare(current, r.cfg.Store, key)
		if !errors.Is(err, stored.ErrHeld) || try == holdTries {
			return c, err
		}
		r.cfg.AwaitHold(waiting, r.in.GetKind(), key)
	}
}

// catchUp returns a context in which reads of the store see every acknowledged commit.
func (r *run) catchUp(ctx context.Context) (context.Context, error) {
	if replica, lags := r.cfg.Store.(storage.Lagging); lags {
		return replica.CatchUp(ctx)
	}
	return ctx, nil
}
