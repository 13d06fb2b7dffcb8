package grainstest_test

import (
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestLargeRequestIsLogged(t *testing.T) {
	t.Parallel()
	weigh := grains.Write[[]byte, int]("Scale", "Weigh")
	peek := grains.Read[[]byte, int]("Scale", "Peek")
	relay := grains.Write[int, int]("Scale", "Relay")
	scales := grains.New("Scale",
		grains.OnWrite(weigh, func(_ *int, _ *grains.Turn, load []byte) (int, error) { return len(load), nil }),
		grains.OnRead(peek, func(_ *int, _ *grains.View, load []byte) (int, error) { return len(load), nil }),
		grains.OnWrite(relay, func(_ *int, t *grains.SlowTurn, size int) (int, error) {
			return weigh.Call(t, t, "other", make([]byte, size))
		}),
	)
	for name, call := range map[string]func(w *grainstest.World, size int) (int, error){
		"a write": func(w *grainstest.World, size int) (int, error) {
			return weigh.Call(t.Context(), w, "k", make([]byte, size))
		},
		"a read": func(w *grainstest.World, size int) (int, error) {
			return peek.Call(t.Context(), w, "k", make([]byte, size))
		},
		"a call from a handler": func(w *grainstest.World, size int) (int, error) { return relay.Call(t.Context(), w, "k", size) },
	} {
		for size, logged := range map[int]bool{780_000: false, 790_000: true} {
			seen := &verdicts{TB: t}
			if got, err := call(grainstest.New(seen, scales), size); got != size || err != nil || seen.errors != "" {
				t.Errorf("%s of %d bytes: %d, %v, %s", name, size, got, err, seen.errors)
			}
			if strings.Contains(seen.logs, "limit 1048576") != logged {
				t.Errorf("%s of %d bytes has logged %q", name, size, seen.logs)
			}
		}
	}
}
