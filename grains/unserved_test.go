package grains_test

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// wantStuck returns the stuck messages of a kind, after checking their number and their errors.
func (r *rig) wantStuck(kind string, n int, why string) []*quernv1.StuckMessage {
	r.t.Helper()
	page, err := r.rt.ListStuck(r.t.Context(), &quernv1.MessageServiceListRequest{Kind: kind, Limit: 100}, r.rt.StuckInboxes)
	if err != nil || len(page.GetMessages()) != n {
		r.t.Fatalf("the stuck messages are %v, %v; want %d", page, err, n)
	}
	for _, m := range page.GetMessages() {
		if !strings.Contains(m.GetError(), why) {
			r.t.Errorf("the error %q lacks %q", m.GetError(), why)
		}
	}
	return page.GetMessages()
}

func TestMessageToUnknownKind(t *testing.T) {
	t.Parallel()
	take := grains.Write[string, int]("Walet", "Take")
	for _, end := range []string{"dropped", "Walet", "Purse"} { // or the name under which the kind is finally stored
		bubble.Subtest(t, end, func(t *testing.T) {
			s := &stepper{steps: steps{"send": func(t *grains.Turn) error {
				take.Send(t, "a/b", "1")
				take.Send(t, "a/b", "2")
				take.Send(t, "a/b", "3", grains.After(time.Second))
				return nil
			}}}
			store := durableStore()
			r := newRig(t, store, s.kind())
			r.run("k", "send")
			bubble.Pass(time.Minute)
			r.checkTroubles("at first", 0, 1)
			r.wantStuck("", 3, "UNKNOWN_KIND")
			r.stop()

			r = newRig(t, store) // without any kind of a program
			bubble.Pass(time.Second)
			r.checkTroubles("after a restart", 0, 1)
			stuck := r.wantStuck("Walet", 3, "Walet")
			change := func(method string, i int) {
				ref := stuck[i].GetRef()
				if _, err := r.raw(ref.GetKind(), method, ref.GetKey(), "", quernv1.Encoding_ENCODING_JSON, strconv.Quote(ref.GetId())); err != nil {
					t.Fatal(err)
				}
			}
			change(invoke.GrainRetry, 0)
			change(invoke.GrainDrop, 1)
			if shown := r.messages("Walet", "a/b"); len(shown) != 2 || shown[0].Status != "failed" {
				t.Errorf("shown as %+v", shown)
			}
			_, err := r.raw("Walet", invoke.GrainMessages, "other", "", quernv1.Encoding_ENCODING_JSON, "")
			wantFailure(t, err, failure.UnknownKind, "Walet")

			got, want := "", ""
			if end == "dropped" {
				change(invoke.GrainDrop, 0)
				change(invoke.GrainDrop, 2)
			} else {
				want = "13"
				r.stop()
				r = newRig(t, store, grains.New("Walet", grains.OnWrite(take, func(_ *int, _ *grains.Turn, in string) (int, error) {
					got += in
					return 0, nil
				})).StoredAs(grains.Name(end)))
			}
			bubble.Pass(time.Second)
			if got != want {
				t.Errorf("the grain has received %q, want %q", got, want)
			}
			r.checkTroubles("in the end", 0, 0)
			r.wantStuck("", 0, "")
		})
	}
}

// TestRemindersOfRemovedKind checks that a reminder is reported once it is due, and that it runs if
// its kind returns.
func TestRemindersOfRemovedKind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := durableStore()
		s := &stepper{steps: steps{"soon": sends("ring", grains.After(time.Minute)), "late": sends("ring", grains.After(time.Hour))}}
		r := newRig(t, store, s.kind())
		r.run("k", "soon", "late")
		r.stop()
		r = newRig(t, store)
		bubble.Pass(time.Second)
		r.checkTroubles("before it is due", 0, 0)
		bubble.Pass(time.Minute)
		r.checkTroubles("when it is due", 0, 1)
		r.wantStuck("Script", 1, "UNKNOWN_KIND")
		r.stop()
		r = newRig(t, store, s.kind())
		bubble.Pass(time.Hour)
		r.checkTroubles("with the kind", 0, 0)
		if n := s.count("ring"); n != 2 {
			t.Errorf("%d reminders have run, want 2", n)
		}
	})
}

func TestStuckMessageShowsPanic(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stepper{steps: steps{
			"send": sends("panic"), "panic": func(*grains.Turn) error { panic("no seat \xff7") },
			"send slow": func(t *grains.Turn) error { linger.Send(t, "other", ""); return nil },
		}}
		r := newRig(t, newStore(), s.kind(grains.OnWrite(linger, func(*int, *grains.SlowTurn, string) (int, error) { panic("no seat 7") })))
		r.run("k", "send", "send slow")
		bubble.Pass(time.Minute)
		r.wantStuck("", 2, "panic: no seat 7")
		if _, err := act.Call(t.Context(), r, "k", "panic"); err == nil || strings.Contains(err.Error(), "seat") {
			t.Errorf("a caller got %v", err)
		}
	})
}
