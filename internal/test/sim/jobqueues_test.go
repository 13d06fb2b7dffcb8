package sim_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

// jobQueues is the workload for queues. A function performs the jobs of Ferry, runs perform those of Charter, and the
// workload's own workers lease those of Porter. The jobs come from trips, from diaries, and from clients.
//
// Each job must make its note once. If a diary has added the job, it must also get one Done. No queue may have more
// attempts than its limits allow, apart from those that it has given up.
type jobQueues struct {
	world *world

	mu        sync.Mutex                         // guards the fields below
	leases    map[string]workflow.Lease[booking] // by token, from the reply to Take until the call of Finish
	ends      []time.Time                        // of all leases since the last check
	unchecked map[string]map[string]diaryNote    // the notes that the diaries of this phase must get
}

const (
	mainQueue = "main"
	leaseTime = 3 * time.Second
	// startBurst is the period whose starts may come together.
	startBurst = 200 * time.Millisecond

	revivedJob path = "retry of a dead job"
	limitedRun path = "run that a queue limits"
	fullQueue  path = "queue at its limit"
)

var (
	ferry      = workflow.NewQueue[booking, int64]("Ferry")
	porterJobs = workflow.NewQueue[booking, int64]("Porter")
	charter    = workflow.NewQueue[booking, int64]("Charter")

	queueLimits = workflow.Limits{Total: workflow.Limit{Running: 2}, Group: workflow.Limit{Running: 1}, Retries: quickly}

	makeNote  = grains.Write[booking, int64]("Diary", "Note")
	postJobs  = grains.Write[[]booking, none]("Diary", "Post")
	jobDone   = grains.Write[workflow.Done[int64], none]("Diary", "Done")
	readDiary = grains.Read[none, diary]("Diary", "Read")
)

func groupOf(e booking) string { return fmt.Sprint((len(e.Diary) + int(e.Name[0])) % 3) }

// diary counts the effects of bookings by their names.
type diary struct{ Notes map[string]diaryNote }

type diaryNote struct {
	Count         int
	After, Ticket int64
}

func (d *diary) note(t *grains.Turn, e booking) (int64, error) {
	if e.Declined {
		return 0, declined
	}
	if d.Notes == nil {
		d.Notes = make(map[string]diaryNote)
	}
	n := diaryNote{Count: d.Notes[e.Name].Count + 1, After: e.After, Ticket: t.Now().UnixMilli()}
	d.Notes[e.Name] = n
	return n.Ticket, nil
}

// has reports whether the diary has exactly the given notes, whatever their tickets.
func (d *diary) has(want map[string]diaryNote) bool {
	return maps.EqualFunc(d.Notes, want, func(a, b diaryNote) bool { return a.Count == b.Count && a.After == b.After })
}

func diaryKind() *grains.Kind {
	post := func(_ *diary, t *grains.Turn, bookings []booking) (none, error) {
		for _, e := range bookings {
			add := map[int]workflow.Queue[booking, int64]{byFerry: ferry, byPorter: porterJobs, byCharter: charter}[e.Sort].Add
			add.Send(t, mainQueue, workflow.Job[booking]{Request: e, ID: e.Diary + e.Name, Group: groupOf(e), Reply: "Done", Tag: e.Name})
		}
		return none{}, nil
	}
	done := func(d *diary, t *grains.Turn, done workflow.Done[int64]) (none, error) {
		_, err := d.note(t, booking{Name: "done " + done.Tag})
		return none{}, err
	}
	resend := func(_ *diary, t *grains.Turn, r grains.Refused[grains.EncodedCall]) error { // the queue's inbox was full
		job, err := grains.Unmarshal[workflow.Job[booking]](r.In.Request)
		workflow.NewQueue[booking, int64](r.In.Kind).Add.Send(t, r.To, job, grains.After(time.Second))
		return err
	}
	return grains.New("Diary",
		grains.OnWrite(makeNote, (*diary).note), grains.OnWrite(postJobs, post), grains.OnWrite(jobDone, done).Internal(), grains.OnAnyRefusal(resend),
		grains.OnRead(readDiary, func(d *diary, _ *grains.View, _ none) (diary, error) { return *d, nil }))
}

// startGap returns the time between two starts of Porter. A short one leaves it to the limits on running attempts.
func (l *jobQueues) startGap() time.Duration {
	return oneOf(newDice(l.world.seed, 71), 60*time.Millisecond, 500*time.Millisecond)
}

// kinds returns the queues of one process.
func (l *jobQueues) kinds() []*grains.Kind {
	var mu sync.Mutex
	running := make(map[*workflow.Attempt]string) // the groups of the process's attempts
	cross := func(a *workflow.Attempt, e booking) (int64, error) {
		mu.Lock()
		running[a] = groupOf(e)
		maps.DeleteFunc(running, func(other *workflow.Attempt, _ string) bool { return other.Err() != nil })
		l.checkRunning("Ferry", slices.Collect(maps.Values(running)))
		mu.Unlock()
		defer func() {
			mu.Lock()
			defer mu.Unlock()
			delete(running, a)
		}()
		pass(100 * time.Millisecond)
		return l.world.attemptBooking(a, e)
	}
	leased := queueLimits
	leased.Total.Starts, leased.Total.Per = 1, l.startGap()
	leased.Retries.Timeout = leaseTime
	ofRuns := workflow.Limits{Total: queueLimits.Total, Group: queueLimits.Group} // a queue of runs has no Retries
	return []*grains.Kind{ferry.Kind(queueLimits, cross), porterJobs.Kind(leased, nil), charter.KindFor(ofRuns, detour)}
}

// checkRunning takes the groups of the attempts that a queue is running.
func (l *jobQueues) checkRunning(queue string, groups []string) {
	slices.Sort(groups)
	if len(groups) == queueLimits.Total.Running {
		l.world.take(fullQueue)
	}
	if len(groups) > queueLimits.Total.Running || len(slices.Compact(slices.Clone(groups))) < len(groups) {
		l.world.violate("%s runs attempts of the groups %v at the same time", queue, groups)
	}
}

func (l *jobQueues) begin() int {
	l.leases, l.unchecked = make(map[string]workflow.Lease[booking]), make(map[string]map[string]diaryNote)
	return 2
}

func (l *jobQueues) operate(k *worker) {
	if k.oneIn(6) {
		l.post(k)
		return
	}
	if k.oneIn(4) {
		k.try(func(ctx context.Context) error { return l.checkCharters(ctx, k.client) })
	}
	var leases []workflow.Lease[booking]
	k.write(func(ctx context.Context, id string) (err error) {
		leases, err = once(porterJobs.Take, id).Call(ctx, k.client, mainQueue, workflow.Take{Max: 3, Wait: 1500 * time.Millisecond})
		return err
	})
	l.receive(leases)
	for _, lease := range leases {
		pass(k.upTo(400 * time.Millisecond))
		if !k.oneIn(10) { // otherwise the lease expires
			k.try(func(ctx context.Context) error { return l.finish(ctx, k.client, lease) })
		}
	}
}

// checkCharters checks the limits of Charter against its runs, not against the queue's own account. A run that is listed
// twice has been running in between, at the same time as all other such runs.
func (l *jobQueues) checkCharters(ctx context.Context, c *client.Client) error {
	type run struct {
		ID     string                 `json:"id"`
		Parent *struct{ Kind string } `json:"parent"`
	}
	running := grains.NewIndex[run, phaseListing]("Detour", "workflow_phase")
	all := grains.Range[phaseListing]{From: &phaseListing{workflow.Running, 0}, To: &phaseListing{workflow.Running, math.MaxInt64}}
	first, groups := make(map[string]string), make(map[string]string)
	for scan := range 2 {
		for m, err := range running.Scan(ctx, c, all) {
			if err != nil || m.State.Parent == nil || m.State.Parent.Kind != "Charter" {
				continue // the runs that are left out cannot cause a violation
			}
			if scan == 1 && first[m.State.ID] != "" {
				groups[m.State.ID] = first[m.State.ID]
			} else if scan == 0 {
				first[m.State.ID] = groupOfRun(ctx, c, m.Key, m.State.ID)
			}
		}
	}
	if len(groups) > 0 {
		l.world.take(limitedRun)
	}
	l.checkRunning("Charter", slices.Collect(maps.Values(groups)))
	return ctx.Err()
}

type phaseListing struct {
	Phase workflow.Phase
	Since int64
}

var detourRequest = grains.Read[string, struct {
	Result booking `json:"result"`
}]("Detour", "workflow_request")

// groupOfRun returns "" if the run cannot be read.
func groupOfRun(ctx context.Context, c *client.Client, key, id string) string {
	request, err := detourRequest.Call(ctx, c, key, id)
	if err != nil {
		return ""
	}
	return groupOf(request.Result)
}

// post makes a diary add some jobs to one queue, or adds a job that dies.
func (l *jobQueues) post(k *worker) {
	key, sort := fmt.Sprint("post-", k.newID()), oneOf(k.dice, byFerry, byPorter, byPorter, byCharter)
	want := make(map[string]diaryNote)
	if k.oneIn(5) {
		want["0"] = diaryNote{Count: 1}
		k.insist(key, func(ctx context.Context, id string) error {
			job := booking{Diary: key, Name: "0", Dies: true}
			_, err := ferry.Add.IdempotencyKey(id).Call(ctx, k.client, mainQueue, workflow.Job[booking]{Request: job, Group: groupOf(job)})
			return err
		})
	} else {
		bookings := make([]booking, 2+k.IntN(3))
		for i := range bookings {
			e := booking{Diary: key, Name: fmt.Sprint(i), Sort: sort, Fails: oneOf(k.dice, 0, 0, 1), Declined: k.oneIn(10)}
			bookings[i] = e
			want["done "+e.Name] = diaryNote{Count: 1}
			if !e.Declined {
				want[e.Name] = diaryNote{Count: 1}
			}
		}
		k.insist(key, func(ctx context.Context, id string) error {
			_, err := postJobs.IdempotencyKey(id).Call(ctx, k.client, key, bookings)
			return err
		})
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unchecked[key] = want
}

// receive checks new leases against those that have certainly not ended. With wrong clocks, any lease may have expired.
func (l *jobQueues) receive(leases []workflow.Lease[booking]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, lease := range leases {
		l.leases[lease.Token] = lease
		l.ends = append(l.ends, lease.Until)
	}
	var groups []string
	for _, lease := range l.leases {
		if time.Until(lease.Until) > clockPrecision && !l.world.uses(wrongClocks) {
			groups = append(groups, lease.Group)
		}
	}
	l.checkRunning("Porter", groups)
}

// finish ends a lease, in one transaction with its note.
func (l *jobQueues) finish(ctx context.Context, c *client.Client, lease workflow.Lease[booking]) error {
	l.mu.Lock()
	delete(l.leases, lease.Token)
	l.mu.Unlock()
	e, txn := lease.Request, handles.NewTxn(c, mainQueue)
	outcome := workflow.Outcome[int64]{Token: lease.Token, Reply: l.world.clock.Add(1)}
	switch {
	case e.Declined:
		outcome.Fault = &workflow.Fault{Refusal: string(declined)}
	case lease.Attempt <= e.Fails:
		outcome.Fault = &workflow.Fault{Message: "not yet"}
	default:
		makeNote.In(txn, e.Diary, e)
	}
	porterJobs.Finish.In(txn, mainQueue, outcome)
	return txn.Commit(ctx)
}

// drain performs jobs until none may start, after the workers have stopped.
func (l *jobQueues) drain(ctx context.Context, c *client.Client) {
	for more := true; more; {
		leases, _ := porterJobs.Take.Call(ctx, c, mainQueue, workflow.Take{Max: 3, Wait: 2 * l.startGap()}) // the caller tries again
		l.receive(leases)
		for _, lease := range leases {
			_ = l.finish(ctx, c, lease)
		}
		more = len(leases) > 0
	}
}

func (l *jobQueues) check(c *client.Client) bool {
	w := l.world
	empty := func(ctx context.Context) error {
		l.drain(ctx, c)
		dead, err := ferry.Dead.Call(ctx, c, mainQueue, "")
		for _, job := range dead {
			w.take(revivedJob)
			_, _ = ferry.Retry.Call(ctx, c, mainQueue, job.ID) // a job that is still dead is counted below
		}
		for i, q := range []workflow.Queue[booking, int64]{ferry, porterJobs, charter} {
			if stats, unread := q.Stats.Call(ctx, c, mainQueue, none{}); unread != nil || stats != (workflow.Stats{}) {
				return errors.Join(unread, fmt.Errorf("queue %d has the jobs %+v", i, stats))
			}
		}
		for key, want := range l.unchecked {
			if d, unread := readDiary.Call(ctx, c, key, none{}); unread != nil || !d.has(want) {
				return errors.Join(unread, fmt.Errorf("%s has the notes %+v, want %+v", key, d.Notes, want))
			}
			delete(l.unchecked, key)
		}
		return err
	}
	if !w.eventually("each job has ended once", empty) {
		return false
	}
	// A lease ends at a fixed time after its start, by the queue's clock.
	gap := l.startGap()
	slices.SortFunc(l.ends, time.Time.Compare)
	for i, first := range l.ends {
		for n, last := range l.ends[i:] {
			if period := last.Sub(first); time.Duration(n)*gap > period+startBurst {
				w.violate("Porter has started %d attempts within %v", n+1, period)
				return false
			}
		}
	}
	l.ends = nil // a restore sets the queue's pace back
	return true
}
