// Package moment reads times in the past as people type them, and writes times so that they can be read again.
package moment

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Format returns a time in the local zone, with its milliseconds and its offset, as one word.
func Format(t time.Time) string { return t.Local().Format("2006-01-02T15:04:05.000Z07:00") }

// Ceil returns the first time that is not before t, and that Format writes exactly.
func Ceil(t time.Time) time.Time { return t.Add(time.Millisecond - 1).Truncate(time.Millisecond) }

const examples = `write it like "14:02", "yesterday 14:02:30", "2026-01-31 14:02", "2026-01-31T14:02:00Z" or "10m ago"`

var (
	agoPattern = regexp.MustCompile(`^(.+?) ?ago$`)
	// amountPattern matches one part of a duration, such as "90s" or "2 hours".
	amountPattern = regexp.MustCompile(`^(\d{1,9}(?:\.\d+)?) ?([a-z]+),? ?`)
	// clockPattern matches a day, an hour, minutes, seconds, their fraction, am or pm, and a zone.
	clockPattern = regexp.MustCompile(`^(?:(\d{4}-\d\d-\d\d)[ t]|(today|yesterday) )?(?:at )?` +
		`(\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d{1,9}))?)?(?: ?([ap]m))?(?: ?([a-z]+|[+-]\d\d(?::?\d\d)?))?$`)
	// unixPattern matches a Unix time since 2001, in seconds with a fraction, or in a smaller unit.
	unixPattern = regexp.MustCompile(`^@?(\d{10})(?:\.(\d{1,9})|((?:\d{3}){1,3}))?$`)
	// utcPattern matches the values of TZ that mean UTC.
	utcPattern     = regexp.MustCompile(`^:?((Etc/)?(UTC|GMT)|[A-Za-z]{3,}[+-]?00?|/etc/localtime)?$`)
	dayPattern     = regexp.MustCompile(`^(\d{4}-\d\d-\d\d|today|yesterday)$`)
	slashedPattern = regexp.MustCompile(`^\d\d?[/.-]\d\d?[/.-]\d\d`)
)

// spellings rewrite the times that programs print, so that clockPattern matches them.
var spellings = []struct {
	pattern *regexp.Regexp
	with    string
}{
	{regexp.MustCompile(`^(\d{4}-\d\d-\d\d)t(\d\d)-(\d\d)-(\d\d)z(-[a-z2-7]{8})?$`), "$1 $2:$3:$4 z"}, // a backup's name
	{regexp.MustCompile(`^(\d{4})(\d\d)(\d\d)t(\d\d)(\d\d)(\d\d)`), "$1-$2-$3 $4:$5:$6"},              // a segment's name
	{regexp.MustCompile(`^(\d{4})/(\d\d)/(\d\d) `), "$1-$2-$3 "},                                      // Go's package log
	{regexp.MustCompile(`( [+-]\d{4}) ([a-z]+|[+-]\d+)( m=\S+)?$`), "$1"},                             // Go's Time.String
	{regexp.MustCompile(`^[a-z]{3} ([a-z]{3}) (\d\d?) (.+) (\d{4})( [+-]\d{4})?$`), "$2 $1 $4 $3$5"},  // date, git
	{regexp.MustCompile(`^[a-z]{3} (\d\d? [a-z]{3}) (.+) (\d{4})$`), "$1 $3 $2"},                      // date in Britain
	{regexp.MustCompile(`^(?:mon|tue|wed|thu|fri|sat|sun),? (\d\d? [a-z]{3} |\d{4}-)`), "$1"},         // date -R, HTTP, systemd
}

// respell applies the spellings, and replaces a date like "31 jan 2026".
func respell(text string) string {
	for _, s := range spellings {
		text = s.pattern.ReplaceAllString(text, s.with)
	}
	if words := strings.SplitN(text, " ", 4); len(words) == 4 {
		if day, err := time.Parse("2 Jan 2006", strings.Join(words[:3], " ")); err == nil {
			return day.Format(time.DateOnly) + " " + words[3]
		}
	}
	return text
}

var units = map[string]time.Duration{
	"ms": time.Millisecond,
	"s":  time.Second, "sec": time.Second, "secs": time.Second, "second": time.Second, "seconds": time.Second,
	"m": time.Minute, "min": time.Minute, "mins": time.Minute, "minute": time.Minute, "minutes": time.Minute,
	"h": time.Hour, "hour": time.Hour, "hours": time.Hour,
	"d": 24 * time.Hour, "day": 24 * time.Hour, "days": 24 * time.Hour,
}

// Parse returns the time that a text describes, which must not be after now. A text without a zone is in
// the zone of now, and one without a day is on the day of now. Parse refuses a text that could mean more
// than one time. Its errors do not repeat the text.
func Parse(text string, now time.Time) (time.Time, error) {
	t, err := parse(strings.Join(strings.Fields(strings.ToLower(text)), " "), now)
	switch {
	case err != nil:
		return time.Time{}, err
	case t.After(now):
		return time.Time{}, fmt.Errorf("%s is in the future: give the day and the zone, as in %s", t.Format(time.RFC3339), now.Format(time.RFC3339))
	case t.Before(time.Unix(0, 0)):
		return time.Time{}, errors.New("the time is before 1970")
	default:
		return t, nil
	}
}

func parse(text string, now time.Time) (time.Time, error) {
	if parts := agoPattern.FindStringSubmatch(text); parts != nil {
		return ago(parts[1], now)
	}
	if parts := unixPattern.FindStringSubmatch(text); parts != nil {
		seconds, _ := strconv.ParseInt(parts[1], 10, 64) // the pattern admits only digits
		nanoseconds, _ := strconv.ParseInt((parts[2] + parts[3] + "000000000")[:9], 10, 64)
		return time.Unix(seconds, nanoseconds), nil
	}
	if parts := clockPattern.FindStringSubmatch(respell(text)); parts != nil {
		return onClock(parts, now)
	}
	switch {
	case dayPattern.MatchString(text):
		return time.Time{}, fmt.Errorf("a day is ambiguous: add the time, as in %q", text+" 00:00")
	case slashedPattern.MatchString(text):
		return time.Time{}, errors.New("the order of day and month is ambiguous: write the date like 2026-01-31")
	default:
		return time.Time{}, errors.New("not a time: " + examples)
	}
}

// ago returns the time that is a duration, such as "1h 30m", before now.
func ago(text string, now time.Time) (time.Time, error) {
	const longest = 100 * 365 * 24 * time.Hour
	var sum float64
	for text != "" {
		parts := amountPattern.FindStringSubmatch(text)
		if parts == nil || units[parts[2]] == 0 {
			return time.Time{}, errors.New(`not a duration: write it like "90s ago", "10m ago", "1h30m ago" or "2 days ago"`)
		}
		amount, _ := strconv.ParseFloat(parts[1], 64) // the pattern admits only numbers
		sum += amount * float64(units[parts[2]])
		text = text[len(parts[0]):]
	}
	return now.Add(-time.Duration(min(sum, float64(longest)))), nil
}

// onClock returns the time for a match of clockPattern.
func onClock(parts []string, now time.Time) (time.Time, error) {
	date, relative, fraction := parts[1], parts[2], parts[6]
	zone, err := zoneOf(parts[8], now)
	if err != nil {
		return time.Time{}, err
	}
	hour, err := hourOf(parts[3], parts[7])
	if err != nil {
		return time.Time{}, err
	}
	if date == "" {
		year, month, day := now.In(zone).Date()
		if relative == "yesterday" {
			day--
		}
		date = time.Date(year, month, day, 0, 0, 0, 0, time.UTC).Format(time.DateOnly)
	}
	shown, err := time.Parse(time.DateTime, fmt.Sprintf("%s %02d:%s:%02s.%s0", date, hour, parts[4], parts[5], fraction))
	if err != nil {
		return time.Time{}, errors.New("no such date or time of day")
	}
	return inZone(shown, zone)
}

func hourOf(digits, half string) (int, error) {
	hour, _ := strconv.Atoi(digits) // the pattern admits only digits
	switch {
	case half == "" && len(digits) == 1 && hour > 0:
		return 0, fmt.Errorf("the hour is ambiguous: write 0%d or %d, or add am or pm", hour, hour+12)
	case half == "":
		return hour, nil
	case hour < 1 || hour > 12:
		return 0, fmt.Errorf("there is no hour %d %s", hour, half)
	case half == "pm":
		return hour%12 + 12, nil
	default:
		return hour % 12, nil
	}
}

// zoneOf returns the zone with a name. Of the abbreviations, it knows only those of the zone of now.
func zoneOf(name string, now time.Time) (*time.Location, error) {
	switch name {
	case "":
		// Go silently uses UTC if TZ has the form of POSIX, or names a zone whose file is missing.
		if tz := os.Getenv("TZ"); now.Location().String() == "UTC" && !utcPattern.MatchString(tz) {
			return nil, fmt.Errorf("the zone TZ=%s cannot be loaded: add UTC or an offset such as -05:00 to the time", tz)
		}
		return now.Location(), nil
	case "z", "utc", "gmt":
		return time.UTC, nil
	}
	if name[0] != '+' && name[0] != '-' {
		for months := range 12 {
			if local, offset := now.AddDate(0, -months, 0).Zone(); strings.EqualFold(local, name) {
				return time.FixedZone(local, offset), nil
			}
		}
		return nil, fmt.Errorf("the zone %s is unknown or ambiguous: write UTC or an offset such as +02:00", strings.ToUpper(name))
	}
	digits := strings.ReplaceAll(name[1:], ":", "") + "00"
	hours, _ := strconv.Atoi(digits[:2]) // the pattern admits only digits
	minutes, _ := strconv.Atoi(digits[2:4])
	if hours > 14 || minutes > 59 {
		return nil, fmt.Errorf("no zone has the offset %s", name)
	}
	offset := hours*3600 + minutes*60
	if name[0] == '-' {
		offset = -offset
	}
	return time.FixedZone("", offset), nil
}

// inZone returns the time at which the clocks of a zone show what the clocks of UTC show at the given
// time. When a zone changes its offset, there can be two such times, or none.
func inZone(shown time.Time, zone *time.Location) (time.Time, error) {
	var found []time.Time
	for _, near := range []time.Time{shown.Add(-24 * time.Hour), shown.Add(24 * time.Hour)} {
		_, offset := near.In(zone).Zone()
		t := shown.Add(-time.Duration(offset) * time.Second).In(zone)
		if _, actual := t.Zone(); actual == offset && (len(found) == 0 || !t.Equal(found[0])) {
			found = append(found, t)
		}
	}
	switch len(found) {
	case 0:
		return time.Time{}, errors.New("the clocks skipped that time when they were changed: give a zone, such as UTC")
	case 1:
		return found[0], nil
	default:
		return time.Time{}, fmt.Errorf("the time is ambiguous, because the clocks were set back: write %s or %s",
			found[0].Format(time.RFC3339), found[1].Format(time.RFC3339))
	}
}
