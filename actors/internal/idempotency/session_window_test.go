package idempotency_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/failure"
)

// TestWindow fills a window out of order, so that its ring buffer grows while it holds results.
func TestWindow(t *testing.T) {
	t.Parallel()
	var w idempotency.Window
	w.Settle(5)
	replies := map[uint64]string{7: "short", 14: strings.Repeat("long", 10), 5 + idempotency.WindowSize: ""}
	for _, n := range slices.Sorted(maps.Keys(replies)) {
		w.KeepReply(n, []byte(replies[n]))
	}
	w.KeepRefusal(6, failure.New(failure.Limit, "no"))
	for n, want := range replies {
		if reply, refusal := w.Find(n).Value(); string(reply) != want || refusal != nil {
			t.Errorf("number %d: got %q, %v, want %q", n, reply, refusal, want)
		}
	}
	if _, refusal := w.Find(6).Value(); !errors.Is(refusal, failure.Limit) {
		t.Errorf("number 6: got %v, want LIMIT", refusal)
	}
	w.Settle(7)
	w.Forget(14)
	if w.Find(7) != nil || w.Find(14) != nil || w.Bytes() != 0 || w.Settled() != 7 {
		t.Errorf("%d bytes remain after settling up to %d", w.Bytes(), w.Settled())
	}
}

func TestAccepts(t *testing.T) {
	t.Parallel()
	var w idempotency.Window
	check := func(want map[uint64]bool) {
		t.Helper()
		for n, accepted := range want {
			if w.Accepts(n) != accepted {
				t.Errorf("Accepts(%d) = %v with %d bytes kept", n, !accepted, w.Bytes())
			}
		}
	}
	w.Settle(5)
	w.KeepReply(7, nil)
	check(map[uint64]bool{5: false, 6: true, 7: false, 5 + idempotency.WindowSize: true, 6 + idempotency.WindowSize: false})
	w.KeepReply(8, make([]byte, idempotency.MaxWindowBytes))
	check(map[uint64]bool{6: true, 9: false})
}
