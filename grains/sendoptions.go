package grains

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/schedule"
)

// SendOption is an option for [WriteMethod.Send] or [Task.Start]. Create one with [After], [At],
// [Named], [Every], [Cron], [Timeout], [Attempts], [Backoff] or [OnBehalfOf].
type SendOption struct {
	_        [0]func() // prevents comparison, so that fields can be added later
	is       option
	text     string
	duration time.Duration
	longest  time.Duration
	at       time.Time
	zone     *time.Location
	number   int

	requester *Requester
}

// option identifies the function that created a SendOption.
type option uint8

const (
	optionName option = iota
	optionDelay
	optionTime
	optionEvery
	optionCron
	optionTimeout
	optionTimeouts
	optionAttempts
	optionBackoff
	optionRequester
)

// After delays a message by d. A grain can use After to set a reminder for itself:
//
//	Expire.Send(t, t.Key(), order, grains.After(15*time.Minute), grains.Named("expire"))
func After(d time.Duration) SendOption { return SendOption{is: optionDelay, duration: d} }

// At schedules a message for time t. If t has already passed, the message is sent right after the
// turn. The time is rounded up to the millisecond. A time before 1970 or after the year 9999 fails the turn, and so does the zero time of Go or of protobuf.
func At(t time.Time) SendOption { return SendOption{is: optionTime, at: t} }

// Named gives a message a name of 1 to [MaxMessageName] bytes, with which [Turn.Cancel] can cancel
// the message. If the grain has scheduled an earlier message with the same name, using [After] or
// [At], the new message replaces the earlier message. The earlier message is not replaced once it
// has been dispatched to another grain or applied.
//
// Messages and tasks share their names. A turn fails if it would replace its own message or task by one for another
// method or recipient, unless it calls Cancel between them. For a task or a message to another grain, it also fails
// if the requests differ.
func Named(name string) SendOption { return SendOption{is: optionName, text: name} }

// Every makes a reminder periodic, with one tick every d; d must be at least 1 ms. The first tick is
// due after d, or at the time that [After] or [At] sets:
//
//	Poll.Send(t, t.Key(), struct{}{}, grains.Named("poll"), grains.Every(time.Minute))
//
// A periodic reminder must be [Named], and a grain can send it only to itself. It runs until the grain
// cancels or replaces it. [Turn.Due] returns the time of the tick, and each tick has its own
// [Turn.ID].
//
// A reminder that is set again with the same name and schedule keeps its next tick, even an overdue
// one, and takes the new method and request. To restart the period instead, as a watchdog does, add
// After(d), or call [Turn.Cancel] first. Another method or request also restarts it if a slow handler
// has begun the tick but not succeeded.
//
// Ticks never overlap. If several ticks are due, for example after an outage, only the latest one
// runs. A tick whose handler fails is retried like any message, and later ticks wait for it. A tick
// whose handler returns a refusal is skipped, and no [OnRefusal] handler runs.
func Every(d time.Duration) SendOption { return SendOption{is: optionEvery, duration: d} }

// Cron is like [Every], but takes the times of the ticks from a cron expression with five fields,
// such as "30 2 * * MON-FRI", in the given time zone. With [After] or [At], the first tick is the
// first match at or after the time that the option sets. An invalid expression fails the turn with INVALID_FIELD.
func Cron(spec string, zone *time.Location) SendOption {
	return SendOption{is: optionCron, text: spec, zone: zone}
}

// CheckCron returns an INVALID_FIELD error if [Cron] would not accept its arguments. A handler that has no caller can
// use it to avoid a turn that would fail in every retry.
func CheckCron(spec string, zone *time.Location) error {
	if _, err := schedule.Cron(spec, zone); err != nil {
		return failure.New(failure.InvalidField, "%v", err)
	}
	return nil
}

// invalidSchedule is the error of a cron expression. Unlike the other options, those are often typed by a program's users.
type invalidSchedule struct{ error }

// isUnset reports whether a time is the zero time of Go or of protobuf, or an earlier one that was computed from it.
func isUnset(at time.Time) bool { return at.Unix() <= 0 }

// dueMillis returns a due time in Unix milliseconds. It rounds up, so that no message is early.
func dueMillis(at time.Time) (int64, error) {
	// The seconds are checked first, because the milliseconds can overflow.
	seconds := at.Unix()
	if seconds < 0 {
		return 1, nil
	}
	if seconds <= kind.MaxDue/1000 {
		if due := at.Add(time.Millisecond - 1).UnixMilli(); due <= kind.MaxDue {
			return max(1, due), nil
		}
	}
	return 0, fmt.Errorf("due time is after the year 9999 (Unix time %d)", seconds)
}

// applyOptions applies the options to a message, which is a task if its Timeout is set.
func applyOptions(to *kind.Message, options []SendOption, t AnyTurn) (err error) {
	var (
		at                   time.Time
		ticks                schedule.Schedule
		timed, delayed, cron bool
	)
	for _, o := range options {
		switch o.is {
		case optionName:
			to.Name = o.text
			if o.text == "" || len(o.text) > MaxMessageName || !utf8.ValidString(o.text) {
				err = fmt.Errorf("message name %q must be 1 to %d bytes of UTF-8", o.text, MaxMessageName)
			} else if strings.HasPrefix(o.text, kind.ExpiryPrefix) {
				err = fmt.Errorf("message name %q must not begin with the reserved prefix %s", o.text, kind.ExpiryPrefix)
			}
		case optionDelay, optionTime:
			if timed {
				return errors.New("more than one After or At option was given")
			}
			at, timed = o.at, true
			if delayed = o.is == optionDelay; delayed {
				at = t.Now().Add(o.duration)
			}
			if isUnset(at) && (!delayed || o.duration < 0) {
				err = errors.New("the message is due at the zero time or before 1970, so its time was probably never set; use After(0) for no delay")
			} else if delayed && o.duration < 0 {
				at = t.Now()
			}
		case optionEvery, optionCron:
			if !ticks.IsZero() {
				return errors.New("more than one Every or Cron option was given")
			}
			if cron = o.is == optionCron; cron {
				if ticks, err = schedule.Cron(o.text, o.zone); err != nil {
					return invalidSchedule{err}
				}
			} else {
				ticks, err = schedule.Every(o.duration)
			}
		case optionTimeout, optionTimeouts, optionAttempts:
			err = o.limitTask(to)
		case optionBackoff:
			err = o.setBackoff(to)
		case optionRequester:
			to.Info, err = o.requester.encode()
		}
		if err != nil {
			return err
		}
	}
	switch {
	case to.AtMostOnce && to.Attempts > 1:
		return fmt.Errorf("it runs at most once, so it cannot have %d attempts", to.Attempts)
	case timed:
		to.Due, err = dueMillis(at)
	case to.Timeout != 0:
		to.Due = 1 // a task is due at once, but is canceled like a reminder
	}
	if err != nil || ticks.IsZero() {
		return err
	}
	switch {
	case cron:
	case delayed:
		to.Start = kind.StartAfresh
	case !timed:
		to.Start = kind.StartAnyTime
	}
	return makePeriodic(to, ticks, cron, t)
}

// limitTask applies the option Timeout, AfterTimeouts or Attempts.
func (o SendOption) limitTask(to *kind.Message) error {
	switch {
	case to.Timeout == 0:
		return errors.New("the options Timeout and Attempts apply only to tasks")
	case o.is == optionTimeout && (o.duration < time.Millisecond || o.duration > MaxTaskTimeout):
		return fmt.Errorf("invalid timeout %v: must be between 1ms and %v", o.duration, MaxTaskTimeout)
	case o.is == optionTimeout:
		to.Timeout, to.IdleTimeout = (o.duration + time.Millisecond - 1).Milliseconds(), false
	case o.is == optionTimeouts:
		d := DefaultTaskTimeout
		for i := 0; i < o.number && d < MaxIdleTimeout; i++ {
			d = kind.DoubleTimeout(d)
		}
		to.Timeout, to.IdleTimeout = d.Milliseconds(), true
	case o.number < 1:
		return fmt.Errorf("invalid number of attempts %d: must be at least 1; omit the option for no limit", o.number)
	default:
		to.Attempts = uint32(min(o.number, math.MaxInt32))
	}
	return nil
}

// setBackoff applies the option Backoff.
func (o SendOption) setBackoff(to *kind.Message) error {
	switch {
	case to.Timeout == 0:
		return errors.New("the option Backoff applies only to tasks")
	case o.duration < time.Millisecond || o.longest < o.duration || o.longest > maxRetryDelay:
		return fmt.Errorf("invalid back-off from %v to %v: the delays must be in order, and between 1ms and 30 days", o.duration, o.longest)
	}
	to.FirstRetry, to.LastRetry = uint32(o.duration.Milliseconds()), uint32(o.longest.Milliseconds())
	return nil
}

// makePeriodic gives a message its schedule, and makes it due at the first tick.
func makePeriodic(to *kind.Message, ticks schedule.Schedule, cron bool, t AnyTurn) (err error) {
	switch {
	case to.Timeout != 0:
		return errors.New("a task cannot be periodic; start it from the handler of a periodic reminder")
	case to.Name == "":
		return errors.New("a periodic reminder needs a name, so that it can be canceled; add the option Named")
	case to.Due == 0:
		to.Due, err = dueMillis(ticks.Next(t.Now()))
	case cron:
		to.Due, err = dueMillis(ticks.Next(time.UnixMilli(to.Due - 1)))
	}
	to.Schedule = ticks.String()
	return err
}
