package query

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyLargePagesTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l pageLimiter
		width := 2 * runtime.GOMAXPROCS(0)
		// begun returns how many of too many pages begin within a second.
		begun := func(rows int) (n int) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			for ; n <= width; n++ {
				hasPlace, err := l.enter(ctx, rows, false)
				if err != nil {
					break
				}
				defer l.leave(hasPlace)
			}
			return n
		}
		if n := begun(fewRows + 1); n != width {
			t.Errorf("%d long pages have begun, want %d", n, width)
		}
		l.note([]*hit{{state: make([]byte, largePageBytes-1)}})
		if n := begun(fewRows); n <= width {
			t.Errorf("only %d small pages have begun", n)
		}
		l.note([]*hit{{state: make([]byte, largePageBytes)}})
		if n := begun(fewRows); n != width {
			t.Errorf("%d large pages have begun, want %d", n, width)
		}
		time.Sleep(largeFor)
		if n := begun(fewRows); n <= width {
			t.Errorf("only %d pages have begun, long after the last large one", n)
		}
	})
}
