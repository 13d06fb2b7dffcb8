package taskpool

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestGraceKeepsItsDeadlineAndLapses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var g Grace
		for second := range 6 {
			if over := g.Renew(5*time.Second, nil); over != (second == 5) || !g.Active() || g.Lapsed() {
				t.Fatalf("after %d s: over %t, active %t", second, over, g.Active())
			}
			time.Sleep(time.Second)
		}
		if g.Renew(time.Second, new(time.Now().Add(time.Hour))) {
			t.Error("the given end has not replaced the deadline")
		}
		time.Sleep(GraceLapse)
		if !g.Lapsed() || g.Active() || g.Lapsed() {
			t.Error("a period that is not renewed must lapse, once")
		}
	})
}
