package job

import (
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnStopTakesSignalsTogether(t *testing.T) {
	for _, tt := range []struct {
		signals []int // arrival times in milliseconds
		heard   string
	}{
		{[]int{0}, "first"},
		{[]int{0, 1}, "first"},
		{[]int{0, 1, 499}, "first"},
		{[]int{0, 500}, "first again"},
		{[]int{0, 1, 2, 700, 701}, "first again"},
	} {
		synctest.Test(t, func(t *testing.T) {
			signals, quit, heard := make(chan os.Signal, 1), make(chan struct{}), ""
			go onStop(signals, quit, func() { heard = "first" }, func() { heard += " again" })
			began := time.Now()
			for _, at := range tt.signals {
				time.Sleep(time.Duration(at)*time.Millisecond - time.Since(began))
				signals <- os.Interrupt
				synctest.Wait()
			}
			if heard != tt.heard {
				t.Errorf("signals at %v: %q, want %q", tt.signals, heard, tt.heard)
			}
			close(quit)
		})
	}
}
