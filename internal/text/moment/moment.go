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

	"github.com/quern-io/quern/internal/text/duration"
)

// Format returns a time in the local zone, with its milliseconds and its offset, as one word.
func Format(t time.Time) string { return t.Local().Format("2006-01-02T15:04:05.000Z07:00") }

// Ceil returns the first time that is not before t, and that Format writes exactly.
func Ceil(t time.Time) time.Time { return t.Add(time.Millisecond - 1).Truncate(time.Millisecond) }

const examples = `write it like "14:02", "yesterday 14:02:30", "2026-01-31 14:02", "2026-01-31T14:02:00Z" or "10m ago"`

var (
	// clockPattern matches a time of today or yesterday.
	clockPattern = regexp.MustCompile(`^(yesterday )?(\d\d:[\d:.]+)$`)
	// unixPattern matches a Unix time since 2001, in seconds with a fraction, or in a smaller unit.
	unixPattern = regexp.MustCompile(`^@?(\d{10})(?:\.(\d{1,9})|((?:\d{3}){1,3}))?$`)
	// shortHour matches an hour such as that of 2:02, which package time takes for the morning.
	shortHour = regexp.MustCompile(`(^|[ T])[1-9]:`)
	// utcPattern matches the values of TZ that mean UTC.
	utcPattern = regexp.MustCompile(`^:?((Etc/)?(UTC|GMT)|[A-Za-z]{3,}[+-]?00?|/etc/localtime)?$`)

	shortUnits = strings.NewReplacer(" days", "d", " day", "d", " hours", "h", " hour", "h", " minutes", "m", " minute", "m", " seconds", "s", " second", "s")
)

// Layouts for package time. In those with a zone, each of zoneLayouts can take the place of MST.
var (
	localLayouts = []string{time.DateTime, "2006-01-02 15:04", "2006-01-02T15:04:05", "2006-01-02T15:04"}
	zoneLayouts  = []string{"Z07:00", "Z0700", "Z07", "MST"}
	zonedLayouts = []string{
		"2006-01-02T15:04:05MST", "2006-01-02 15:04:05MST", "2006-01-02 15:04:05 MST",
		"2006-01-02T15:04MST", "2006-01-02 15:04MST", "2006-01-02 15:04 MST",
		"2006-01-02T15-04-05MST", // in the name of a backup
		// The output of date in the C locale and in English ones:
		time.UnixDate, "Mon Jan _2 03:04:05 PM MST 2006", "Mon _2 Jan 15:04:05 MST 2006", "Mon _2 Jan 2006 03:04:05 PM MST", "Mon _2 Jan 2006 15:04:05 MST",
	}
)

// Parse returns the time that a text describes, which must not be after now. A text without a zone is in
// the zone of now, and one without a day is on the day of now. Parse refuses a text that could mean more
// than one time. Its errors do not repeat the text.
func Parse(text string, now time.Time) (time.Time, error) {
	t, err := parse(strings.Join(strings.Fields(text), " "), now)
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
	if amount, found := strings.CutSuffix(text, "ago"); found {
		d, err := duration.Parse(strings.TrimSpace(shortUnits.Replace(amount)))
		if err != nil {
			return time.Time{}, errors.New(`not a duration: write it like "90s ago", "10m ago", "1h30m ago" or "2 days ago"`)
		}
		return now.Add(-d), nil
	}
	if parts := unixPattern.FindStringSubmatch(text); parts != nil {
		seconds, _ := strconv.ParseInt(parts[1], 10, 64) // the pattern admits only digits
		nanoseconds, _ := strconv.ParseInt((parts[2] + parts[3] + "000000000")[:9], 10, 64)
		return time.Unix(seconds, nanoseconds), nil
	}
	if shortHour.MatchString(text) {
		return time.Time{}, errors.New("the hour is ambiguous: write it with two digits, from 00 to 23")
	}
	if parts := clockPattern.FindStringSubmatch(text); parts != nil {
		year, month, day := now.Date()
		if parts[1] != "" {
			day--
		}
		text = time.Date(year, month, day, 0, 0, 0, 0, time.UTC).Format(time.DateOnly) + " " + parts[2]
	}
	for _, layout := range localLayouts {
		if shown, err := time.Parse(layout, text); err == nil {
			return inZone(shown, now.Location())
		}
	}
	return parseZoned(text, now.Location())
}

// parseZoned parses a time that has a zone. Of the abbreviations, it knows UTC, GMT and the one that the local zone had
// at that time. Package time would take an unknown one for UTC, and could give a former one the offset of another era.
func parseZoned(text string, local *time.Location) (time.Time, error) {
	for _, layout := range zonedLayouts {
		for _, zone := range zoneLayouts {
			layout := strings.Replace(layout, "MST", zone, 1)
			t, err := time.ParseInLocation(layout, text, time.UTC)
			if err != nil {
				continue
			}
			name, _ := t.Zone()
			if zone != "MST" || name == "UTC" || name == "GMT" {
				return t, nil
			}
			t, err = time.ParseInLocation(layout, text, local)
			if inEffect, _ := t.In(local).Zone(); err != nil || inEffect != name {
				return time.Time{}, fmt.Errorf("the zone %s is not the local zone at that time: write UTC or an offset such as +02:00", name)
			}
			return t, nil
		}
	}
	return time.Time{}, errors.New("not a time: " + examples)
}

// inZone returns the time at which the clocks of a zone show what the clocks of UTC show at the given
// time. When a zone changes its offset, there can be two such times, or none.
func inZone(shown time.Time, zone *time.Location) (time.Time, error) {
	// Go silently uses UTC if TZ has the form of POSIX, or names a zone whose file is missing.
	if tz := os.Getenv("TZ"); zone.String() == "UTC" && !utcPattern.MatchString(tz) {
		return time.Time{}, fmt.Errorf("the zone TZ=%s cannot be loaded: give the day and the zone, as in 2026-01-31T14:02:00-05:00", tz)
	}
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
		return time.Time{}, errors.New("the clocks skipped that time when they were changed: give the day and the zone, as in 2026-01-31T14:02:00Z")
	case 1:
		return found[0], nil
	default:
		return time.Time{}, fmt.Errorf("the time is ambiguous, because the clocks were set back: write %s or %s",
			found[0].Format(time.RFC3339), found[1].Format(time.RFC3339))
	}
}
