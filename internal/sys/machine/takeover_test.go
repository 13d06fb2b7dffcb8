package machine

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestTakeOver(t *testing.T) {
	t.Parallel()
	inUse := fmt.Errorf("bind: %w", syscall.EADDRINUSE)
	for name, test := range map[string]struct {
		fails      error
		lasts      time.Duration
		want       error
		answeredAt time.Duration
	}{
		"free":          {},
		"freed":         {inUse, time.Second, nil, time.Second},
		"kept":          {inUse, time.Hour, inUse, exitTime},
		"another error": {syscall.EACCES, time.Second, syscall.EACCES, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			at, err := TakeOver(func() (time.Duration, error) {
				if at := time.Since(began); at < test.lasts {
					return at, test.fails
				}
				return time.Since(began), nil
			}, syscall.EADDRINUSE)
			if !errors.Is(err, test.want) || at != test.answeredAt {
				t.Errorf("%s: %v after %v", name, err, at)
			}
		})
	}
}
