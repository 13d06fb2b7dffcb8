package data_test

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/transfer/keyfile"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// eventPeriod is short, because each second in a bubble costs time. Expiries are at least a second apart.
const eventPeriod = 10 * time.Second

type dayKey struct {
	At time.Time
	ID string
}

var (
	events     = grains.NewFeed[string]("Order", "events").KeepFor(eventPeriod)
	days       = grains.NewTable[dayKey, int]("Order", "days")
	addEvents  = grains.Write[int, struct{}]("Order", "AddEvents")
	listen     = grains.Write[string, struct{}]("Order", "Listen")
	hearEvent  = grains.Write[grains.Entry[string], struct{}]("Order", "HearEvent")
	showEvents = grains.Read[struct{}, string]("Order", "ShowEvents")
)

// eventfulOrders returns a kind whose subscribers fail while deaf is set. deaf may be nil.
func eventfulOrders(deaf *atomic.Bool) *grains.Kind {
	return orders(
		grains.OnWrite(addEvents, func(_ *order, t *grains.Turn, n int) (struct{}, error) {
			for range n {
				events.Append(t, "event")
			}
			return struct{}{}, nil
		}),
		grains.OnWrite(listen, func(_ *order, t *grains.Turn, key string) (struct{}, error) {
			events.Subscribe(t, hearEvent, key)
			return struct{}{}, nil
		}),
		grains.OnWrite(hearEvent, func(o *order, _ *grains.Turn, _ grains.Entry[string]) (struct{}, error) {
			if deaf.Load() {
				return struct{}{}, io.ErrNoProgress
			}
			o.Cents++
			return struct{}{}, nil
		}),
		grains.OnRead(showEvents, func(_ *order, t *grains.View, _ struct{}) (string, error) {
			return fmt.Sprint(events.Len(t), " of ", events.Last(t)), nil
		})).Keeps(events, days)
}

func (r *rig) wantEvents(key, want string) {
	r.t.Helper()
	if got, err := showEvents.Call(r.t.Context(), r, key, struct{}{}); got != want || err != nil {
		r.t.Errorf("%s has %s events, %v; want %s", key, got, err, want)
	}
}

// wantOnlyHeads checks that the store has no state, entry, garbage or message.
func (r *rig) wantOnlyHeads() {
	r.t.Helper()
	for _, table := range []byte("sewm") {
		if n := len(r.records(table)); n > 0 {
			r.t.Errorf("the table %c has %d records", table, n)
		}
	}
}

// fileOf returns an export that has one line.
func (r *rig) fileOf(line string) *os.File {
	r.t.Helper()
	file, err := os.Create(filepath.Join(r.t.TempDir(), "keys"))
	r.must(nil, err)
	r.t.Cleanup(func() { _ = file.Close() })
	head := keyfile.Header{Time: time.Now()}
	r.must(file.Write(keyfile.AppendEnd(fmt.Appendln(keyfile.AppendHeader(nil, head), line), head, 1)))
	return file
}

func TestExpiredEntriesLeaveTheStore(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
		r.Deploy(eventfulOrders(nil))
		r.must(addEvents.Call(grains.WithUser(t.Context(), "annabel"), r, "few", 3))
		r.must(addEvents.Call(t.Context(), r, "many", 5000))
		reminders := r.records('m')
		if len(reminders) != 2 || strings.Contains(fmt.Sprintf("%s%s", reminders[0].Value, reminders[1].Value), "annabel") {
			t.Errorf("got %d reminders, want two without a user", len(reminders))
		}
		r.Deploy(eventfulOrders(nil))

		bubble.Pass(eventPeriod - time.Second)
		refused := 0
		r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			refused++
			return faultstore.Refuse(c)
		})
		bubble.Pass(2 * time.Second)
		r.Store.OnCommit(nil)
		if n := len(r.records('e')); n != 5003 || refused == 0 {
			t.Errorf("%d entries are left after %d refused commits", n, refused)
		}
		bubble.Pass(5 * time.Second)
		r.wantOnlyHeads()
		r.wantEvents("many", "0 of 5000")
	})
}

func TestExpiryCannotBeDropped(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(eventfulOrders(nil))
		bubble.Pass(time.Second) // a visit of the first pass would replace the reminder
		r.must(addEvents.Call(t.Context(), r, "a", 1))
		reply := new(quernv1.GrainReply)
		run := func(m *handles.Method, method, request string) error {
			in := &quernv1.GrainCommand{Kind: "Order", Key: "a", Method: method, Request: []byte(request), Encoding: quernv1.Encoding_ENCODING_JSON}
			return r.Invoke(t.Context(), &handles.Operation{Method: m, Key: "a", Request: in, Reply: reply})
		}
		r.must(nil, run(invoke.GrainRead, invoke.GrainMessages, ""))
		var waiting []struct{ ID string }
		if err := json.Unmarshal(reply.GetReply(), &waiting); err != nil || len(waiting) != 1 {
			t.Fatalf("got the messages %s, %v", reply.GetReply(), err)
		}
		err := run(invoke.GrainWrite, invoke.GrainDrop, `"`+waiting[0].ID+`"`)
		wantError(t, err, failure.ConditionFailed, "expires a feed")
		bubble.Pass(eventPeriod + time.Second)
		r.wantEvents("a", "0 of 1")
	})
}

func TestExpiryWaitsLikeAnyReminder(t *testing.T) {
	t.Parallel()
	for name, stop := range map[string]func(r *rig, stopped bool){
		"read-only": (*rig).setReadOnly,
		"paused": func(r *rig, stopped bool) {
			if stopped {
				r.must(nil, r.PauseGrains(r.t.Context()))
			} else {
				r.must(nil, r.ResumeGrains(r.t.Context()))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
				r.Deploy(chargedOrders())
				r.must(addNote.Call(t.Context(), r, "a", "old"))
				stop(r, true)
				r.Deploy(orders().Keeps(grains.NewFeed[string]("Order", "notes").KeepFor(time.Second)))
				bubble.Pass(3 * time.Second)
				if n := len(r.records('e')); n != 1 {
					t.Errorf("%d entries are left, want 1", n)
				}
				stop(r, false)
				bubble.Pass(time.Second)
				if n := len(r.records('e')); n != 0 {
					t.Errorf("%d entries are left, want 0", n)
				}
			})
		})
	}
}

func TestSubscriberGetsExpiredEntries(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		var deaf atomic.Bool
		deaf.Store(true)
		r.Deploy(eventfulOrders(&deaf))
		r.must(listen.Call(t.Context(), r, "a", "b"))
		r.must(addEvents.Call(t.Context(), r, "a", 600)) // more than may be on their way
		bubble.Pass(eventPeriod + time.Second)
		r.wantEvents("a", "0 of 600")
		deaf.Store(false)
		bubble.Pass(20 * time.Second)
		r.wantCents("b", 600)
		if n := len(r.records('e')); n > 2 {
			t.Errorf("%d entries are left, want only those of the subscription", n)
		}
	})
}

// TestImportedEntriesExpire imports into the store of the export, which refuses a file with other reminders.
func TestImportedEntriesExpire(t *testing.T) {
	t.Parallel()
	for _, statesOnly := range []bool{false, true} {
		bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
			r.Deploy(eventfulOrders(nil))
			r.must(addEvents.Call(t.Context(), r, "a", 1))
			bubble.Pass(eventPeriod / 2)
			r.must(addEvents.Call(t.Context(), r, "a", 2))
			file := r.export()
			r.remove("a")
			bubble.Pass(eventPeriod / 2)
			r.Deploy(eventfulOrders(nil))

			r.must(r.importFile(file, statesOnly))
			r.must(nil, r.ResumeGrains(t.Context()))
			bubble.Pass(time.Second)
			r.wantEvents("a", "2 of 3")
			bubble.Pass(eventPeriod / 2)
			r.wantEvents("a", "0 of 3")
			r.remove("a") // an imported state stays
			bubble.Pass(time.Minute)
			r.wantOnlyHeads()
		})
	}
}

func TestEntriesWithOddTimesNeverExpireEarly(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(eventfulOrders(nil))
		const timeless = 5000 // more than one turn examines
		var entries []string
		add := func(member string) {
			entries = append(entries, fmt.Sprintf(`{"key":%d,%s"value":""}`, len(entries)+1, member))
		}
		addAt := func(d time.Duration) { add(`"at":"` + time.Now().Add(d).UTC().Format(time.RFC3339Nano) + `",`) }
		for range timeless {
			add("")
		}
		addAt(-eventPeriod / 2)
		addAt(0)
		for range 10 {
			addAt(-time.Hour)
		}
		add("")
		r.must(r.importFile(r.fileOf(fmt.Sprintf(`{"kind":"Order","key":"a","collections":[{"name":"events","last":%d,"entries":[%s]}]}`,
			len(entries), strings.Join(entries, ","))), true))

		bubble.Pass(time.Second)
		r.wantEvents("a", "5013 of 5013")
		bubble.Pass(eventPeriod / 2)
		r.wantEvents("a", "12 of 5013")
		bubble.Pass(2 * eventPeriod)
		r.wantEvents("a", "1 of 5013")
		r.must(addEvents.Call(t.Context(), r, "a", 1))
		bubble.Pass(eventPeriod + time.Second)
		r.wantOnlyHeads()
	})
}

func TestTimesInKeysAreShownInUTC(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(eventfulOrders(nil))
		importKeys := func(first, second string) error {
			_, err := r.importFile(r.fileOf(`{"kind":"Order","key":"a","collections":[{"name":"days","key_type":"time,string","entries":[`+
				`{"key":["`+first+`","x"],"value":1},{"key":["`+second+`","y"],"value":2}]}]}`), true)
			return err
		}
		if err := importKeys("0000-01-01T00:00:00+01:00", "2030-01-01T00:00:00Z"); !strings.Contains(fmt.Sprint(err), "not a valid time") {
			t.Errorf("a key that could not be exported again: %v", err)
		}
		r.must(nil, importKeys("0001-01-01T00:00:00Z", "2030-01-01T02:00:00.000000005+02:00"))
		const zero, second = `["0001-01-01T00:00:00Z","x"]`, `["2030-01-01T00:00:00.000000005Z","y"]`

		text, err := os.ReadFile(r.export().Name())
		if !strings.Contains(string(text), zero) || !strings.Contains(string(text), second) || err != nil {
			t.Errorf("exported %s, %v", text, err)
		}
		list := func(after string) ([]*quernv1.ListedEntry, error) {
			q := &quernv1.EntryQuery{Collection: "days", After: after, Limit: 10}
			out, err := r.GetKeys(t.Context(), &quernv1.KeyServiceGetRequest{Kind: "Order", Keys: []string{"a"}, Entries: q})
			return out.GetEntries().GetEntries(), err
		}
		if got, err := list(zero); len(got) != 1 || got[0].GetKey() != second || err != nil {
			t.Errorf("listed %v, %v", got, err)
		}
		_, err = list(`["yesterday","x"]`)
		wantError(t, err, failure.InvalidField, "not a valid time")
	})
}
