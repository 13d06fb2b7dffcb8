package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// reminders is the workload for reminders. The workload checks that a canceled or replaced
// reminder never runs, even if it was already due. The workload also checks that a runaway (an
// endless chain of reminders without delay) does not starve its shard, and that a reminder does
// not wait behind a failing message.
type reminders struct{ world *world }

const (
	alarmKeys = 4
	// runawayChain is the number of consecutive reminders at which the nodes start to throttle a
	// runaway. starvingTurns is the number of turns within one millisecond at which a runaway
	// counts as starving its shard. The bubble's clock advances only when the shard is idle, so
	// such a large number of turns means that the shard is never idle.
	runawayChain, starvingTurns = 100, 2000
)

// An alarm is the state of the kind Alarm.
type alarm struct {
	// The ID of the periodic reminder that is allowed to run, or zero.
	Armed int
	// The IDs of the steps that have not timed out yet.
	Trying []int
	Wrong  string
}

// alarmOrder is the request of a client's call, and of the messages that the call causes.
type alarmOrder struct {
	ID, Ticks    int
	From, Period time.Duration // the reminder's first delay, which may be negative, and its period
	Delete       bool
	Until        int64 // when a runaway ends, in Unix milliseconds
}

var (
	arm       = grains.Write[alarmOrder, none]("Alarm", "Arm")
	disarm    = grains.Write[alarmOrder, none]("Alarm", "Disarm")
	tick      = grains.Write[alarmOrder, none]("Alarm", "Tick")
	spin      = grains.Write[alarmOrder, none]("Alarm", "Spin")
	try       = grains.Write[alarmOrder, none]("Alarm", "Try")
	tryStep   = grains.Write[alarmOrder, none]("Alarm", "Step")
	afterStep = grains.Write[alarmOrder, none]("Alarm", "AfterStep")
	timeOut   = grains.Write[alarmOrder, none]("Alarm", "TimeOut")
	showAlarm = grains.Read[none, alarm]("Alarm", "Show")
)

func alarmKind() *grains.Kind {
	on := func(method grains.WriteMethod[alarmOrder, none], handle func(*alarm, *grains.Turn, alarmOrder)) grains.Part[alarm] {
		return grains.OnWrite(method, func(a *alarm, t *grains.Turn, o alarmOrder) (none, error) {
			handle(a, t, o)
			return none{}, nil
		})
	}
	return grains.New("Alarm",
		on(arm, (*alarm).arm), on(disarm, (*alarm).disarm), on(tick, (*alarm).tick), on(spin, (*alarm).spin),
		on(try, (*alarm).try), on(afterStep, (*alarm).afterStep), on(timeOut, (*alarm).timeOut),
		grains.OnWrite(tryStep, (*alarm).step),
		grains.OnRead(showAlarm, func(a *alarm, _ *grains.View, _ none) (alarm, error) { return *a, nil }))
}

// arm sets the reminder. For every third order, the method also cancels the reminder in
// the same turn.
func (a *alarm) arm(t *grains.Turn, o alarmOrder) {
	a.Armed = o.ID
	tick.Send(t, t.Key(), o, grains.At(t.Now().Add(o.From)), grains.Named("tick"))
	if o.ID%3 == 0 {
		a.disarm(t, o)
	}
}

func (a *alarm) disarm(t *grains.Turn, o alarmOrder) {
	a.Armed = 0
	if o.Delete && a.Wrong == "" && len(a.Trying) == 0 {
		t.Delete()
	} else {
		t.Cancel("tick")
	}
}

func (a *alarm) tick(t *grains.Turn, o alarmOrder) {
	o.Ticks--
	switch {
	case a.Armed != o.ID:
		a.Wrong = fmt.Sprintf("reminder %d ran after it was cancelled or replaced", o.ID)
	case o.Ticks == 0:
		a.Armed = 0
	default:
		tick.Send(t, t.Key(), o, grains.At(t.Due().Add(o.Period)), grains.Named("tick"))
	}
}

// This handler is a runaway: a reminder with a period of zero, which stops once the bubble's clock
// has advanced. The grain's clock would not do, because it pauses while the shard loses a lead.
func (a *alarm) spin(t *grains.Turn, o alarmOrder) {
	if o.Until == 0 {
		o.Until, o.Ticks = time.Now().UnixMilli()+1, 0
	}
	o.Ticks++
	if o.Ticks == starvingTurns {
		a.Wrong = fmt.Sprintf("runaway %d has starved its shard for %d turns", o.ID, o.Ticks)
	} else if time.Now().UnixMilli() < o.Until {
		spin.Send(t, t.Key(), o, grains.At(t.Due()))
	}
}

// This handler sends three messages to the sending grain itself. The first message, called a step,
// keeps failing until it times out. The second message waits behind the step. The third is a
// reminder that signals the timeout. Without the timeout, the second message would overtake the
// step after ten failures, but ten failures take much longer than the timeout.
func (a *alarm) try(t *grains.Turn, o alarmOrder) {
	a.Trying = append(a.Trying, o.ID)
	tryStep.Send(t, t.Key(), o)
	afterStep.Send(t, t.Key(), o)
	timeOut.Send(t, t.Key(), o, grains.After(o.Period))
}

func (a *alarm) step(_ *grains.Turn, o alarmOrder) (none, error) {
	if slices.Contains(a.Trying, o.ID) {
		return none{}, errors.New("not before the timeout")
	}
	return none{}, nil
}

func (a *alarm) afterStep(_ *grains.Turn, o alarmOrder) {
	if slices.Contains(a.Trying, o.ID) {
		a.Wrong = fmt.Sprintf("timeout %d has waited behind a failing message", o.ID)
	}
}

func (a *alarm) timeOut(_ *grains.Turn, o alarmOrder) {
	a.Trying = slices.DeleteFunc(a.Trying, func(id int) bool { return id == o.ID })
}

func (*reminders) begin() int { return 1 }

func (*reminders) operate(k *worker) {
	key := fmt.Sprint("alarm", k.IntN(alarmKeys))
	o := alarmOrder{
		ID: k.newID(), Ticks: 1 + k.IntN(5), Delete: k.oneIn(2),
		From: oneOf(k.dice, -time.Hour, 0, k.upTo(time.Second)), Period: k.upTo(200 * time.Millisecond),
	}
	method := oneOf(k.dice, arm, arm, arm, disarm, disarm, try)
	if k.oneIn(20) {
		method = spin
	}
	k.write(func(ctx context.Context, id string) error {
		_, err := once(method, id).Call(ctx, k.client, key, o)
		return err
	})
	pass(k.upTo(200 * time.Millisecond))
}

func (l *reminders) check(c *client.Client) bool {
	return l.world.eventually("all alarms have rung", func(ctx context.Context) error {
		for i := range alarmKeys {
			key := fmt.Sprint("alarm", i)
			switch a, err := showAlarm.Call(ctx, c, key, none{}); {
			case err != nil:
				return fmt.Errorf("%s: %w", key, err)
			case a.Wrong != "":
				l.world.violate("%s: %s", key, a.Wrong)
			case a.Armed != 0 || len(a.Trying) > 0:
				return fmt.Errorf("%s waits for reminder %d and the timeouts %v", key, a.Armed, a.Trying)
			}
		}
		return nil
	})
}
