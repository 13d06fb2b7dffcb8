package telemetry

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestEachSliceHasItsOwnReplyTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var (
			b           Batch
			early, late Series
			spansEnded  int
		)
		b.Begin(time.Now().Add(-time.Hour))
		b.AddRun(0, TimedRun{&early, 1})
		b.AddRun(2, TimedRun{&late, 10})
		b.AddSpan(2, func() { spansEnded++ })
		time.Sleep(time.Second)
		b.Replied(0, 2)
		time.Sleep(time.Second)
		b.Replied(0, 3)
		if early.times.reply.seconds != 1 || late.times.reply.seconds != 20 || spansEnded != 1 {
			t.Errorf("the replies took %v s and %v s, and %d spans have ended", early.times.reply.seconds, late.times.reply.seconds, spansEnded)
		}
	})
}
