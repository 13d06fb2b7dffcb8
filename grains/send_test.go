package grains_test

import (
	"encoding/json"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// act is the method of the kind Script. The request names the function that the turn runs.
var act = grains.Write[string, int]("Script", "Step")

// A stepper is a kind whose turns a test provides as named functions. A step without a function
// succeeds.
type stepper struct {
	steps map[string]func(t *grains.Turn) error

	mu   sync.Mutex
	done []string // the steps that have succeeded
}

func (s *stepper) kind(more ...grains.Part[int]) *grains.Kind {
	return grains.New("Script", append(more, grains.OnWrite(act, func(turns *int, t *grains.Turn, name string) (int, error) {
		*turns++ // the step may delete the grain
		if run := s.steps[name]; run != nil {
			if err := run(t); err != nil {
				return 0, err
			}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.done = append(s.done, name)
		return *turns, nil
	}))...)
}

// count returns how many times a step has succeeded.
func (s *stepper) count(name string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, done := range s.done {
		if done == name {
			n++
		}
	}
	return n
}

// steps holds the functions of a stepper, by name.
type steps = map[string]func(t *grains.Turn) error

// sends returns a step that sends another step to its own grain.
func sends(name string, options ...grains.SendOption) func(*grains.Turn) error {
	return func(t *grains.Turn) error {
		act.Send(t, t.Key(), name, options...)
		return nil
	}
}

var errBroken = errors.New("broken")

func fails(*grains.Turn) error { return errBroken }

// run calls the named steps on a grain, one after another.
func (r *rig) run(key string, names ...string) {
	r.t.Helper()
	for _, name := range names {
		if _, err := act.Call(r.t.Context(), r, key, name); err != nil {
			r.t.Fatalf("%s of %s: %v", name, key, err)
		}
	}
}

func (r *rig) pause() {
	r.t.Helper()
	if _, err := r.rt.PauseGrains(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) resume() {
	r.t.Helper()
	if _, err := r.rt.ResumeGrains(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
}

// waitingMessage is a message as "quern grain show" lists it.
type waitingMessage struct {
	ID, Status, Why string
	DueAt           time.Time `json:"due_at"`
	Omitted         int
}

func (r *rig) messages(kind, key string) (waiting []waitingMessage) {
	r.t.Helper()
	shown, err := r.raw(kind, invoke.GrainMessages, key, "", quernv1.Encoding_ENCODING_JSON, "")
	if err == nil {
		err = json.Unmarshal([]byte(shown), &waiting)
	}
	if err != nil {
		r.t.Fatalf("messages of %s/%s: %v", kind, key, err)
	}
	return waiting
}

// TestDueReminderIsCancelled checks that a message sent with a due time counts as a reminder, and
// can be canceled, even if that time has passed.
func TestDueReminderIsCancelled(t *testing.T) {
	t.Parallel()
	for when, option := range map[string]grains.SendOption{
		"in the past": grains.At(time.Unix(1000, 0)), "after 0": grains.After(0), "after -1s": grains.After(-time.Second), "after 1s": grains.After(time.Second),
	} {
		for how, end := range map[string]func(*grains.Turn){
			"kept":     nil,
			"Cancel":   func(t *grains.Turn) { t.Cancel("tick") },
			"Delete":   func(t *grains.Turn) { t.DeleteAndCancel() },
			"replaced": func(t *grains.Turn) { act.Send(t, t.Key(), "other", grains.After(time.Hour), grains.Named("tick")) },
		} {
			bubble.Subtest(t, when+", "+how, func(t *testing.T) {
				set := func(to string) func(*grains.Turn) error {
					return func(t *grains.Turn) error {
						act.Send(t, to, "tick", option, grains.Named("tick"))
						return nil
					}
				}
				s := &stepper{steps: steps{"set own": set("k"), "set other": set("other")}}
				s.steps["end"] = func(t *grains.Turn) error {
					if end != nil {
						end(t)
					}
					return nil
				}
				want := 0
				for _, first := range []string{"set own", "set other"} {
					s.steps["both"] = func(t *grains.Turn) error { return errors.Join(s.steps[first](t), s.steps["end"](t)) }
					store := newStore()
					r := newRig(t, store, s.kind())
					if how == "replaced" && first == "set other" { // one turn must cancel a message before it reuses the name
						s.steps["both"] = s.steps["end"]
					}
					r.run("k", "both")
					bubble.Pass(2 * time.Second)
					r.pause()
					r.run("k", first)
					r.stop()
					r = newRig(t, store, s.kind())
					r.run("k", "end")
					r.resume()
					bubble.Pass(2 * time.Second)
					if end == nil {
						want += 2
					}
					if got := s.count("tick"); got != want {
						t.Fatalf("after %q the reminder has run %d times, want %d", first, got, want)
					}
				}
			})
		}
	}
}

// TestMessageWithoutTime sends a named message without a due time, which then waits at its sender.
// Cancel must remove the message. Neither Delete nor a second message with the same name may
// remove the message.
func TestMessageWithoutTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stepper{steps: steps{
			"send a": sends("a", grains.Named("a")), "send b": sends("b", grains.Named("b")),
			"cancel a": func(t *grains.Turn) error { t.Cancel("a"); return nil },
			"delete":   func(t *grains.Turn) error { t.Delete(); return nil },
		}}
		r := newRig(t, newStore(), s.kind())
		r.pause()
		r.run("k", "send a", "send b", "send b", "cancel a", "delete")
		r.resume()
		bubble.Pass(time.Second)
		if a, b := s.count("a"), s.count("b"); a != 0 || b != 2 {
			t.Errorf("a has run %d times and b %d times, want 0 and 2", a, b)
		}
	})
}

// TestRefusalAfterRename checks that OnRefusal runs if the recipient's kind has been renamed by
// the time the recipient refuses the message. The test covers both a rolling upgrade and a
// rollback.
func TestRefusalAfterRename(t *testing.T) {
	t.Parallel()
	program := func(name grains.Name, refusals *int) []*grains.Kind {
		take := grains.Write[int, int](name, "Take")
		s := &stepper{steps: steps{"send": func(t *grains.Turn) error {
			take.Send(t, "shop", 5)
			return nil
		}}}
		return []*grains.Kind{
			s.kind(grains.OnRefusal(take, func(*int, *grains.Turn, grains.Refused[int]) error {
				*refusals++
				return nil
			})),
			grains.New(name, grains.OnWrite(take, func(*int, *grains.Turn, int) (int, error) {
				return 0, failure.Refusal("CLOSED").Refuse("closed")
			})).StoredAs("Account"),
		}
	}
	bubble.Subtest(t, "sent under the old name", func(t *testing.T) {
		store, refusals := newStore(), 0
		r := newRig(t, store, program("Account", &refusals)...)
		r.pause()
		r.run("k", "send")
		r.stop()
		r = newRig(t, store, program("Wallet", &refusals)...)
		r.resume()
		bubble.Pass(time.Second)
		if waiting := r.messages("Script", "k"); refusals != 1 || len(waiting) > 0 {
			t.Errorf("OnRefusal ran %d times, and %+v wait", refusals, waiting)
		}
	})
	bubble.Subtest(t, "returned to a node that lacks the new name", func(t *testing.T) {
		store, refusals := newStore(), 0
		// The first OnRefusal fails, so the refused message is still there for the older program.
		take := grains.Write[int, int]("Wallet", "Take")
		s := &stepper{steps: steps{"send": func(t *grains.Turn) error {
			take.Send(t, "shop", 5)
			return nil
		}}}
		r := newRig(t, store, program("Wallet", nil)[1],
			s.kind(grains.OnRefusal(take, func(*int, *grains.Turn, grains.Refused[int]) error { return errBroken })))
		r.run("k", "send")
		for _, name := range []grains.Name{"Account", "Wallet"} {
			bubble.Pass(10 * time.Second)
			r.stop()
			r = newRig(t, store, program(name, &refusals)...)
			bubble.Pass(time.Minute)
		}
		if waiting := r.messages("Script", "k"); refusals != 1 || len(waiting) > 0 {
			t.Errorf("OnRefusal ran %d times, and %+v wait", refusals, waiting)
		}
	})
}

// TestOrderAfterRename checks that a message under a kind's new name waits behind a failing
// message under the kind's old name.
func TestOrderAfterRename(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stepper{steps: steps{"first": fails, "send": func(t *grains.Turn) error {
			grains.Write[string, int]("Play", "Step").Send(t, "to", "first")
			act.Send(t, "to", "second")
			return nil
		}}}
		r := newRig(t, newStore(), s.kind().StoredAs("Play"))
		r.run("k", "send")
		bubble.Pass(time.Minute)
		if s.count("second") != 0 {
			t.Error("the second message has passed the first")
		}
	})
}

// TestReminderBesideFailingMessages checks that reminders do not wait for failing messages, and
// that failing reminders do not block other messages.
func TestReminderBesideFailingMessages(t *testing.T) {
	t.Parallel()
	hang, added := grains.Write[int, int]("Script", "Hang"), grains.Write[int, int]("Script", "New")
	for name, row := range map[string]struct {
		first  func(*grains.Turn) error
		within time.Duration
	}{
		"a failing message":  {sends("broken"), 3 * time.Second},
		"a failing reminder": {sends("broken", grains.After(time.Second)), 3 * time.Second},
		"a missing method":   {func(t *grains.Turn) error { added.Send(t, t.Key(), 0); return nil }, 3 * time.Second},
		// The reminder has to wait for the running attempt, but not for the next attempt.
		"a handler that fails slowly": {func(t *grains.Turn) error { hang.Send(t, t.Key(), 0); return nil }, 21 * time.Second},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			s := &stepper{steps: steps{"first": row.first, "broken": fails, "set": sends("timeout", grains.After(2*time.Second))}}
			hangs := grains.OnWrite(hang, func(*int, *grains.SlowTurn, int) (int, error) {
				time.Sleep(20 * time.Second)
				return 0, errBroken
			})
			store := newStore()
			r := newRig(t, store, s.kind(hangs, grains.OnWrite(added, echoNothing[int])))
			r.pause()
			r.run("k", "first", "set")
			r.stop()
			r = newRig(t, store, s.kind(hangs)) // a rollback removes the method New
			r.resume()
			bubble.Pass(row.within)
			if n := s.count("timeout"); n != 1 {
				t.Errorf("after %v the timeout has run %d times", row.within, n)
			}
			r.pause()
			bubble.Pass(time.Minute)
		})
	}
	bubble.Subtest(t, "a message behind a failing reminder", func(t *testing.T) {
		s := &stepper{steps: steps{"set": sends("broken", grains.After(time.Second)), "broken": fails, "send": sends("message")}}
		r := newRig(t, newStore(), s.kind())
		r.run("k", "set")
		bubble.Pass(1200 * time.Millisecond)
		r.run("k", "send")
		synctest.Wait()
		if s.count("message") != 1 {
			t.Error("the message waits")
		}
	})
}

// TestRetriesAreSpread checks that messages that fail together are not retried together, and that
// no message is retried later than the nominal delay.
func TestRetriesAreSpread(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stepper{steps: steps{"send": sends("broken"), "broken": fails}}
		r := newRig(t, newStore(), s.kind())
		delays := make(map[time.Duration]bool)
		for i := range 20 {
			r.run(strconv.Itoa(i), "send")
			synctest.Wait()
			delay := time.Until(r.messages("Script", strconv.Itoa(i))[0].DueAt)
			if delay < 499*time.Millisecond || delay > time.Second+time.Millisecond {
				t.Errorf("the first retry comes after %v", delay)
			}
			delays[delay] = true
		}
		if len(delays) < 10 {
			t.Errorf("20 messages have only these delays: %v", delays)
		}
	})
}

// TestTimesOfMessages checks that a time is rounded up to the millisecond, and that a time that
// cannot be stored fails the turn.
func TestTimesOfMessages(t *testing.T) {
	t.Parallel()
	start := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) // the start time of a synctest bubble
	last := time.Date(9999, 12, 31, 23, 59, 59, 999e6, time.UTC)
	for name, row := range map[string]struct {
		option grains.SendOption
		due    time.Time // zero if the turn fails
	}{
		"a whole millisecond":   {grains.At(start.Add(time.Hour)), start.Add(time.Hour)},
		"a fraction":            {grains.At(start.Add(time.Hour + 900*time.Microsecond)), start.Add(time.Hour + time.Millisecond)},
		"the last time":         {grains.At(last), last},
		"just after it":         {grains.At(last.Add(1)), time.Time{}},
		"the year 10000":        {grains.At(last.AddDate(1, 0, 0)), time.Time{}},
		"2^62 seconds":          {grains.At(time.Unix(1<<62, 0)), time.Time{}},
		"2^63 seconds":          {grains.At(time.Unix(math.MaxInt64, 999_999_999)), time.Time{}},
		"far in the past":       {grains.At(time.Unix(-1<<62+1<<53, 0)), time.Time{}},
		"a fractional duration": {grains.After(time.Nanosecond), start},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			s := &stepper{steps: steps{"set": func(t *grains.Turn) error {
				if row.due.Equal(start) {
					row.due = t.Now().Add(time.Millisecond)
				}
				return sends("tick", row.option)(t)
			}}}
			r := newRig(t, newStore(), s.kind())
			r.pause()
			_, err := act.Call(t.Context(), r, "k", "set")
			if row.due.IsZero() {
				limit := "after the year 9999"
				if name == "far in the past" {
					limit = "before 1970"
				}
				if !errors.Is(err, failure.HandlerFailed) || !strings.Contains(err.Error(), limit) {
					t.Errorf("got %v, want an error that names the limit", err)
				}
			} else if waiting := r.messages("Script", "k"); err != nil || len(waiting) != 1 || !waiting[0].DueAt.Equal(row.due) {
				t.Errorf("got %+v, %v; want a message for %v", waiting, err, row.due)
			}
		})
	}
}

// TestStoredTimeOutOfRange checks that a message can be shown and exported if an earlier release
// stored the message with a due time after the year 9999.
func TestStoredTimeOutOfRange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store, s := newStore(), &stepper{steps: steps{"set": sends("tick", grains.After(time.Hour))}}
		r := newRig(t, store, s.kind())
		r.run("k", "set")
		r.stop()
		var batch storage.Batch
		batch.Epoch, _ = r.rt.Epoch(0)
		err := store.Scan(t.Context(), 0, []byte("m"), []byte("n"), func(key, value []byte) bool {
			far := time.Date(12000, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()
			later, _ := proto.Marshal(&storev1.MessageRecord{DueAtMs: far, NextAtMs: far}) // in protobuf, the last value of a field wins
			batch.Records = append(batch.Records, storage.Record{Key: slices.Clone(key), Value: slices.Concat(value, later)})
			return true
		})
		if verdict := store.Commit(t.Context(), []storage.Batch{batch})[0]; err != nil || verdict.Status != storage.Done {
			t.Fatal(err, verdict)
		}
		r = newRig(t, store, s.kind())
		if waiting := r.messages("Script", "k"); len(waiting) != 1 || waiting[0].DueAt.Year() != 9999 {
			t.Errorf("shown as %+v", waiting)
		}
		page, err := r.rt.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Script", Limit: 10})
		if err != nil {
			t.Fatal(err)
		}
		if m := page.GetKeys()[0].GetMessages()[0]; time.UnixMilli(max(m.GetDueAtMs(), m.GetNextAtMs())).UTC().Year() != 9999 {
			t.Errorf("exported as %v", m)
		}
	})
}

// TestReplaceAtTheLimit checks that a grain at its limit of scheduled messages can replace and
// cancel those messages, but cannot add another message.
func TestReplaceAtTheLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		later, request, count := grains.After(time.Hour), strings.Repeat("x", 1<<18), 0
		s := &stepper{steps: steps{
			"add":     func(t *grains.Turn) error { return sends(request, later, grains.Named(strconv.Itoa(count)))(t) },
			"replace": sends(request, later, grains.Named("7")),
			"grow":    sends(request+request, later, grains.Named("7")),
			"swap":    func(t *grains.Turn) error { t.Cancel("8"); return sends(request, later)(t) },
			"delete":  func(t *grains.Turn) error { t.Delete(); act.Send(t, "heir", "farewell"); return nil },
		}}
		r := newRig(t, newStore(), s.kind())
		for ; count < 127; count++ { // one more would exceed 32 MiB
			r.run("k", "add")
		}
		r.run("k", "replace", "swap")
		for _, step := range []string{"add", "grow"} {
			if _, err := act.Call(t.Context(), r, "k", step); !errors.Is(err, failure.Overloaded) {
				t.Errorf("%s: %v, want OVERLOADED", step, err)
			}
		}
		r.run("k", "delete")
	})
}
