// Package schedule computes the ticks of periodic reminders. A schedule is either a fixed period or
// a cron expression in a time zone. The package never reads the clock, and its only I/O is to load
// the data of a time zone when that zone is first used.
package schedule

import (
	"fmt"
	"strings"
	"time"
)

// MinPeriod is the shortest period. It is also the precision of a shard's clock.
const MinPeriod = time.Millisecond

// Schedule is an endless series of times, which are called ticks. A Schedule is immutable. The zero
// value has no ticks, and supports only the methods IsZero and String.
type Schedule struct {
	period time.Duration
	cron   *cronSchedule // nil if the schedule is a period
}

// Every returns a schedule whose ticks are one period apart. The period must be at least
// [MinPeriod], and is rounded down to whole milliseconds.
func Every(period time.Duration) (Schedule, error) {
	if period < MinPeriod {
		return Schedule{}, fmt.Errorf("the period %v is too short: the minimum is %v", period, MinPeriod)
	}
	return Schedule{period: period.Truncate(MinPeriod)}, nil
}

// Cron returns a schedule that ticks whenever the time of day and the date in the zone match a cron
// expression. Cron fails if the expression is invalid or matches no date, or if another node could
// not load the same zone by its name.
//
// If a change of daylight saving time skips a matching time, the tick is at the moment of the
// change. If the change repeats a matching time, only the first occurrence is a tick. An expression
// whose minute or hour begins with * is exempt from both rules, and ticks whenever the clock matches.
func Cron(spec string, zone *time.Location) (Schedule, error) {
	zone, err := portableZone(zone)
	if err != nil {
		return Schedule{}, err
	}
	c, err := parseCron(spec, zone)
	return Schedule{cron: c}, err
}

// Parse parses a schedule in the form that [Schedule.String] returns. It fails if the text is
// malformed, or if this node has no data for the schedule's time zone.
func Parse(stored string) (Schedule, error) {
	switch form, rest, _ := strings.Cut(stored, " "); form {
	case "every":
		if period, err := time.ParseDuration(rest); err == nil {
			return Every(period)
		}
	case "cron":
		if name, spec, ok := strings.Cut(rest, " "); ok {
			zone, err := loadZone(name)
			if err != nil {
				return Schedule{}, err
			}
			c, err := parseCron(spec, zone)
			return Schedule{cron: c}, err
		}
	}
	return Schedule{}, fmt.Errorf(`invalid schedule %.100q: want a form such as "every 1m30s" or "cron Europe/Berlin 30 2 * * *"`, stored)
}

// ZoneOf returns the time zone of a schedule in the form that [Schedule.String] returns. That is UTC for anything but a
// cron expression that [Parse] accepts.
func ZoneOf(stored string) *time.Location {
	if !strings.HasPrefix(stored, "cron ") {
		return time.UTC
	}
	s, err := Parse(stored)
	if err != nil {
		return time.UTC
	}
	return s.cron.zone
}

// IsZero reports whether s is the zero value.
func (s Schedule) IsZero() bool { return s == Schedule{} }

// String returns the form in which the schedule is stored and shown, such as "every 1m30s" or
// "cron Europe/Berlin 30 2 * * *". The form of the zero value is empty.
func (s Schedule) String() string {
	switch {
	case s.cron != nil:
		return "cron " + s.cron.zone.String() + " " + s.cron.spec
	case s.period != 0:
		return "every " + s.period.String()
	default:
		return ""
	}
}

// Next returns the first tick that is later than the given time. A period has no fixed starting
// point, so its next tick is always one period after the given time. If a cron expression has no
// further tick, because the zone's clock skips all its matches, the result is after the year 9999.
func (s Schedule) Next(after time.Time) time.Time {
	if s.cron == nil {
		return after.Add(s.period)
	}
	return s.cron.next(after)
}

// Latest collapses missed ticks into one. Given the time at which a reminder was due, it returns
// the last tick after that time that is not later than now, or due if there is no such tick. The
// cost grows at most with the logarithm of the time between due and now.
func (s Schedule) Latest(due, now time.Time) time.Time {
	if !now.After(due) {
		return due
	}
	if s.cron == nil {
		missed := (now.UnixMilli() - due.UnixMilli()) / s.period.Milliseconds() // a Duration would overflow after 292 years
		return time.UnixMilli(due.UnixMilli() + missed*s.period.Milliseconds())
	}
	// This is a binary search. The result is always between the variables latest and limit.
	latest, limit := due, now
	for !s.cron.next(latest).After(now) {
		middle := latest.Add(limit.Sub(latest) / 2)
		if tick := s.cron.next(middle); tick.After(now) {
			limit = middle
		} else {
			latest = tick
		}
	}
	return latest
}
