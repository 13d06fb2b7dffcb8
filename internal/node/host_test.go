package node_test

import (
	"bytes"
	"errors"
	"runtime"
	"runtime/debug"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/keyspace"
)

// TestHandlersOnTheReader lets handlers misbehave while the reader of their stream runs them. The stream must
// go on, and each write must be applied once.
func TestHandlersOnTheReader(t *testing.T) {
	t.Parallel()
	const roundTrip, mostDelay = 2 * time.Millisecond, 10 * time.Millisecond
	type outcome struct {
		Count    int
		OnReader bool
	}
	step := grains.Write[bool, outcome]("Walker", "Step")
	var keys []string // in different shards
	for i := 0; len(keys) < 2; i++ {
		if key := strconv.Itoa(i); keyspace.Shard(key, 2) == uint32(len(keys)) {
			keys = append(keys, key)
		}
	}
	for name, c := range map[string]struct {
		misbehave func(end <-chan struct{})
		want      error
	}{
		"slow":  {func(<-chan struct{}) { time.Sleep(100 * time.Millisecond) }, nil},
		"stuck": {func(end <-chan struct{}) { <-end }, failure.OutcomeUnknown},
		"exits": {func(<-chan struct{}) { runtime.Goexit() }, failure.HandlerFailed},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				end, began := make(chan struct{}), make(chan bool, 1)
				t.Cleanup(func() { close(end) }) // after the node has stopped
				kind := grains.New("Walker", grains.OnWrite(step, func(n *int, _ *grains.Turn, bad bool) (outcome, error) {
					onReader := bytes.Contains(debug.Stack(), []byte("runReader"))
					*n++
					if bad {
						began <- onReader
						c.misbehave(end)
					}
					return outcome{*n, onReader}, nil
				}))
				_, to := openServed(t, 2, []*grains.Kind{kind})
				count := 0
				wantStep := func(onReader bool) {
					t.Helper()
					count++
					if got, err := step.Call(t.Context(), to, keys[1], false); err != nil || got != (outcome{count, onReader}) {
						t.Fatalf("got %+v, %v; want step %d with OnReader %t", got, err, count, onReader)
					}
				}
				for range 3 { // loads the grains, and opens the sessions
					_, first := step.Call(t.Context(), to, keys[0], false)
					_, second := step.Call(t.Context(), to, keys[1], false)
					count++
					if first != nil || second != nil {
						t.Fatal(first, second)
					}
				}
				wantStep(true)

				bad := make(chan error, 1)
				go func() {
					_, err := step.Call(t.Context(), to, keys[0], true)
					bad <- err
				}()
				if !<-began {
					t.Error("the bad handler does not run on the reader")
				}
				start := time.Now()
				wantStep(false)
				if took := time.Since(start); took > 2*roundTrip+mostDelay {
					t.Errorf("a call to another shard took %v", took)
				}
				if err := <-bad; !errors.Is(err, c.want) {
					t.Errorf("the bad call: got %v, want %v", err, c.want)
				}
				time.Sleep(11 * time.Minute) // until the kind is neither contained nor costly
				wantStep(true)
			})
		})
	}
}
