package bench

import (
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// TestEveryKeyIsChecked makes the target lose or double one write of each key, and checks that the
// result counts every such write.
func TestEveryKeyIsChecked(t *testing.T) {
	t.Parallel()
	const keys = 50
	for _, workload := range []string{"counter-add", "counter-mixed", "counter-columns", "grain", "spawn", "map-put"} {
		for _, m := range modes {
			for _, lost := range []bool{true, false} {
				t.Run(fmt.Sprint(workload, " ", m.name, " lost=", lost), func(t *testing.T) {
					t.Parallel()
					f := newFake()
					hit := map[string]bool{} // guarded by f.mu
					first := func(op *handles.Operation) bool {
						f.mu.Lock()
						defer f.mu.Unlock()
						again := hit[op.Key]
						hit[op.Key] = true
						return !again
					}
					f.after = func(_ int, op *handles.Operation) error {
						switch {
						case !adds(op) || !first(op):
						case lost:
							f.change(op.Key, -1)
						default:
							f.change(op.Key, 1)
						}
						return nil
					}
					if workload == "map-put" {
						f.after = nil
						f.before = func(n int, op *handles.Operation) error {
							if op.Method != invoke.MapGet || n == 0 || !first(op) { // only the reads of the final check are affected
								return nil
							}
							f.mu.Lock()
							defer f.mu.Unlock()
							e := f.entries[op.Key]
							if lost {
								e.Version--
								f.entries[op.Key] = e
							} else {
								f.set(op.Key, e.Value)
							}
							return nil
						}
					}
					r := runInSynctest(t, f, time.Millisecond, Config{
						Workload: workload, Keys: keys, Duration: time.Second, Concurrency: 3, Seed: 1, Pipeline: m.pipeline,
					})
					if r.OK() || lost && (r.Lost != keys || r.Doubled != 0) || !lost && (r.Doubled != keys || r.Lost != 0) {
						t.Errorf("lost %d, doubled %d of %d keys", r.Lost, r.Doubled, keys)
					}
				})
			}
		}
	}
}
