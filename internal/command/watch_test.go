package command

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// told is a connection whose watch sends the given events, one second apart.
type told struct {
	fakeConnection

	events []invoke.WatchMessage
}

func (w told) Watch(_ context.Context, watch *handles.Watch) error {
	for _, m := range w.events {
		if err := watch.Each(invoke.NewEvent(m)); err != nil {
			return err
		}
		time.Sleep(time.Second)
	}
	return failure.New(failure.Stopping, "no more")
}

// A watch is re-established after a broken connection or in a new epoch. The first event may then
// repeat the state that was last printed, and such a repeat must not be printed.
func TestWatchLeavesOutWhatIsKnown(t *testing.T) {
	_, release := untilSignal(t.Context())
	release() // the first use of os/signal starts a goroutine, which must be outside the synctest bubble
	sequence := uint64(0)
	counter := func(epoch uint64, value, ttl int64) invoke.WatchMessage {
		sequence++
		e := &quernv1.CounterEvent{Value: value, Found: true}
		if ttl != 0 {
			e.Ttl = &durationpb.Duration{Seconds: ttl}
		}
		return &quernv1.CounterServiceWatchResponse{Epoch: epoch, Sequence: sequence, Event: e}
	}
	entry := func(epoch, version uint64) invoke.WatchMessage {
		sequence++
		return &quernv1.MapServiceWatchResponse{Epoch: epoch, Sequence: sequence, Event: &quernv1.MapEvent{Value: []byte("v"), Version: version, Found: version != 0}}
	}
	lock := func(epoch uint64, waiters uint32, ttl int64) invoke.WatchMessage {
		sequence++
		return &quernv1.LockServiceWatchResponse{Epoch: epoch, Sequence: sequence, Event: &quernv1.LockEvent{
			Held: true, Holds: 1, Waiters: waiters, Holders: []*quernv1.LockHolder{{Owner: "o", Token: 7, Ttl: &durationpb.Duration{Seconds: ttl}}},
		}}
	}
	counters := []invoke.WatchMessage{
		counter(1, 5, 0), counter(1, 5, 0), counter(2, 5, 0), counter(3, 6, 0),
		counter(3, 6, 100), counter(3, 6, 99), counter(4, 6, 98), counter(4, 6, 200), counter(4, 6, 20), counter(4, 6, 0),
	}
	for _, tt := range []struct {
		command string
		events  []invoke.WatchMessage
		want    []string // a substring of each line
	}{
		{"counter watch k", counters, []string{"5", "6"}},
		{"counter watch k --json", counters, []string{`"value":5,`, `"ttl_ms":0,`, `"ttl_ms":100000,`, `"ttl_ms":200000,`, `"ttl_ms":20000,`, `"ttl_ms":0,`}},
		{"map watch k", []invoke.WatchMessage{entry(1, 0), entry(1, 0), entry(2, 0), entry(3, 8), entry(3, 8), entry(4, 8), entry(4, 9)}, []string{"(absent)", "v", "v"}},
		{"lock watch k", []invoke.WatchMessage{lock(1, 0, 9), lock(1, 0, 8), lock(2, 0, 9), lock(3, 1, 7)}, []string{"0 waiting", "1 waiting"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var stdout, stderr bytes.Buffer
			a := &app{stdout: &stdout, stderr: &stderr}
			a.dial = func(context.Context, string, client.Options) (connection, error) { return told{events: tt.events}, nil }
			a.run(t.Context(), strings.Fields(tt.command))
			lines := slices.DeleteFunc(strings.Split(strings.TrimSpace(stdout.String()), "\n"), func(line string) bool {
				return strings.HasPrefix(line, `{"error"`) // the error that ends the watch
			})
			if !slices.EqualFunc(lines, tt.want, strings.Contains) {
				t.Errorf("%s:\n%s\nwant %q", tt.command, &stdout, tt.want)
			}
		})
	}
}
