package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// tasks is the workload for tasks and periodic reminders. Every task that is not canceled must
// end exactly once, with the right result. A task must keep its ID, and must not repeat an attempt
// number. A grain must see neither the writes nor the results of canceled or superseded attempts.
// A task that asks for it must not run twice, and must report its cancellation exactly once.
// The ticks of a periodic reminder must keep their phase, and must never be early or repeated.
// They must stop when the reminder is canceled.
type tasks struct {
	world *world

	mu       sync.Mutex
	ids      map[int]string // the ID of each order's task
	attempts map[[2]int]bool
}

const (
	choreKeys  = 4
	errTooHard = failure.Refusal("TOO_HARD")
)

// choreList is the state of the kind Chores.
type choreList struct {
	// The tasks that have neither ended nor been canceled, by name.
	Open map[string]choreReport
	// The IDs of the canceled tasks that have yet to report that.
	Owed []int
	// The first field is the order ID of the periodic reminder that is allowed to run, or zero.
	// The second is the number of ticks that remain. The third is the time of the reminder's last
	// tick, in Unix milliseconds.
	Armed, Ticks int
	Tick         int64
	Wrong        string
}

// choreOrder is the request of a client's call, and of the task or reminder that the call causes.
type choreOrder struct {
	ID, Fails, Attempts int
	Name                string
	Takes               time.Duration // the duration of an attempt, or the period of a reminder
	Deaf, Refuses       bool          // a deaf task ignores its context
}

// The ID of an order selects the options of its task.
func runsOnce(id int) bool            { return id%5 == 0 }
func reportsCancellation(id int) bool { return id%3 == 0 }

// choreReport identifies an attempt.
type choreReport struct {
	Name        string
	ID, Attempt int
}

var (
	doChore     = grains.NewTask[choreOrder, choreReport]("Chores", "Do")
	startChore  = grains.Write[choreOrder, none]("Chores", "Start")
	cancelChore = grains.Write[choreOrder, none]("Chores", "Cancel")
	repeatChore = grains.Write[choreOrder, none]("Chores", "Repeat")
	choreTick   = grains.Write[choreOrder, none]("Chores", "Tick")
	reportChore = grains.Write[choreReport, none]("Chores", "Report")
	showChores  = grains.Read[none, choreList]("Chores", "Show")
)

func (c *tasks) kind() *grains.Kind {
	on := func(method grains.WriteMethod[choreOrder, none], handle func(*choreList, *grains.Turn, choreOrder)) grains.Part[choreList] {
		return grains.OnWrite(method, func(l *choreList, t *grains.Turn, o choreOrder) (none, error) {
			handle(l, t, o)
			return none{}, nil
		})
	}
	return grains.New("Chores",
		on(startChore, (*choreList).start), on(cancelChore, (*choreList).cancel), on(repeatChore, (*choreList).repeat), on(choreTick, (*choreList).tick),
		grains.OnWrite(reportChore, (*choreList).report), grains.OnTask(doChore, c.attempt, (*choreList).ended),
		grains.OnRead(showChores, func(l *choreList, _ *grains.View, _ none) (choreList, error) { return *l, nil }))
}

func (l *choreList) start(t *grains.Turn, o choreOrder) {
	if l.Open == nil {
		l.Open = make(map[string]choreReport)
	}
	l.forget(o.Name)
	l.Open[o.Name] = choreReport{Name: o.Name, ID: o.ID}
	task := doChore
	if runsOnce(o.ID) {
		task, o.Attempts = task.AtMostOnce(), 1
	}
	if reportsCancellation(o.ID) {
		task = task.ReportsCancellation()
	}
	task.Start(t, o, grains.Named(o.Name), grains.Attempts(o.Attempts))
}

// forget records that the turn cancels the task with the given name, if there is one.
func (l *choreList) forget(name string) {
	if open, ok := l.Open[name]; ok && reportsCancellation(open.ID) {
		l.Owed = append(l.Owed, open.ID)
	}
	delete(l.Open, name)
}

func (l *choreList) cancel(t *grains.Turn, o choreOrder) {
	l.forget(o.Name)
	t.Cancel(o.Name)
	if o.ID%4 == 0 {
		l.Armed = 0
		t.Cancel("repeat")
	}
}

// attempt runs one attempt of a task. It reports to the task's grain before and after doing
// the work.
func (c *tasks) attempt(t *grains.TaskTurn, o choreOrder) (choreReport, error) {
	c.note(o.ID, t)
	report, ctx := choreReport{o.Name, o.ID, t.Attempt()}, context.Context(t)
	if o.Deaf {
		ctx = context.Background()
	}
	ctx, cancel := context.WithTimeout(ctx, o.Takes+5*time.Second)
	defer cancel()
	_, _ = reportChore.IdempotencyKey(fmt.Sprint(t.ID(), "-", t.Attempt())).Call(ctx, t.Afresh(), t.Key(), report)
	select {
	case <-time.After(o.Takes):
	case <-ctx.Done():
	}
	_, _ = reportChore.Call(ctx, t.Afresh(), t.Key(), report) // it stores no result
	switch {
	case t.Attempt() <= o.Fails:
		return report, errors.New("not yet")
	case o.Refuses:
		return report, errTooHard
	default:
		return report, nil
	}
}

func (c *tasks) note(order int, t *grains.TaskTurn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ids == nil {
		c.ids, c.attempts = make(map[int]string), make(map[[2]int]bool)
	}
	if id, seen := c.ids[order]; seen && id != t.ID() {
		c.world.violate("task %d ran with the IDs %s and %s", order, id, t.ID())
	} else if seen && runsOnce(order) {
		c.world.violate("task %d must run at most once, but ran again as attempt %d", order, t.Attempt())
	}
	attempt := [2]int{order, t.Attempt()}
	if c.attempts[attempt] {
		c.world.violate("attempt %d of task %d ran twice", t.Attempt(), order)
	}
	c.ids[order], c.attempts[attempt] = t.ID(), true
}

func (l *choreList) report(_ *grains.Turn, r choreReport) (none, error) {
	if open := l.Open[r.Name]; open.ID != r.ID || open.Attempt > r.Attempt {
		l.Wrong = fmt.Sprintf("attempt %+v wrote to its grain, but the current attempt is %+v", r, open)
	} else {
		l.Open[r.Name] = r
	}
	return none{}, nil
}

func (l *choreList) ended(_ *grains.Turn, r grains.Result[choreOrder, choreReport]) error {
	o, open := r.Request, l.Open[r.Name]
	if at := slices.Index(l.Owed, o.ID); at >= 0 && errors.Is(r.Err, failure.Canceled) {
		l.Owed = slices.Delete(l.Owed, at, at+1)
		return nil
	}
	delete(l.Open, r.Name)
	switch {
	case open.ID != o.ID:
		l.Wrong = fmt.Sprintf("task %d ended after it had ended or was canceled", o.ID)
	case r.Err == nil && !o.Refuses && r.Reply.ID == o.ID && r.Reply.Attempt >= open.Attempt:
	case errors.Is(r.Err, errTooHard) && o.Refuses:
	case errors.Is(r.Err, failure.HandlerFailed) && o.Fails >= o.Attempts:
	case errors.Is(r.Err, failure.OutcomeUnknown): // the only attempt was interrupted, or the node crashed during too many
	default:
		l.Wrong = fmt.Sprintf("task %+v ended with %+v, %v after attempt %d had written", o, r.Reply, r.Err, open.Attempt)
	}
	return nil
}

func (l *choreList) repeat(t *grains.Turn, o choreOrder) {
	now := t.Now()
	l.Armed = o.ID
	l.Ticks = 5
	l.Tick = now.UnixMilli()
	t.Cancel("repeat") // so that an overdue tick of the same schedule is not kept
	choreTick.Send(t, t.Key(), o, grains.Named("repeat"), grains.Every(o.Takes), grains.At(now.Add(o.Takes)))
}

func (l *choreList) tick(t *grains.Turn, o choreOrder) {
	due := t.Due().UnixMilli()
	l.Ticks--
	switch {
	case l.Armed != o.ID:
		l.Wrong = fmt.Sprintf("periodic reminder %d ran after it was canceled or replaced", o.ID)
	case due <= l.Tick || (due-l.Tick)%o.Takes.Milliseconds() != 0 || t.Due().After(t.Now()):
		l.Wrong = fmt.Sprintf("with a period of %v, the tick after %d was due at %d and ran at %d", o.Takes, l.Tick, due, t.Now().UnixMilli())
	case l.Ticks == 0:
		l.Armed = 0
		t.Cancel("repeat")
	}
	l.Tick = due
}

func (*tasks) begin() int { return 1 }

func (*tasks) operate(k *worker) {
	key := fmt.Sprint("chores", k.IntN(choreKeys))
	o := choreOrder{
		ID: k.newID(), Name: fmt.Sprint("task", k.IntN(3)), Fails: oneOf(k.dice, 0, 0, 1, 2), Attempts: 1 + k.IntN(3),
		Takes: time.Millisecond + k.upTo(oneOf(k.dice, 10*time.Millisecond, 2*time.Second)).Truncate(time.Millisecond), Deaf: k.oneIn(2), Refuses: k.oneIn(5),
	}
	method := oneOf(k.dice, startChore, startChore, startChore, cancelChore, repeatChore)
	k.write(func(ctx context.Context, id string) error {
		_, err := once(method, id).Call(ctx, k.client, key, o)
		if errors.Is(err, failure.StateTooNew) { // the task's options wait for the upgrade of the cluster
			return nil
		}
		return err
	})
	pass(k.upTo(400 * time.Millisecond))
}

func (c *tasks) check(reader *client.Client) bool {
	defer func() { // a restored cluster repeats the attempts that ran after its backup
		c.mu.Lock()
		defer c.mu.Unlock()
		c.ids, c.attempts = nil, nil
	}()
	return c.world.eventually("all tasks and periodic reminders have ended", func(ctx context.Context) error {
		for i := range choreKeys {
			key := fmt.Sprint("chores", i)
			switch l, err := showChores.Call(ctx, reader, key, none{}); {
			case err != nil:
				return fmt.Errorf("%s: %w", key, err)
			case l.Wrong != "":
				c.world.violate("%s: %s", key, l.Wrong)
			case l.Armed != 0 || len(l.Open)+len(l.Owed) > 0:
				return fmt.Errorf("%s waits for periodic reminder %d, the tasks %v and the canceled tasks %v", key, l.Armed, l.Open, l.Owed)
			}
		}
		return nil
	})
}
