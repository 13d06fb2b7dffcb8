package crashes_test

import (
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// rig is one activation with its ledger.
type rig struct {
	*hosttest.Shard
	crashes.Ledger

	t    *testing.T
	node *crashes.Node
}

func (*rig) Wake() {}

func start(t *testing.T, s *hosttest.Shard, node *crashes.Node) *rig {
	t.Helper()
	r := &rig{Shard: s, t: t, node: node}
	r.Init(r, node)
	r.Start()
	t.Cleanup(r.Reset)
	r.Run()
	r.commit()
	return r
}

func newRig(t *testing.T) *rig {
	t.Helper()
	return start(t, hosttest.New(t), &crashes.Node{Enabled: true, Process: "first"})
}

// crash returns the next activation, which is in another process.
func (r *rig) crash() *rig {
	return start(r.t, r.Restart(), &crashes.Node{Enabled: true, Process: rand.Text()})
}

func (r *rig) commit() {
	if r.Forced {
		var f commit.Buffer
		r.Encode(&f)
		r.Commit(f.Records...)
		r.Committed()
	}
}

// files implements crashes.Files for files that are written at once.
type files map[string][]byte

func (f files) Take(name string) []byte   { return f[name] }
func (files) SetCrashOutput(string) error { return nil }

func (f files) WriteAt(name string, data []byte, _ int64) error {
	f[name] = data
	return nil
}

var pay = crashes.Run{ID: 1, Kind: "Account", Key: "ann", Method: "Account/Pay"}

// resend begins a resent call, and returns for how long it was delayed.
func (r *rig) resend() time.Duration {
	r.t.Helper()
	for began := time.Now(); ; {
		switch d := r.AdmitCall(pay, true); {
		case d.Stopped:
			r.t.Fatal(d.Err)
		case d.Err != nil:
			r.Advance(d.Err.RetryAfter)
		case !d.Wait:
			return time.Since(began)
		case r.Forced:
			r.commit()
		default:
			r.Advance(time.Second)
		}
		r.Sweep()
	}
}

func TestDelayGrowsUntilASuccess(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(t *testing.T, r *rig) {
		for _, least := range []float64{0, 0, 2, 8, 32, 128, 512, 1800, 1800, 1800, 1800, 1800} {
			if delay := r.resend(); delay.Seconds() < least || delay.Seconds() > 2*least {
				t.Fatalf("the delay is %v, want %v s or up to twice that", delay, least)
			}
			r = r.crash()
		}
		r.resend()
		r.End()
		r.commit()
		if len(r.node.Status().Suspects) > 0 || r.crash().resend() != 0 {
			t.Error("a success has not cleared the call")
		}
	})
}

func TestEndsThatCountAgainstNobody(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*rig) *rig{
		"killed while stopping": func(r *rig) *rig {
			r.node.Leave()
			r.Leave()
			r.commit()
			return r.crash()
		},
		"reloaded": func(r *rig) *rig {
			r.Reset()
			return start(r.t, r.Restart(), r.node)
		},
		"stopped without a store": func(r *rig) *rig {
			r.node.Files = files{}
			r.Reset()
			r.node.Close()
			next := &crashes.Node{Enabled: true, Process: rand.Text(), Files: r.node.Files}
			next.Open()
			return start(r.t, r.Restart(), next)
		},
		"lost its lease": func(r *rig) *rig {
			next := r.crash()
			if err := next.Apply(crashes.Report{Process: r.node.Process}); err != nil {
				r.t.Fatal(err)
			}
			return next
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, newRig, func(t *testing.T, r *rig) {
				r.resend()
				r = r.crash()
				for range 6 {
					if delay := r.resend(); delay != 0 || r.node.Status().Loops > 0 {
						t.Fatalf("the delay is %v, and the status is %+v", delay, r.node.Status())
					}
					r = end(r)
				}
			})
		})
	}
}

func TestEvidenceAgainstOthersRetractsThreeLosses(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(t *testing.T, r *rig) {
		r.resend()
		r = r.crash()
		for others := range 5 {
			if delay := r.resend(); (delay > 0) != (others > 3) {
				t.Fatalf("after %d crashes of others, the delay is %v", others, delay)
			}
			report := crashes.Report{Process: r.node.Process, Evidence: "a panic"}
			r = r.crash()
			if err := r.Apply(report); err != nil || len(r.node.Status().Refused) > 0 {
				t.Fatal(err, r.node.Status())
			}
		}
	})
}

func TestOnlyStopsWithEvidenceAreInherited(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(t *testing.T, r *rig) {
		for fields, want := range map[string]bool{
			`"lost":3,"convicted":true`:             false,
			`"lost":9,"marked":true,"alone":true`:   false,
			`"convicted":true,"evidence":"a panic"`: true,
		} {
			value := fmt.Appendf(nil, `{"process":"old","losses":{"count":3},"entries":[{"id":"1",%s}]}`, fields)
			r.Commit(storage.Record{Key: []byte("u"), Value: value})
			r = r.crash().crash()
			if got := r.AdmitCall(pay, false).Stopped; got != want {
				t.Errorf("%s: stopped is %t", fields, got)
			}
		}
	})
}

func TestCallsRunWithoutMarksOnAFullDisk(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(t *testing.T, r *rig) {
		r.resend()
		r = r.crash()
		for range 2 { // the first failure may be that of a joint
			if !r.AdmitCall(pay, true).Wait {
				t.Fatal("the call does not wait for its mark")
			}
			r.Encode(new(commit.Buffer))
			r.Rollback()
		}
		d := r.AdmitCall(pay, true)
		r.End()
		var f commit.Buffer
		r.Encode(&f)
		if d.Wait || d.Err != nil || len(f.Records) > 0 {
			t.Errorf("the decision is %+v, and the next commit has %d records", d, len(f.Records))
		}
	})
}

func TestSteadyKillsDelayNoReminder(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newRig, func(t *testing.T, r *rig) {
		r.resend()
		for kills := range 10 {
			r = r.crash()
			for range 15 {
				tick := &storev1.MessageRecord{Kind: pay.Kind, Method: "Bill", DueAtMs: r.Now(), NextAtMs: r.Now()}
				d := r.AdmitMessage(pay.Grain(), tick, false)
				for ; d.Wait; d = r.AdmitMessage(pay.Grain(), tick, false) {
					r.commit()
				}
				if d.Err != nil {
					t.Fatalf("after %d kills: %v", kills+1, d.Err)
				}
				r.End()
				r.Advance(time.Second)
				r.Sweep()
				r.commit()
			}
		}
	})
}
