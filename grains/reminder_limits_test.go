//go:build system

package grains_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// TestLimitsOfScheduledMessages fills a grain, and deletes it in a commit that every store accepts.
func TestLimitsOfScheduledMessages(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		key                   string
		bytes, perTurn, turns int
		refusal               string
	}{
		"number":   {"k", 1, 10_000, 15, "160000, limit 150000"},
		"bytes":    {"k", 1 << 19, 1, 63, "bytes, limit 33554432"},
		"long key": {strings.Repeat("k", 512), 1, 1000, 19, "20000, limit 19346"},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			set := sends(strings.Repeat("x", row.bytes), grains.After(time.Hour))
			e := newErrands(t, actors.Config{}, steps{"set": times(row.perTurn, set), "send": sends("sent")})
			e.store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
				size := 0
				for _, r := range b.Records {
					size += len(r.Key) + len(r.Value) + 4
				}
				if size > 11<<20 {
					t.Errorf("a commit has %d bytes", size)
				}
				return storage.Done, true
			})
			e.run(row.key, slices.Repeat([]string{"set"}, row.turns)...)
			_, err := act.Call(t.Context(), e, row.key, "set")
			wantFailure(t, err, failure.Overloaded, row.refusal)

			shown, err := e.raw("Script", invoke.GrainMessages, row.key, "", quernv1.Encoding_ENCODING_JSON, "")
			var list []struct{ Omitted int }
			if err != nil || json.Unmarshal([]byte(shown), &list) != nil || len(shown) > 8<<20 {
				t.Fatalf("the list has %d bytes: %v", len(shown), err)
			}
			if n := len(list) + list[len(list)-1].Omitted; n != row.turns*row.perTurn {
				t.Errorf("the list accounts for %d messages", n)
			}

			e.run(row.key, "send", "delete")
			e.wantNoRecords()
			if e.count("sent") != 1 {
				t.Error("a message without a delay has not arrived")
			}
		})
	}
}
