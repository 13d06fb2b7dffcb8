//go:build system || long

package replicated

import (
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/storagetest"
)

// TestConformance runs in real time. It does not run beside the package's simulations, which can keep
// a goroutine waiting for longer than an election timeout.
func TestConformance(t *testing.T) {
	for _, test := range []struct {
		name            string
		members, called int
		tcp, dirs       bool
	}{
		{"one member", 1, 0, false, true},
		{"three members", 3, 0, false, false},
		{"three directories over TCP", 3, 2, true, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			storagetest.Run(t, storagetest.Target{
				Name: "replicated", Durable: true, Seed: seeds.One(t), Steps: tier.Size(600, 3000),
				New: func(tb testing.TB) func(testing.TB) storage.Store {
					tb.Helper()
					machines := founders(tb, test.members, test.dirs)
					return func(tb testing.TB) storage.Store {
						tb.Helper()
						n := newNetwork()
						n.tcp = test.tcp
						var all []*Store
						for _, m := range machines {
							m.crash()
							// Use a generous timeout, because elections can be slow on a busy
							// machine.
							all = append(all, n.open(tb, m.open(tb), Options{Logger: logger(), Tick: 20 * time.Millisecond, Patience: time.Minute}))
						}
						return members{all[test.called], all, n}
					}
				},
			})
		})
	}
}
