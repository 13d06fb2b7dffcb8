package schedule

import (
	"os"
	"strings"
	"testing"
	"time"
)

func TestAgreesWithDebianCron(t *testing.T) {
	t.Parallel()

	recording, err := os.ReadFile("testdata/debian.txt")
	if err != nil {
		t.Fatal(err)
	}
	windows := strings.Split(string(recording), "\nwindow ")[1:]
	if len(windows) == 0 {
		t.Fatal("the recording has no window")
	}
	for _, window := range windows {
		lines := strings.Split(strings.TrimSpace(window), "\n")
		header := strings.Fields(lines[0])
		zone := zoneNamed(t, header[0])
		from := at(t, strings.Replace(header[1], "T", " ", 1))
		to := at(t, strings.Replace(header[2], "T", " ", 1))
		for _, line := range lines[1:] {
			spec, want, _ := strings.Cut(line, " =")
			got := " refused"
			if s, err := Cron(spec, zone); err == nil {
				got = ticksBetween(s, from, to, header[3])
			}
			if got != want {
				t.Errorf("%q after %s:\n got%s\nwant%s", spec, header[1], got, want)
			}
		}
	}
}

func ticksBetween(s Schedule, from, to time.Time, layout string) (ticks string) {
	for tick := s.Next(from); tick.Before(to); tick = s.Next(tick) {
		ticks += " " + tick.UTC().Format(layout)
	}
	return ticks
}
