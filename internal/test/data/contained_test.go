package data_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A parcel is the state of a kind whose handlers hang on the keys that begin with "bad".
type parcel struct {
	Stamps []int `json:",omitempty"`
}

// post asks a parcel to send Stamp to another one, after a delay.
type post struct {
	To    string
	Stamp int
	After time.Duration
}

var (
	stamp       = grains.Write[int, int]("Parcel", "Stamp")
	stampAgain  = grains.Write[int, int]("Parcel", "StampAgain")
	stampThird  = grains.Write[int, int]("Parcel", "StampThird")
	stampSlowly = grains.Write[int, int]("Parcel", "StampSlowly")
	weigh       = grains.Read[int, int]("Parcel", "Weigh")
	send        = grains.Write[post, int]("Parcel", "Send")
	sendSlow    = grains.Write[post, int]("Parcel", "SendSlow")
	ship        = grains.Write[int, int]("Parcel", "Ship")
	shipping    = grains.NewTask[int, int]("Parcel", "Shipping")
	stamps      = grains.Read[struct{}, []int]("Parcel", "Stamps")
)

// depot runs the kind Parcel.
type depot struct {
	*rig

	release func()       // lets the hanging handlers return, and keeps further ones from hanging
	hung    atomic.Int32 // the runs that have begun to hang
	shipped atomic.Int32 // the attempts of the task
	kind    *grains.Kind
}

func inDepot(t *testing.T, shards uint32, test func(*testing.T, *depot)) {
	t.Helper()
	bubble.Run(t, withShards(shards), func(t *testing.T, r *rig) {
		released := make(chan struct{})
		d := &depot{rig: r, release: sync.OnceFunc(func() { close(released) })}
		defer d.release()
		hang := func(key string) {
			if strings.HasPrefix(key, "bad") {
				d.hung.Add(1)
				<-released
			}
		}
		onStamp := func(p *parcel, t *grains.Turn, n int) (int, error) {
			p.Stamps = append(p.Stamps, n)
			hang(t.Key())
			return len(p.Stamps), nil
		}
		sends := func(m grains.WriteMethod[int, int]) func(*parcel, *grains.Turn, post) (int, error) {
			return func(_ *parcel, t *grains.Turn, in post) (int, error) {
				if in.After == 0 {
					m.Send(t, in.To, in.Stamp)
				} else {
					m.Send(t, in.To, in.Stamp, grains.After(in.After))
				}
				return 0, nil
			}
		}
		d.kind = grains.New("Parcel",
			grains.OnWrite(stamp, onStamp), grains.OnWrite(stampAgain, onStamp), grains.OnWrite(stampThird, onStamp),
			grains.OnWrite(stampSlowly, func(_ *parcel, t *grains.SlowTurn, _ int) (int, error) {
				hang(t.Key())
				return 0, nil
			}),
			grains.OnRead(weigh, func(p *parcel, v *grains.View, _ int) (int, error) {
				hang(v.Key())
				return len(p.Stamps), nil
			}),
			grains.OnWrite(send, sends(stamp)), grains.OnWrite(sendSlow, sends(stampSlowly)),
			grains.OnWrite(ship, func(_ *parcel, t *grains.Turn, n int) (int, error) {
				shipping.Start(t, n)
				return 0, nil
			}),
			grains.OnTask(shipping, func(_ *grains.TaskTurn, n int) (int, error) {
				d.shipped.Add(1)
				return n, nil
			}, func(p *parcel, t *grains.Turn, r grains.Result[int, int]) error {
				_, err := onStamp(p, t, r.Reply)
				return err
			}),
			grains.OnRead(stamps, func(p *parcel, _ *grains.View, _ struct{}) ([]int, error) { return p.Stamps, nil }))
		r.Deploy(d.kind)
		test(t, d)
	})
}

func (d *depot) must(_ int, err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *depot) wantStamps(key string, want ...int) {
	d.t.Helper()
	if got, err := stamps.Call(d.t.Context(), d, key, struct{}{}); !slices.Equal(got, want) || err != nil {
		d.t.Errorf("%s has the stamps %v, %v; want %v", key, got, err, want)
	}
}

// delayOfNeighbor calls a counter for a while, and returns how long those calls have waited in all.
func (r *rig) delayOfNeighbor(period time.Duration) (delay time.Duration) {
	r.t.Helper()
	for end := time.Now().Add(period); time.Now().Before(end); bubble.Pass(250 * time.Millisecond) {
		began := time.Now()
		if _, err := handles.NewCounter(r, "neighbor").Get(r.t.Context()); err != nil {
			r.t.Fatal(err)
		}
		delay += time.Since(began)
	}
	return delay
}

// finding returns the text and the remedy of the node's findings for an alert.
func (r *rig) finding(alert string) (text string) {
	r.t.Helper()
	bubble.Pass(10 * time.Second) // the activity is cached
	activity, err := r.Activity(r.t.Context(), new(quernv1.MaintenanceServiceActivityRequest))
	if err != nil {
		r.t.Fatal(err)
	}
	for _, f := range activity.GetFindings() {
		if f.GetAlert() == alert {
			text += f.GetWhat() + " " + f.GetRemedy() + "\n"
		}
	}
	return text
}

// waitingMessage is a message as "quern grain show" lists it.
type waitingMessage struct{ ID, Why string }

func (r *rig) builtIn(way *handles.Method, method, key, request string) []byte {
	r.t.Helper()
	reply := new(quernv1.GrainReply)
	in := &quernv1.GrainCommand{Kind: "Parcel", Key: key, Method: method, Request: []byte(request), Encoding: quernv1.Encoding_ENCODING_JSON}
	if err := r.Invoke(r.t.Context(), &handles.Operation{Method: way, Key: key, Request: in, Reply: reply}); err != nil {
		r.t.Fatalf("%s of %s: %v", method, key, err)
	}
	return bytes.Clone(reply.GetReply())
}

func (r *rig) messages(key string) (all []waitingMessage) {
	r.t.Helper()
	if err := json.Unmarshal(r.builtIn(invoke.GrainRead, invoke.GrainMessages, key, ""), &all); err != nil {
		r.t.Fatal(err)
	}
	return all
}

// ways are the paths on which a handler that hangs can be reached.
var ways = map[string]func(ctx context.Context, d *depot, key string) error{
	"call": func(ctx context.Context, d *depot, key string) error {
		_, err := stamp.Call(ctx, d, key, 1)
		return err
	},
	"idempotency key": func(ctx context.Context, d *depot, key string) error {
		_, err := stamp.IdempotencyKey("once").Call(ctx, d, key, 1)
		return err
	},
	"batch": func(ctx context.Context, d *depot, key string) error {
		if _, err := stamps.Call(ctx, d, key, struct{}{}); err != nil { // a batch uses only resident grains
			return err
		}
		b := handles.NewBatch(d)
		stamp.Batch(b, key, 1)
		stamps.Batch(b, key, struct{}{})
		return b.Do(ctx)
	},
	"message": func(ctx context.Context, d *depot, key string) error {
		_, err := send.Call(ctx, d, "sender", post{To: key, Stamp: 1})
		return err
	},
	"reminder": func(ctx context.Context, d *depot, key string) error {
		_, err := send.Call(ctx, d, key, post{To: key, Stamp: 1, After: time.Second})
		return err
	},
	"result of a task": func(ctx context.Context, d *depot, key string) error {
		_, err := ship.Call(ctx, d, key, 1)
		return err
	},
	"transaction": func(ctx context.Context, d *depot, key string) error {
		txn := handles.NewTxn(d, "payer of "+key)
		stamp.In(txn, "payer of "+key, 1)
		stamps.In(txn, key, struct{}{})
		stamp.In(txn, key, 1)
		return txn.Commit(ctx)
	},
}

// TestHangBlocksItsShardOnce lets a method hang on eight grains of one shard, again and again.
func TestHangBlocksItsShardOnce(t *testing.T) {
	t.Parallel()
	for name, reach := range ways {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inDepot(t, 1, func(t *testing.T, d *depot) {
				for i := range 8 {
					go func() { _ = reach(t.Context(), d, fmt.Sprint("bad", i)) }() // the caller's goroutine may be the one that hangs
				}
				synctest.Wait()
				if delay := d.delayOfNeighbor(time.Minute); delay > 6*time.Second || d.hung.Load() < 8 {
					t.Errorf("%d hangs have delayed a neighbor by %v", d.hung.Load(), delay)
				}
				began := time.Now()
				if err := reach(t.Context(), d, "good"); err != nil || time.Since(began) > time.Second {
					t.Errorf("a key on which the method returns: %v after %v", err, time.Since(began))
				}
				bubble.Pass(2 * time.Second)
				d.wantStamps("good", 1)
				d.wantStamps("bad0")
				d.wantStamps("payer of bad0")
				got := d.finding("QuernHandlerHangs")
				if !strings.Contains(got, "did not return on bad") || !strings.Contains(got, `"quern grain block Parcel/S`) {
					t.Errorf("the finding is %q", got)
				}
			})
		})
	}
}

// TestTwoHangsContainTheKind lets four methods hang.
func TestTwoHangsContainTheKind(t *testing.T) {
	t.Parallel()
	inDepot(t, 1, func(t *testing.T, d *depot) {
		for _, m := range []grains.WriteMethod[int, int]{stamp, stampAgain, stampThird} {
			go func() { _, _ = m.Call(t.Context(), d, fmt.Sprint("bad", m), 1) }()
		}
		go func() { _, _ = weigh.Call(t.Context(), d, "bad", 1) }()
		synctest.Wait()
		if delay := d.delayOfNeighbor(30 * time.Second); delay > 9*time.Second || d.hung.Load() != 4 {
			t.Errorf("%d hangs have delayed a neighbor by %v", d.hung.Load(), delay)
		}
	})
}

// TestHangIsReportedUntilItReturns also checks that the messages of the hanging method are applied once, and
// in order, when the cause has gone.
func TestHangIsReportedUntilItReturns(t *testing.T) {
	t.Parallel()
	inDepot(t, 2, func(t *testing.T, d *depot) {
		for i := range 3 {
			d.must(send.Call(t.Context(), d, "sender", post{To: "bad", Stamp: i}))
		}
		bubble.Pass(20 * time.Second)
		if got := d.finding("QuernHandlerHangs"); !strings.Contains(got, "Parcel/Stamp did not return on bad,") ||
			!strings.Contains(got, "Only a restart") || d.finding("QuernDefect") != "" {
			t.Errorf("the finding is %q", got)
		}
		d.release()
		bubble.Pass(time.Minute)
		d.wantStamps("bad", 0, 1, 2)
		if got := d.finding("QuernHandlerHangs"); !strings.Contains(got, "of which 0 are still running") {
			t.Errorf("after the runs have returned, the finding is %q", got)
		}
		bubble.Pass(10 * time.Minute)
		if got := d.finding("QuernHandlerHangs"); got != "" {
			t.Errorf("ten minutes later, the finding is %q", got)
		}
	})
}

// TestOperatorReachesAHangingGrain shows, pauses and drops during each phase of a hang.
func TestOperatorReachesAHangingGrain(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		sends grains.WriteMethod[post, int]
		after time.Duration
	}{
		"in quarantine":           {send, 7 * time.Second},
		"while it hangs again":    {send, 12 * time.Second},
		"in a slow handler":       {sendSlow, 2 * time.Second},
		"in another slow handler": {sendSlow, 40 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inDepot(t, 1, func(t *testing.T, d *depot) {
				go func() { _, _ = row.sends.Call(t.Context(), d, "sender", post{To: "bad"}) }()
				bubble.Pass(row.after)
				began := time.Now()
				d.builtIn(invoke.GrainRead, invoke.GrainState, "bad", "")
				waiting := d.messages("bad")
				if err := d.PauseGrains(t.Context()); err != nil || len(waiting) != 1 {
					t.Fatalf("the messages are %v, and the pause has returned %v", waiting, err)
				}
				d.builtIn(invoke.GrainWrite, invoke.GrainDrop, "bad", `"`+waiting[0].ID+`"`)
				if took := time.Since(began); took > time.Second {
					t.Errorf("the commands took %v", took)
				}
				if err := d.ResumeGrains(t.Context()); err != nil {
					t.Fatal(err)
				}
				hung := d.hung.Load()
				d.release()
				bubble.Pass(time.Minute)
				d.wantStamps("bad")
				if left := d.messages("bad"); len(left) > 0 || d.hung.Load() != hung {
					t.Errorf("the dropped message is still there, or has run again: %v", left)
				}
			})
		})
	}
}

// TestHangingIndexFunctionIsContained checks that a contained method takes its index functions off the shard.
func TestHangingIndexFunctionIsContained(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		release := make(chan struct{})
		defer close(release)
		r.Deploy(orders(hangingIndex(release)))
		r.wantIn("Oslo", "")
		for i := range 8 {
			go func() { _, _ = set.Call(t.Context(), r, fmt.Sprint(i), order{City: "Atlantis"}) }()
		}
		synctest.Wait()
		if delay := r.delayOfNeighbor(time.Minute); delay > 6*time.Second {
			t.Errorf("a neighbor was delayed by %v", delay)
		}
		r.set("a", order{City: "Oslo"})
		r.wantIn("Oslo", "a")
	})
}

// TestHangingUpgradeIsContained checks that a contained method also decodes the state off the shard.
func TestHangingUpgradeIsContained(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders())
		for i := range 8 {
			r.set(fmt.Sprint(i), order{City: "Atlantis"})
		}
		r.set("a", order{City: "Oslo"})
		release := make(chan struct{})
		defer close(release)
		r.Deploy(orders(grains.Upgrade(1, func(old, o *order) error {
			if old.City == "Atlantis" {
				<-release
			}
			o.City = "New " + old.City
			return nil
		})))
		for i := range 8 {
			go func() { _, _ = get.Call(t.Context(), r, fmt.Sprint(i), struct{}{}) }()
		}
		synctest.Wait()
		if delay := r.delayOfNeighbor(time.Minute); delay > 6*time.Second {
			t.Errorf("a neighbor was delayed by %v", delay)
		}
		r.wantCity("a", "New Oslo")
	})
}
