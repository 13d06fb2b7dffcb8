package schedule

import (
	"errors"
	"fmt"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"
)

// maxSpecBytes is the maximum length of a cron expression.
const maxSpecBytes = 256

// parser accepts the five fields of crontab(5), and L for the last day of a month. By default the
// library requires both day fields to match, whereas crontab(5) requires only one. The search has
// to cover eight years, which is the longest time between two leap days.
var parser = cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.DomL | cron.DowOrDom).WithMaxSearchYears(8)

var fieldNames = [...]string{"minute", "hour", "day of the month", "month", "day of the week"}

// shorthands replaces the library's own list, which also has forms that are not calendar times.
var shorthands = map[string]string{
	"@hourly":   "0 * * * *",
	"@daily":    "0 0 * * *",
	"@midnight": "0 0 * * *",
	"@weekly":   "0 0 * * 0",
	"@monthly":  "0 0 1 * *",
	"@yearly":   "0 0 1 1 *",
	"@annually": "0 0 1 1 *",
}

// cronSchedule is a cron expression in a time zone.
//
// In a zone with daylight saving time, the library returns a repeated time twice. It is therefore
// given only wall times: the readings of a clock in the zone, represented as times in UTC. The
// method next converts between wall times and real times.
type cronSchedule struct {
	spec      string
	zone      *time.Location
	wall      *cron.SpecSchedule
	everyHour bool
}

func parseCron(spec string, zone *time.Location) (*cronSchedule, error) {
	if len(spec) > maxSpecBytes {
		return nil, fmt.Errorf("the cron expression is too long: %d bytes, limit %d", len(spec), maxSpecBytes)
	}
	normal := strings.Join(strings.Fields(spec), " ")
	wall, err := parseFields(normal)
	if err != nil {
		return nil, fmt.Errorf("invalid cron expression %q: %w", spec, err)
	}
	if wall.Next(time.Unix(0, 0).UTC()).IsZero() {
		return nil, fmt.Errorf("the cron expression %q never fires: none of its months has such a day", spec)
	}
	const allHours = 1<<24 - 1
	return &cronSchedule{spec: normal, zone: zone, wall: wall, everyHour: wall.Hour&allHours == allHours}, nil
}

func parseFields(spec string) (*cron.SpecSchedule, error) {
	switch full, ok := shorthands[spec]; {
	case ok:
		spec = full
	case strings.HasPrefix(spec, "@"):
		return nil, errors.New("the shorthands are @hourly, @daily, @weekly, @monthly and @yearly; use Every for a fixed period")
	case strings.Contains(spec, "TZ="):
		return nil, errors.New("the time zone is a separate argument, and must not be part of the expression")
	}
	fields := strings.Fields(spec)
	if len(fields) != len(fieldNames) {
		return nil, fmt.Errorf("it has %d fields, want %d: %s", len(fields), len(fieldNames), strings.Join(fieldNames[:], ", "))
	}
	for i, field := range fields {
		if err := checkField(i, field); err != nil {
			return nil, fmt.Errorf("the %s %q is not valid: %w", fieldNames[i], field, err)
		}
	}
	parsed, err := parser.Parse(spec)
	if err != nil {
		return nil, err
	}
	wall, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return nil, errors.New("it does not describe calendar times")
	}
	wall.Location = time.UTC
	return wall, nil
}

// checkField checks the field at an index by itself, because the library's errors do not name the
// field. It also rejects mistakes that the library accepts, such as "1,,2", "*-5" and "70-5".
func checkField(index int, field string) error {
	parse := func(text string) error {
		fields := []string{"*", "*", "*", "*", "*"}
		fields[index] = text
		_, err := parser.Parse(strings.Join(fields, " "))
		return err
	}
	for item := range strings.SplitSeq(field, ",") {
		span, _, _ := strings.Cut(item, "/")
		first, last, isRange := strings.Cut(span, "-")
		switch {
		case first == "" || isRange && last == "":
			return errors.New("a value is missing")
		case !isRange:
		case strings.ContainsAny(span, "*?"):
			return errors.New("a range must not contain a wildcard")
		default:
			if err := parse(first + "," + last); err != nil {
				return err
			}
		}
	}
	return parse(field)
}

// next returns the first tick that is later than the given time. Each iteration examines one
// interval in which the zone's offset from UTC is constant.
func (c *cronSchedule) next(after time.Time) time.Time {
	for at := after.In(c.zone); ; {
		start, end := at.ZoneBounds()
		if !end.IsZero() && !end.After(at) { // ZoneBounds can report such an end on the last day of a leap year
			end = at.Add(24 * time.Hour)
		}
		offset := offsetAt(at)
		from := after.UTC().Add(offset)
		if !c.everyHour && !start.IsZero() {
			// If the clock was set back at the start of this interval, skip the wall times that it has
			// already shown.
			if shown := wallTime(start.Add(-time.Nanosecond)); shown.After(from) {
				from = shown
			}
		}
		match := c.wall.Next(from)
		if tick := match.Add(-offset); end.IsZero() || tick.Before(end) {
			return tick.In(c.zone)
		}
		if !c.everyHour && match.Before(wallTime(end)) { // the clock is set forward past the match
			return end
		}
		at, after = end, end.Add(-time.Nanosecond)
	}
}

func offsetAt(t time.Time) time.Duration {
	_, seconds := t.Zone()
	return time.Duration(seconds) * time.Second
}

// wallTime returns the time in UTC that has the same date and time of day as t has in its zone.
func wallTime(t time.Time) time.Time { return t.UTC().Add(offsetAt(t)) }
