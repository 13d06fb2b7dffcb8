package schedule

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// maxSpecBytes is the maximum length of a cron expression.
const maxSpecBytes = 256

// searchYears is the longest time between two matches of an expression. A leap day can take this long
// to fall on the same day of the week again.
const searchYears = 40

// never is later than any time for which a reminder can be set.
var never = time.Date(10001, time.January, 1, 0, 0, 0, 0, time.UTC)

var shorthands = map[string]string{
	"@hourly":   "0 * * * *",
	"@daily":    "0 0 * * *",
	"@midnight": "0 0 * * *",
	"@weekly":   "0 0 * * 0",
	"@monthly":  "0 0 1 * *",
	"@yearly":   "0 0 1 1 *",
	"@annually": "0 0 1 1 *",
}

// cronSchedule is a cron expression in a time zone. It follows the rules of Debian's cron, from which
// the Go libraries differ in steps, in the day fields and at changes of the clock.
//
// The fields are matched against wall times: the readings of a clock in the zone, represented as times
// in UTC. The method next converts between wall times and real times.
type cronSchedule struct {
	spec string
	zone *time.Location

	minute, hour, day, month, weekday selection
}

func parseCron(spec string, zone *time.Location) (*cronSchedule, error) {
	if len(spec) > maxSpecBytes {
		return nil, fmt.Errorf("the cron expression is too long: %d bytes, limit %d", len(spec), maxSpecBytes)
	}
	c := &cronSchedule{spec: strings.Join(strings.Fields(spec), " "), zone: zone}
	if err := c.parseFields(); err != nil {
		return nil, fmt.Errorf("invalid cron expression %q: %w", spec, err)
	}
	if c.nextWall(time.Unix(0, 0).UTC()).IsZero() {
		return nil, fmt.Errorf("the cron expression %q never fires: none of its months has such a day", spec)
	}
	return c, nil
}

func (c *cronSchedule) parseFields() error {
	spec := c.spec
	switch full, ok := shorthands[spec]; {
	case ok:
		spec = full
	case strings.HasPrefix(spec, "@"):
		return errors.New("the shorthands are @hourly, @daily, @weekly, @monthly and @yearly; use Every for a fixed period")
	case strings.Contains(spec, "TZ="):
		return errors.New("the time zone is a separate argument, and must not be part of the expression")
	}
	texts := strings.Fields(spec)
	if len(texts) != len(fields) {
		return fmt.Errorf("it has %d fields, want %d: minute, hour, day of the month, month, day of the week", len(texts), len(fields))
	}
	for i, to := range [len(fields)]*selection{&c.minute, &c.hour, &c.day, &c.month, &c.weekday} {
		parsed, err := fields[i].parse(texts[i])
		if err != nil {
			return fmt.Errorf("the %s %q is not valid: %w", fields[i].name, texts[i], err)
		}
		*to = parsed
	}
	return nil
}

// nextWall returns the first matching wall time that is later than the given one. It returns the zero
// time if the expression matches no date.
func (c *cronSchedule) nextWall(after time.Time) time.Time {
	limit := after.AddDate(searchYears, 0, 1)
	for t := after.Truncate(time.Minute).Add(time.Minute); t.Before(limit); {
		year, month, day := t.Date()
		switch {
		case !c.month.values.has(int(month)):
			t = time.Date(year, month+1, 1, 0, 0, 0, 0, time.UTC)
		case !c.matchesDay(t):
			t = time.Date(year, month, day+1, 0, 0, 0, 0, time.UTC)
		case !c.hour.values.has(t.Hour()):
			t = t.Truncate(time.Hour).Add(time.Hour)
		case !c.minute.values.has(t.Minute()):
			t = t.Add(time.Minute)
		default:
			return t
		}
	}
	return time.Time{}
}

func (c *cronSchedule) matchesDay(t time.Time) bool {
	year, month, day := t.Date()
	lastDay := time.Date(year, month+1, 0, 0, 0, 0, 0, time.UTC).Day()
	inMonth := c.day.values.has(day) || c.day.beforeLast.has(lastDay-day)
	inWeek := c.weekday.values.has(int(t.Weekday()))
	if c.day.wild || c.weekday.wild {
		return inMonth && inWeek
	}
	return inMonth || inWeek
}

// next returns the first tick that is later than the given time, or never. Each iteration examines
// one interval in which the zone's offset from UTC is constant.
func (c *cronSchedule) next(after time.Time) time.Time {
	fixedTime := !c.minute.wild && !c.hour.wild
	// The limit ends the search if the clock skips every matching time, year after year.
	limit := after.AddDate(searchYears+1, 0, 0)
	for at := after.In(c.zone); at.Before(limit); {
		start, end := at.ZoneBounds()
		if !end.IsZero() && !end.After(at) { // ZoneBounds can report such an end on the last day of a leap year
			end = at.Add(24 * time.Hour)
		}
		offset := offsetAt(at)
		from := after.UTC().Add(offset)
		if fixedTime && !start.IsZero() {
			// If the clock was set back at the start of this interval, skip the wall times that it has
			// already shown.
			if shown := wallTime(start.Add(-time.Nanosecond)); shown.After(from) {
				from = shown
			}
		}
		match := c.nextWall(from)
		if tick := match.Add(-offset); end.IsZero() || tick.Before(end) {
			return tick.In(c.zone)
		}
		if fixedTime && match.Before(wallTime(end)) { // the clock is set forward past the match
			return end
		}
		at, after = end, end.Add(-time.Nanosecond)
	}
	return never
}

func offsetAt(t time.Time) time.Duration {
	_, seconds := t.Zone()
	return time.Duration(seconds) * time.Second
}

// wallTime returns the time in UTC that has the same date and time of day as t has in its zone.
func wallTime(t time.Time) time.Time { return t.UTC().Add(offsetAt(t)) }
