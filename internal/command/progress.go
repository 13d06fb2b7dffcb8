package command

import (
	"fmt"
	"io"
	"os"
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"

	"github.com/quern-io/quern/bench"
)

// progress is a progress bar. It prints nothing unless its output is a terminal.
type progress struct {
	bar *progressbar.ProgressBar // nil if the output is not a terminal

	what  string    // the label of the current phase
	since time.Time // the start of the current phase
	drawn time.Time
}

// steps is the resolution of the bar.
const steps = 1000

func newProgress(w io.Writer) *progress {
	f, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return &progress{}
	}
	return &progress{bar: progressbar.NewOptions(steps,
		progressbar.OptionSetWriter(f),
		progressbar.OptionClearOnFinish(),
		progressbar.OptionSetPredictTime(false),
		progressbar.OptionSetElapsedTime(false),
		progressbar.OptionFullWidth(),
	)}
}

func (p *progress) show(s bench.Progress) {
	text := s.Phase
	if s.OpsPerSec > 0 {
		text = fmt.Sprintf("%s %.0f/s", s.Phase, s.OpsPerSec)
	}
	p.draw(text, s.Done)
}

// draw shows text and the completed fraction.
func (p *progress) draw(text string, done float64) {
	if p.bar == nil {
		return
	}
	p.bar.Describe(text)
	_ = p.bar.Set(min(int(done*steps), steps-1)) // a failure to draw is harmless
}

func (p *progress) clear() {
	if p.bar != nil {
		_ = p.bar.Clear() // a failure to clear the bar is harmless
	}
}

// drawEvery is the minimum interval at which the method amount redraws the bar.
const drawEvery = 100 * time.Millisecond

// amount shows how much is done, the rate, and the estimated remaining time. A total of 0 means
// unknown. The unit "B" stands for bytes.
func (p *progress) amount(what string, done, total int64, unit string) {
	now := time.Now()
	if what != p.what {
		p.what, p.since = what, now
	}
	if p.bar == nil || now.Sub(p.drawn) < drawEvery {
		return
	}
	p.drawn = now
	p.draw(amountText(what, done, total, unit, now.Sub(p.since)), float64(done)/float64(max(total, done, 1)))
}

func amountText(what string, done, total int64, unit string, passed time.Duration) string {
	text := what + " "
	if total > 0 {
		total = max(total, done)
		amount, _ := quantity(float64(done), float64(total), unit)
		text += amount + " of "
	}
	amount, of := quantity(float64(max(total, done)), float64(total), unit)
	text += amount + " " + of
	if passed < time.Second || done == 0 {
		return text
	}
	rate := float64(done) / passed.Seconds()
	speed, per := quantity(rate, rate, unit)
	text += fmt.Sprintf(", %s %s/s", speed, per)
	if total > 0 {
		text += fmt.Sprintf(", %.0f s left", float64(total-done)/rate)
	}
	return text
}

// quantity formats n, and also returns the unit to print after the number. For bytes, the unit
// (kB, MB and so on) is chosen for the larger of the two numeric arguments, so that both numbers
// can be shown in the same unit.
func quantity(n, beside float64, unit string) (text, of string) {
	if unit != "B" {
		return fmt.Sprintf("%.0f", n), unit
	}
	beside = max(n, beside)
	for _, prefix := range []string{"", "k", "M", "G"} {
		if beside < 1000 {
			return fmt.Sprintf("%.3g", n), prefix + unit
		}
		n, beside = n/1000, beside/1000
	}
	return fmt.Sprintf("%.3g", n), "T" + unit
}
