package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

// workflows is the workload for workflows. A trip books its legs one after another, each with another sort of operation, and
// then waits for an approval. Without one, or after a cancellation, it refunds them.
//
// Each leg and each refund makes one note in the trip's diary, and each attempt returns another ticket. A note has the ticket
// of the leg before it. So the diary shows an effect that was lost or repeated, and a result that has changed after it was used.
//
// The newer program has inserted a step and removed a timer. So it continues all runs, and the older one blocks some of them.
// With mixedWorkflows, half of all processes have the older workflow until the check, so most moves of a shard deploy or roll back.
type workflows struct {
	world     *world
	jobQueues jobQueues
	mixed     atomic.Bool // a process has run the older workflow
	settled   atomic.Bool // all processes run the newer workflow

	mu sync.Mutex // guards unchecked
	// unchecked has the keys of the runs that were started since the last check. A restore can remove earlier ones.
	unchecked []string
}

const (
	blockedRun     path = "run that the older program blocks"
	compensatedRun path = "run with undo functions"

	errNotApproved = failure.Refusal("NOT_APPROVED")
)

// The sorts of legs.
const (
	byStep = iota
	byCall
	byTransaction
	byChild
	byFerry
	byPorter
	byCharter
	legSorts
)

type itinerary struct {
	Legs []booking
	// Long gives the run so many records that its node keeps the suspended function in memory.
	Long bool
}

// A booking is the request of a leg, a refund or a job.
type booking struct {
	Diary, Name string
	After       int64 // the ticket of the previous leg
	Sort        int
	Fails       int  // the number of attempts that fail after their note
	Declined    bool // each attempt is refused before its note
	Dies        bool // the first attempt is refused after its note
}

var (
	trip        = workflow.New[itinerary, int64]("Trip")
	approveTrip = workflow.NewSignal[bool]("Trip", "Approve")
	detour      = workflow.New[booking, int64]("Detour")

	quickly   = workflow.Retries{Timeout: 5 * time.Second, First: 100 * time.Millisecond, Longest: 2 * time.Second}
	bookLeg   = workflow.NewStep[booking, int64]("Book").With(quickly)
	insureLeg = workflow.NewStep[booking, int64]("Insure").With(quickly)
	refundLeg = workflow.NewStep[booking, int64]("Refund").With(quickly)
)

func (l *workflows) kinds(p *process) []*grains.Kind {
	upgraded := p.upgraded.Load() && (!l.world.uses(mixedWorkflows) || (slices.Index(l.world.machines, p.machine)+p.life)%2 == 1)
	if !upgraded {
		l.mixed.Store(true)
	}
	book := workflow.OnStep(bookLeg, func(a *workflow.Attempt, e booking) (int64, error) {
		pass(300 * time.Millisecond) // so that the runs of Charter reach its limits
		return l.world.attemptBooking(a, e)
	})
	return append(l.jobQueues.kinds(), diaryKind(), l.tripKind(upgraded), detour.Kind(bookLeg.Do, book))
}

func (l *workflows) tripKind(upgraded bool) *grains.Kind {
	attempt := l.world.attemptBooking
	code := func(w *workflow.Run, in itinerary) (int64, error) { return travel(w, in, upgraded || l.settled.Load()) }
	return trip.Kind(code, workflow.OnSignal(approveTrip),
		workflow.OnStep(bookLeg, attempt), workflow.OnStep(insureLeg, attempt), workflow.OnStep(refundLeg, attempt))
}

// travel is the function of a trip. It returns the last ticket.
func travel(w *workflow.Run, in itinerary, upgraded bool) (ticket int64, err error) {
	for i := 0; in.Long && i < 40; i++ {
		w.Scope(-1 - i).Since("padding")
	}
	for i, leg := range in.Legs {
		leg.After = ticket
		if ticket, err = takeLeg(w.Scope(i), leg); err != nil {
			return 0, err
		}
		refund := booking{Diary: leg.Diary, Name: "refund " + leg.Name, After: ticket, Fails: leg.Fails}
		w.Scope(i).Undo("refund", func(w *workflow.Run) error {
			_, err := refundLeg.Do(w, refund)
			return err
		})
	}
	if upgraded {
		w.Removed("linger")
	} else {
		_ = w.Sleep("linger", time.Second) // Removed could not stand in for an error that decides anything
	}
	if upgraded && w.Since("insurance") {
		if _, err := insureLeg.Do(w, booking{Diary: in.Legs[0].Diary, Name: "Insure", After: ticket}); err != nil {
			return 0, err
		}
	}
	if yes, err := approveTrip.Wait(w, 15*time.Second); !yes {
		return 0, errors.Join(err, errNotApproved)
	}
	return ticket, nil
}

func takeLeg(w *workflow.Run, leg booking) (int64, error) {
	job := workflow.Job[booking]{Request: leg, Group: groupOf(leg)}
	switch leg.Sort {
	case byStep:
		return bookLeg.Do(w, leg)
	case byCall:
		return workflow.Call(w, makeNote, leg.Diary, leg)
	case byTransaction:
		var reply grains.Reply[int64]
		err := workflow.Transact(w, "pay", w.Key(), func(txn *handles.Txn) { reply = makeNote.In(txn, leg.Diary, leg) })
		ticket, _ := reply.Value()
		return ticket, err
	case byChild:
		return detour.Do(w, leg.Diary+" "+leg.Name, leg)
	case byFerry:
		return ferry.Do(w, mainQueue, job)
	case byPorter:
		return porterJobs.Do(w, mainQueue, job)
	default:
		return charter.Do(w, mainQueue, job)
	}
}

// attemptBooking makes one attempt of a step or a job.
func (w *world) attemptBooking(a *workflow.Attempt, e booking) (int64, error) {
	if e.Declined {
		return 0, declined
	}
	switch _, err := makeNote.Call(a, a, e.Diary, e); {
	case errors.Is(err, failure.IDReused):
		w.violate("the attempts of %+v have different requests: %v", e, err)
		return 0, err
	case err != nil:
		return 0, err
	case e.Dies && a.Attempt() == 1:
		return 0, declined
	case a.Attempt() <= e.Fails:
		return 0, errors.New("not yet")
	default:
		return w.clock.Add(1), nil
	}
}

func (l *workflows) begin() int {
	l.settled.Store(false)
	return 1
}

func (l *workflows) operate(k *worker) {
	key := fmt.Sprint("trip-", k.newID())
	in := itinerary{Long: k.oneIn(4)}
	for i := range 1 + k.IntN(3) {
		leg := booking{Diary: diaryOf(key), Name: fmt.Sprint(i), Sort: k.IntN(legSorts), Fails: oneOf(k.dice, 0, 0, 1), Declined: k.oneIn(10)}
		in.Legs = append(in.Legs, leg)
	}
	k.insist("", func(ctx context.Context, _ string) error {
		_, err := trip.Start.Call(ctx, k.client, key, in)
		return err
	})
	l.mu.Lock()
	l.unchecked = append(l.unchecked, key)
	l.mu.Unlock()

	pass(k.upTo(oneOf(k.dice, 50*time.Millisecond, 2*time.Second)))
	k.try(func(ctx context.Context) (err error) {
		switch k.IntN(5) {
		case 0:
			_, err = trip.Cancel.Call(ctx, k.client, key, "no longer wanted")
		case 1, 2:
			_, err = approveTrip.Call(ctx, k.client, key, !k.oneIn(4))
		default: // the trip times out
			_, err = l.findBlocked(ctx, k.client)
		}
		return err
	})
	pass(k.upTo(time.Second))
}

func diaryOf(key string) string { return "diary of " + key }

// findBlocked returns the blocked runs. Only the older program may block any.
func (l *workflows) findBlocked(ctx context.Context, c *client.Client) (keys []string, _ error) {
	for key, err := range trip.List(ctx, c, workflow.Blocked) {
		if err != nil {
			return nil, err
		}
		l.world.take(blockedRun)
		if !l.mixed.Load() {
			status, _ := trip.Status.Call(ctx, c, key, none{})
			l.world.violate("%s is blocked: %s", key, status.Problem)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

func (l *workflows) check(c *client.Client) bool {
	l.settled.Store(true)
	w, newer := l.world, l.tripKind(true)
	ended := func(ctx context.Context) error {
		problems, err := workflow.Check(ctx, c, newer)
		if len(problems) > 0 {
			w.violate("the newer program would block %v", problems)
		}
		blocked, unlisted := l.findBlocked(ctx, c)
		for _, key := range blocked { // this only saves a minute
			_, _ = trip.Retry.Call(ctx, c, key, none{})
		}
		l.jobQueues.drain(ctx, c)
		for _, phase := range []workflow.Phase{workflow.Blocked, workflow.Running} {
			for key, err := range trip.List(ctx, c, phase) {
				records, _ := trip.History.Call(ctx, c, key, "")
				return errors.Join(err, fmt.Errorf("%s is %s after %+v", key, phase, records))
			}
		}
		return errors.Join(err, unlisted)
	}
	checked := make(map[string]bool)
	agree := func(ctx context.Context) error {
		for _, phase := range []workflow.Phase{workflow.Succeeded, workflow.Failed, workflow.Stopped} {
			for key, err := range trip.List(ctx, c, phase) {
				if err == nil && !checked[key] {
					err = l.compare(ctx, c, key, phase)
				}
				if err != nil {
					return err
				}
				checked[key] = true
			}
		}
		return nil
	}
	if !w.eventually("all runs have ended", ended) || !w.eventually("the runs agree with their diaries", agree) {
		return false
	}
	for _, key := range l.unchecked {
		if !checked[key] {
			w.violate("%s was started, but has no run", key)
		}
	}
	l.unchecked = nil
	return w.eventually("one node reports that no run is blocked", w.checkCensus)
}

// compare compares the records of a run that has ended with its diary.
func (l *workflows) compare(ctx context.Context, c *client.Client, key string, phase workflow.Phase) error {
	records, unread := trip.History.Call(ctx, c, key, "") // in the order of the legs
	d, err := readDiary.Call(ctx, c, diaryOf(key), none{})
	if err := errors.Join(unread, err); err != nil {
		return err
	}
	want, ticket := make(map[string]diaryNote), int64(0)
	for _, r := range records {
		name, _, _ := strings.Cut(r.Name, ":")
		switch {
		case r.Type == "sleep" || r.Type == "signal" || strings.HasPrefix(name, "$undo/"):
			continue
		case r.Fault != nil && (r.Fault.Refusal != "" || d.Notes[name].Count == 0):
			continue
		}
		want[name] = diaryNote{Count: 1, After: ticket}
		if r.Fault != nil || name == "Insure" { // an operation that has crashed too often may have had its effect
			continue
		}
		ticket = d.Notes[name].Ticket
		if r.Type != "call" {
			ticket, _ = grains.Unmarshal[int64](r.Result)
		}
		if phase != workflow.Succeeded {
			want["refund "+name] = diaryNote{Count: 1, After: ticket}
			l.world.take(compensatedRun)
		}
	}
	if !d.has(want) {
		l.world.violate("%s has %s after %+v; its diary has %+v, want %+v", key, phase, records, d.Notes, want)
	}
	return nil
}

// checkCensus succeeds if exactly one node has the metric of blocked trips, and its value is 0.
func (w *world) checkCensus(context.Context) error {
	var scraped strings.Builder
	for _, m := range w.members() {
		if n := m.running(); n != nil {
			n.Metrics().WritePrometheus(&scraped)
		}
	}
	const series = `quern_workflow_blocked_runs{kind="Trip"} `
	if all, zero := strings.Count(scraped.String(), series), strings.Count(scraped.String(), series+"0\n"); all != 1 || zero != 1 {
		return fmt.Errorf("%d nodes have the metric, and %d of them report 0", all, zero)
	}
	return nil
}
