package crashes_test

import (
	"crypto/rand"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/crashes"
	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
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
	r.Start(s.Now())
	t.Cleanup(r.Reset)
	r.Run()
	return r
}

func inBubble(t *testing.T, test func(*testing.T, *rig)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, start(t, hosttest.New(t), &crashes.Node{Enabled: true, Process: "first"})) })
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

func (r *rig) pass(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		r.Advance(10 * time.Millisecond)
		r.commit()
	}
}

// await asks until the run need not wait, or for at most 20 seconds.
func (r *rig) await(run crashes.Run) crashes.Verdict {
	verdict := r.Begin(run)
	for end := time.Now().Add(20 * time.Second); verdict == crashes.Wait && time.Now().Before(end); verdict = r.Begin(run) {
		r.pass(time.Millisecond)
	}
	return verdict
}

func (r *rig) want(run crashes.Run, want crashes.Verdict) {
	r.t.Helper()
	if got := r.await(run); got != want {
		r.t.Fatalf("%s: got verdict %d, want %d", run.Key, got, want)
	}
}

// suspect loses runs in a second crash.
func (r *rig) suspect(runs ...crashes.Run) *rig {
	r.t.Helper()
	for _, run := range runs {
		r.want(run, crashes.Proceed)
	}
	return r.crash()
}

// call returns a run that does not say whether it has been tried before.
func call(key string) crashes.Run {
	run := resent(key)
	run.Doubt = crashes.Trusted
	return run
}

// isMarked lets a run pass, and reports whether it had a mark.
func (r *rig) isMarked(run crashes.Run) bool {
	r.t.Helper()
	r.want(run, crashes.Proceed)
	marked := r.OfSent(new(kind.Message), 0) != crashes.Trusted
	r.End()
	r.commit()
	return marked
}

// handOver returns the next activation after an orderly release.
func (r *rig) handOver() *rig {
	r.Disarm()
	r.Frozen = true
	r.commit()
	return r.crash()
}

func resent(key string) crashes.Run {
	run := crashes.Run{Kind: "Bomb", Key: key, Method: "Bomb/Go", Doubt: crashes.LostOnce}
	run.Identify(1, 2)
	return run
}

func TestThirdCrashConvictsOnlyTheRunThatIsAlone(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		guilty, other := resent("guilty"), resent("other")
		r = r.suspect(guilty, other)
		r.want(guilty, crashes.Proceed)
		r.Begin(other)
		r.commit()
		if r.Begin(other) != crashes.Wait {
			t.Fatal("two suspects run together")
		}
		r = r.crash()
		r.want(other, crashes.Proceed)
		r.End()
		r.commit()
		r = r.crash()
		r.want(guilty, crashes.Refuse)
		if got := r.node.Convicted(); len(got) != 1 || !strings.Contains(r.Logged(), "kind=Bomb key=guilty method=Bomb/Go") {
			t.Fatalf("convicted: %v, log:\n%s", got, r.Logged())
		}
		if r.Release(kind.Address{Kind: "Bomb", Key: "guilty"}) != nil || len(r.node.Convicted()) > 0 {
			t.Fatal("the call was not released")
		}
		r.want(guilty, crashes.Proceed)
		r.crash().want(guilty, crashes.Refuse)
	})
}

func TestOrderlyEndsAreNoCrashes(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		run := resent("k")
		r = r.suspect(run)
		r.want(run, crashes.Proceed)
		r.Reset()
		r = start(t, r.Restart(), r.node) // the same process reloads the shard
		r.want(run, crashes.Proceed)
		r = r.handOver()
		r.Begin(run)
		r.pass(5 * time.Second) // the caller has gone, so the mark is never used
		r.crash().want(run, crashes.Proceed)
	})
}

func TestSlowSuspectsShareTheSlot(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		var runs []crashes.Run
		for key := range strings.SplitSeq("abcdefghijklmnopqrst", "") {
			runs = append(runs, resent(key))
		}
		r = r.suspect(runs...)
		began := time.Now()
		r.commit()
		for _, run := range runs {
			r.Begin(run)
		}
		for _, run := range runs {
			r.want(run, crashes.Proceed)
			r.Extend()
			r.End()
		}
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("the last suspect waited for %v", took)
		}
		r = r.crash()
		if got := r.node.Convicted(); len(got) != 1 || got[0].Key != "t" {
			t.Errorf("convicted %v, want only the last", got)
		}
	})
}

func TestAbandonedHandlerKeepsItsMark(t *testing.T) {
	inBubble(t, func(_ *testing.T, r *rig) {
		guilty, other := resent("guilty"), resent("other")
		r = r.suspect(guilty, other)
		r.want(guilty, crashes.Proceed)
		r.Abandon()
		r.want(other, crashes.Proceed)
		r.End()
		r.pass(10 * time.Second)
		r = r.crash()
		r.want(guilty, crashes.Refuse)
		r.want(other, crashes.Proceed)
	})
}

func TestRefusedCommitDelaysOnlySuspects(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		suspect, other := resent("suspect"), resent("other")
		r = r.suspect(suspect)
		r.pass(2 * time.Second)
		r.Begin(suspect)
		r.Begin(other)
		r.Encode(new(commit.Buffer))
		r.Rollback()
		if r.Begin(other) != crashes.Proceed || r.Begin(suspect) != crashes.Wait {
			t.Fatal("want only the suspect to wait")
		}
		r.want(suspect, crashes.Proceed)
	})
}

// TestStoredForm also fixes the IDs, which later releases must compute in the same way.
func TestStoredForm(t *testing.T) {
	inBubble(t, func(t *testing.T, r *rig) {
		const stored = `{"process":"p","entries":[{"id":"9468608301990302734","kind":"Bomb","key":"k","method":"Bomb/Go","lost":2,"marked":true,"alone":true}]}`
		r.Commit(storage.Record{Key: []byte("u"), Value: []byte(stored)})
		r.Store.OnScan(func(faultstore.Scan) error { return errors.New("away") })
		r = r.crash()
		if r.Begin(resent("other")) != crashes.Wait || len(r.FailedReads) != 1 {
			t.Fatal("a handler runs before the record has been read")
		}
		r.Store.OnScan(nil)
		r.want(resent("k"), crashes.Refuse)

		r.Commit(storage.Record{Key: []byte("u"), Value: []byte("{")})
		r = r.crash()
		r.want(resent("k"), crashes.Proceed)
		if !strings.Contains(r.Logged(), "record of crashes ignored") || !r.isMarked(call("k")) {
			t.Error("the damage is not reported, or the shard is not cautious")
		}
	})
}
