package schedule

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

func zoneNamed(t *testing.T, name string) *time.Location {
	t.Helper()
	zone, err := time.LoadLocation(name)
	if err != nil {
		t.Fatal(err)
	}
	return zone
}

func mustParse(t *testing.T, stored string) Schedule {
	t.Helper()
	s, err := Parse(stored)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

const layout = "2006-01-02 15:04Z07:00"

func at(t *testing.T, text string) time.Time {
	t.Helper()
	parsed, err := time.Parse(layout, text)
	if err != nil {
		t.Fatal(err)
	}
	return parsed
}

func TestNext(t *testing.T) {
	t.Parallel()

	// The first time of each case is the starting point, and the others are the ticks that follow.
	for _, c := range []struct{ name, schedule, times string }{
		{"period", "every 1h30m", "2026-03-29 00:10Z, 2026-03-29 01:40Z, 2026-03-29 03:10Z"},
		{"skipped time", "cron Europe/Berlin 30 2 * * *", "2026-03-28 02:30+01:00, 2026-03-29 03:00+02:00, 2026-03-30 02:30+02:00"},
		{"repeated time", "cron Europe/Berlin 30 2 * * *", "2026-10-24 02:30+02:00, 2026-10-25 02:30+02:00, 2026-10-26 02:30+01:00"},
		{"start within the repeated hour", "cron Europe/Berlin 30 2 * * *", "2026-10-25 02:10+01:00, 2026-10-26 02:30+01:00"},
		{"several skipped times", "cron Europe/Berlin 0,30 2,3 * * *", "2026-03-29 01:00+01:00, 2026-03-29 03:00+02:00, 2026-03-29 03:30+02:00"},
		{"hourly in spring", "cron Europe/Berlin 30 * * * *", "2026-03-29 01:30+01:00, 2026-03-29 03:30+02:00"},
		{"hourly in autumn", "cron Europe/Berlin 30 * * * *", "2026-10-25 01:30+02:00, 2026-10-25 02:30+02:00, 2026-10-25 02:30+01:00, 2026-10-25 03:30+01:00"},
		{"skipped midnight", "cron America/Sao_Paulo @daily", "2018-11-03 00:00-03:00, 2018-11-04 01:00-02:00, 2018-11-05 00:00-02:00"},
		{"skipped day", "cron Pacific/Apia 0 9 * * *", "2011-12-29 09:00-10:00, 2011-12-31 00:00+14:00, 2011-12-31 09:00+14:00"},
		{"end of a leap year", "cron Europe/Berlin 0 12 * * *", "2040-12-30 12:00+01:00, 2040-12-31 12:00+01:00, 2041-01-01 12:00+01:00"},
		{"eight years between leap days", "cron Europe/Berlin 0 0 29 2 *", "2096-02-29 00:00+01:00, 2104-02-29 00:00+01:00"},
		{"either day field matches", "cron UTC 0 0 13 * fri", "2026-01-08 00:00Z, 2026-01-09 00:00Z, 2026-01-13 00:00Z, 2026-01-16 00:00Z"},
		{"Sunday as 7", "cron UTC 0 0 * * 7", "2026-01-01 00:00Z, 2026-01-04 00:00Z"},
		{"last day of the month", "cron UTC 0 0 L * *", "2028-01-31 00:00Z, 2028-02-29 00:00Z, 2028-03-31 00:00Z"},
		{"days before the last", "cron UTC 0 0 L-2 * ?", "2028-01-31 00:00Z, 2028-02-27 00:00Z, 2028-03-29 00:00Z"},
		{"forty years between leap days on a Sunday", "cron Europe/Berlin 0 0 29 2 */7", "2088-02-29 00:00+01:00, 2128-02-29 00:00+01:00"},
		{"step after a value", "cron UTC 5/30 0 * * *", "2026-01-01 00:00Z, 2026-01-01 00:05Z, 2026-01-01 00:35Z, 2026-01-02 00:05Z"},
		{"step across Sunday", "cron UTC 0 0 * * fri-tue/2", "2026-01-02 00:00Z, 2026-01-04 00:00Z, 2026-01-06 00:00Z, 2026-01-09 00:00Z"},
		{"range across midnight", "cron UTC 0 23-1 * * *", "2026-01-01 00:00Z, 2026-01-01 01:00Z, 2026-01-01 23:00Z"},
	} {
		s, times := mustParse(t, c.schedule), strings.Split(c.times, ", ")
		for i, want := range times[1:] {
			if got := s.Next(at(t, times[i])); !got.Equal(at(t, want)) {
				t.Errorf("%s: the tick of %q after %s is %s, want %s", c.name, s, times[i], got.Format(layout), want)
			}
		}
	}
}

func TestEveryMatchIsSkipped(t *testing.T) {
	t.Parallel()

	// The clock skips this hour on the last Sunday of March.
	s := mustParse(t, "cron Europe/Berlin * 2 25-31 3 */7")
	if tick := s.Next(at(t, "2026-01-01 00:00Z")); tick.Year() <= 9999 {
		t.Errorf("%q ticks at %v, want no tick", s, tick)
	}
}

func TestDailyScheduleTicksOnceOnEveryDay(t *testing.T) {
	t.Parallel()

	for _, name := range []string{"Europe/Berlin", "Europe/Dublin", "America/New_York", "America/Santiago", "America/Havana", "Australia/Lord_Howe", "Africa/Casablanca"} {
		for _, spec := range []string{"0 0 * * *", "45 1 * * *", "15 2 * * *", "30 2 * * *", "30 23 * * *"} {
			s, zone := mustParse(t, "cron "+name+" "+spec), zoneNamed(t, name)
			tick := time.Date(2027, 12, 31, 23, 59, 0, 0, zone)
			for day := range 2 * 366 {
				want := time.Date(2028, 1, 1+day, 12, 0, 0, 0, zone).Format(time.DateOnly)
				if tick = s.Next(tick); tick.In(zone).Format(time.DateOnly) != want {
					t.Fatalf("%q ticks at %v, want a tick on %s", s, tick, want)
				}
			}
		}
	}
}

func TestLatestAgreesWithVisitingEveryTick(t *testing.T) {
	t.Parallel()

	random := rand.New(rand.NewPCG(seeds.One(t), 2))
	within := func(d time.Duration) time.Duration {
		return time.Duration(random.Int64N(int64(d))).Truncate(time.Millisecond)
	}
	for _, stored := range []string{"every 17m0.001s", "cron Europe/Berlin 30 2 * * *", "cron Europe/Berlin */20 * * * *", "cron Europe/Berlin 0,1,59 1-3 * * *", "cron UTC @monthly"} {
		s := mustParse(t, stored)
		for i := range 200 {
			due := at(t, []string{"2026-03-27 12:00Z", "2026-10-23 12:00Z"}[i%2]).Add(within(48 * time.Hour))
			now, want := due.Add(within(72*time.Hour)-time.Hour), due
			for !s.Next(want).After(now) {
				want = s.Next(want)
			}
			for _, now := range []time.Time{now, want} {
				if got := s.Latest(due, now); !got.Equal(want) {
					t.Fatalf("%q: Latest(%v, %v) = %v, want %v", s, due, now, got, want)
				}
			}
		}
	}
}

// The test would time out if Latest visited each of the billions of missed ticks.
func TestLatestAfterCenturies(t *testing.T) {
	t.Parallel()

	due, want := at(t, "2026-01-01 00:00Z"), at(t, "9026-07-01 12:34Z")
	for _, stored := range []string{"every 1ms", "cron Europe/Berlin * * * * *"} {
		if got := mustParse(t, stored).Latest(due, want.Add(time.Microsecond)); !got.Equal(want) {
			t.Errorf("%q: the latest tick is %v, want %v", stored, got, want)
		}
	}
}

func TestStoredForm(t *testing.T) {
	t.Parallel()

	check := func(want string) func(Schedule, error) {
		return func(s Schedule, err error) {
			if err != nil || s.IsZero() || s.String() != want || mustParse(t, want).String() != want {
				t.Errorf("got %q, %v; want %q", s, err, want)
			}
		}
	}
	check("every 1ms")(Every(1999 * time.Microsecond))
	check("every 1m30s")(Every(90 * time.Second))
	check("cron Europe/Berlin 30 2 * * MON-fri")(Cron(" 30  2\t* *\nMON-fri ", zoneNamed(t, "Europe/Berlin")))
	check("cron UTC @daily")(Cron("@daily", time.UTC))
	check("cron Etc/GMT+5 @daily")(Cron("@daily", zoneNamed(t, "Etc/GMT+5")))
	if none := (Schedule{}); !none.IsZero() || none.String() != "" {
		t.Errorf("the zero value is %q, and IsZero is %v", none, none.IsZero())
	}
}

// customZone returns a zone with one transition, as a program could load it from its own data.
func customZone(t *testing.T, name string) *time.Location {
	t.Helper()
	data := append([]byte("TZif"), make([]byte, 16)...)
	for _, n := range []uint32{0, 0, 0, 1, 1, 2, 1000} { // six counts, and the time of the transition
		data = binary.BigEndian.AppendUint32(data, n)
	}
	zone, err := time.LoadLocationFromTZData(name, slices.Concat(data, []byte{0}, []byte{0, 0, 0, 60, 0, 0}, []byte("X\x00")))
	if err != nil {
		t.Fatal(err)
	}
	return zone
}

func TestErrors(t *testing.T) {
	t.Parallel()

	check := func(want string) func(Schedule, error) {
		return func(s Schedule, err error) {
			if err == nil || !strings.Contains(err.Error(), want) || !s.IsZero() {
				t.Errorf("got %q, %v; want an error that contains %q", s, err, want)
			}
		}
	}
	check("the period 999µs is too short: the minimum is 1ms")(Every(999 * time.Microsecond))
	check("the period 0s is too short")(Every(0))
	check("the period -1h0m0s is too short")(Every(-time.Hour))
	for spec, want := range map[string]string{
		"":                       "it has 0 fields, want 5",
		"0 0 0 * * *":            "it has 6 fields, want 5",
		"60 * * * *":             `the minute "60" is not valid`,
		"70-5 * * * *":           `the minute "70-5" is not valid`,
		"*/0 * * * *":            `the minute "*/0" is not valid`,
		", * * * *":              "a value is missing",
		"*-5 * * * *":            "a range must not contain a wildcard",
		"0 24 * * *":             `the hour "24" is not valid`,
		"0 0 5-0 * *":            `the day of the month "5-0" is not valid`,
		"0 0 * smarch *":         `the month "smarch" is not valid`,
		"0 0 * * 8":              `the day of the week "8" is not valid`,
		"0 0 30 2 *":             `"0 0 30 2 *" never fires`,
		"0 0 31 4,6 *":           "never fires",
		"@every 5m":              "use Every for a fixed period",
		"TZ=UTC 0 0 * *":         "the time zone is a separate argument",
		strings.Repeat("1", 257): "257 bytes, limit 256",
	} {
		check(want)(Cron(spec, time.UTC))
	}
	check("the time zone is nil")(Cron("@daily", nil))
	check("the local time zone cannot be used")(Cron("@daily", time.Local))
	for _, name := range []string{"", "UTC", "CET", "Europe/Berlin", "UTC+1"} {
		check("is a fixed offset")(Cron("@daily", time.FixedZone(name, 3600)))
	}
	check("differs from the zone of that name")(Cron("@daily", customZone(t, "Europe/Berlin")))
	check(`no data for the time zone "Mars/Olympus"`)(Cron("@daily", customZone(t, "Mars/Olympus")))
	check(`import _ "time/tzdata"`)(Parse("cron Mars/Olympus @daily"))
	check("the local time zone cannot be used")(Parse("cron Local @daily"))
	for _, stored := range []string{"", "every", "every day", "cron UTC", "weekly"} {
		check("invalid schedule")(Parse(stored))
	}
}

func FuzzParse(f *testing.F) {
	for _, stored := range []string{"every 1s", "cron UTC @daily", "cron Europe/Berlin 1-30/7 2,3 L-2 jan-MAR 5-1"} {
		f.Add(stored, uint32(1_800_000_000))
	}
	f.Fuzz(func(t *testing.T, stored string, seconds uint32) {
		s, err := Parse(stored)
		if err != nil {
			return
		}
		after := time.Unix(int64(seconds), 0)
		next := mustParse(t, s.String()).Next(after)
		if next.Equal(never) {
			return
		}
		if !next.After(after) || !s.Latest(after, next).Equal(next) {
			t.Errorf("%q: the tick after %v is %v, and the latest tick at that time is %v", s, after, next, s.Latest(after, next))
		}
	})
}
