package moment

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func berlin(tb testing.TB) time.Time {
	tb.Helper()
	zone, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		tb.Fatal(err)
	}
	return time.Date(2026, 11, 1, 15, 0, 0, 0, zone) // 14:00 UTC
}

func TestParse(t *testing.T) {
	t.Parallel()

	for text, want := range map[string]string{
		"14:02":                         "2026-11-01T13:02:00Z",
		" 14:02:30 ":                    "2026-11-01T13:02:30Z",
		"yesterday  14:02:30":           "2026-10-31T13:02:30Z",
		"2026-01-31T14:02:00+02:00":     "2026-01-31T12:02:00Z",
		"2026-01-31 14:02:30 UTC":       "2026-01-31T14:02:30Z",
		"90s ago":                       "2026-11-01T13:58:30Z",
		"2026-07-01 14:02":              "2026-07-01T12:02:00Z",
		"2026-07-01T14:02:03.250Z":      "2026-07-01T14:02:03.25Z",
		"2026-07-01 14:02:03,123456789": "2026-07-01T12:02:03.123456789Z",
		"2026-07-01 14:02:03-05":        "2026-07-01T19:02:03Z",
		"2026-07-01 14:02 +0530":        "2026-07-01T08:32:00Z",
		"2026-10-25T02:30:00+01:00":     "2026-10-25T01:30:00Z",
		"2026-10-25 03:00":              "2026-10-25T02:00:00Z",
		"10m ago":                       "2026-11-01T13:50:00Z",
		"1h30m ago":                     "2026-11-01T12:30:00Z",
		"2 days ago":                    "2026-10-30T14:00:00Z",
	} {
		got, err := Parse(text, berlin(t))
		if err != nil || got.UTC().Format(time.RFC3339Nano) != want {
			t.Errorf("Parse(%q) = %v, %v; want %s", text, got.UTC(), err, want)
		}
	}
}

func TestOutputOfPrograms(t *testing.T) {
	t.Parallel()

	for _, text := range []string{
		"1769868120", "@1769868120.0", "1769868120000", "2026-01-31T14-02-00Z", "2026-01-31 09:02:00 -0500",
		"Sat Jan 31 14:02:00 UTC 2026", "Sat Jan 31 14:02:00 GMT 2026", "Sat Jan 31 03:02:00 PM CET 2026", "Sat 31 Jan 15:02:00 CET 2026",
		"Sat 31 Jan 2026 03:02:00 PM CET", "2026-01-31T15:02+01:00", "Sat Jan 31 19:47:00 +0545 2026", "Sat Jan 31 11:02:00 -03 2026",
	} {
		if got, err := Parse(text, berlin(t)); err != nil || got.UnixMilli() != 1769868120_000 {
			t.Errorf("Parse(%q) = %v, %v", text, got.UTC(), err)
		}
	}
}

// In January, package time gives NZST the offset that it had in 1868.
func TestAbbreviationOutOfSeason(t *testing.T) {
	t.Parallel()
	auckland, err := time.LoadLocation("Pacific/Auckland")
	if err != nil {
		t.Fatal(err)
	}
	now := berlin(t).In(auckland)
	if got, err := Parse("2026-01-04 14:02 NZST", now); err == nil {
		t.Errorf("got %v", got)
	}
	if got, err := Parse("2026-07-04 14:02 NZST", now); err != nil || got.UTC().Format(time.TimeOnly) != "02:02:00" {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestZoneThatWasNotLoaded(t *testing.T) {
	for tz, refused := range map[string]bool{"EST5": true, "Europe/Nowhere": true, "UTC+2": true, "UTC0": false, "": false, "Etc/UTC": false} {
		t.Setenv("TZ", tz)
		_, without := Parse("13:00", berlin(t).UTC())
		_, with := Parse("2026-11-01 13:00 +01:00", berlin(t).UTC())
		if (without != nil) != refused || with != nil {
			t.Errorf("TZ=%s: %v without a zone, and %v with one", tz, without, with)
		}
	}
}

func TestParseRefuses(t *testing.T) {
	t.Parallel()

	for text, want := range map[string]string{
		"":                             "not a time",
		"20260131":                     "not a time",
		"10m":                          "not a time",
		"15:01":                        "in the future",
		"2026-10-31":                   "not a time",
		"01/02/2026 14:02":             "not a time",
		"2:02":                         "hour is ambiguous",
		"2026-07-01 2:02":              "hour is ambiguous",
		"02:02 pm":                     "not a time",
		"2026-07-01 14:02 CST":         "zone CST",
		"2026-01-31 14:02 CEST":        "zone CEST",
		"2026-07-01 14:02 GMT+2":       "zone GMT+2",
		"Sat Jan 31 09:02:00 EST 2026": "zone EST",
		"2026-07-01 14:02 +25:00":      "not a time",
		"24:00":                        "not a time",
		"2026-02-30 14:02":             "not a time",
		"2026-10-25 02:30":             "write 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00",
		"2026-03-29 02:30":             "skipped that time",
		"0001-01-01T00:00:00Z":         "before 1970",
		"999999999 days ago":           "not a duration",
		"1 month ago":                  "not a duration",
		"-5m ago":                      "in the future",
		"2026-07-01 14:02 UTC+2":       "not a time",
	} {
		got, err := Parse(text, berlin(t))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Parse(%q) = %v, %v; want an error with %q", text, got, err, want)
		}
	}
}

// FuzzParse checks that every accepted time is in the past, and survives Format.
func FuzzParse(f *testing.F) {
	f.Add("2026-07-01T14:02:03.250+02:00")
	f.Add("1h5s ago")
	now := berlin(f)
	f.Fuzz(func(t *testing.T, text string) {
		got, err := Parse(text, now)
		if err != nil {
			return
		}
		again, err := Parse(Format(got), now)
		if got.After(now) || err != nil || again.UnixMilli() != got.UnixMilli() {
			t.Errorf("Parse(%q) = %v, which is read back as %v, %v", text, got, again, err)
		}
	})
}
