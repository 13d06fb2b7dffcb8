package node_test

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// tillsBack returns the request for some tills, or for the changed ones if there are no keys.
func tillsBack(to time.Time, keys ...string) *quernv1.HistoryServicePutBackRequest {
	return &quernv1.HistoryServicePutBackRequest{Kind: "Till", Keys: keys, Changed: len(keys) == 0, ToMs: to.UnixMilli()}
}

// wantPutBack checks the start of each result, which has the form "KEY: back", "KEY: same",
// "KEY: withheld" or "KEY: WHY".
func (a *archive) wantPutBack(n *node.Node, in *quernv1.HistoryServicePutBackRequest, want ...string) *quernv1.HistoryServicePutBackResponse {
	a.Helper()
	out, err := n.PutBack(a.Context(), in)
	a.must(err)
	if len(out.GetResults()) != len(want) {
		a.Fatalf("got %v, want %q", out, want)
	}
	for i, r := range out.GetResults() {
		got := map[quernv1.PutBackOutcome]string{
			quernv1.PutBackOutcome_PUT_BACK_OUTCOME_PUT_BACK:  "back",
			quernv1.PutBackOutcome_PUT_BACK_OUTCOME_UNCHANGED: "same",
			quernv1.PutBackOutcome_PUT_BACK_OUTCOME_REFUSED:   r.GetWhy(),
			quernv1.PutBackOutcome_PUT_BACK_OUTCOME_WITHHELD:  "withheld",
		}[r.GetOutcome()]
		if !strings.HasPrefix(r.GetKey()+": "+got, want[i]) {
			a.Errorf("got %v, want %q", r, want[i])
		}
	}
	time.Sleep(10 * time.Millisecond)
	return out
}

// TestPutBackChangedGrains covers grains that have been changed, created, deleted and left alone since the time,
// with a past that is partly in a backup and partly in the log.
func TestPutBackChangedGrains(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		ctx := a.Context()
		a.ring(n, "changed", 1)
		a.ring(n, "deleted", 2)
		a.backUp(n)
		a.ring(n, "changed", 3)
		before := a.ring(n, "idle", 4)
		a.ring(n, "changed", 1, 50)
		a.ring(n, "new", 60)
		a.ring(n, "other", 70)
		_, err := closeTill.Call(ctx, n, "deleted", struct{}{})
		a.must(err)
		a.backUp(n)

		in := tillsBack(before)
		in.Prefix, in.DryRun = "c", true
		d := a.wantPutBack(n.Node, in, "changed: back").GetResults()[0].GetDifference()
		counted := d.GetCollections()[0]
		if d.GetPresent() != `{"Cents":55}` || d.GetPast() != `{"Cents":4}` || d.GetCollections()[1].GetRemoved() != 2 ||
			counted.GetChanged() != 1 || counted.GetRemoved() != 1 || counted.GetEntries()[0].GetPast() != "1" {
			a.Errorf("the difference is %v", d)
		}
		a.wantTill(n, "changed", "55 +1 +3 +1 +50 2x1 1x3 1x50")

		in = tillsBack(before)
		in.DryRun = true
		in.UntilMs = a.wantPutBack(n.Node, in, "changed: back", "deleted: back", "new: back", "other: back").GetUntilMs()
		a.ring(n, "other", 5)
		a.ring(n, "later", 6)
		in.DryRun = false
		a.wantPutBack(n.Node, in, "changed: withheld", "deleted: withheld", "new: withheld", "other: the grain has changed meanwhile")
		a.wantTill(n, "new", "60 +60 1x60")
		in.Partial = true
		a.wantPutBack(n.Node, in, "changed: back", "deleted: back", "new: back", "other: the grain has changed meanwhile")
		a.wantPutBack(n.Node, in, "changed: same", "deleted: same", "new: same", "other: the grain has changed meanwhile")
		for key, want := range map[string]string{
			"changed": "4 +1 +3 1x1 1x3", "deleted": "2 +2 1x2", "new": "0", "idle": "4 +4 1x4", "other": "75 +70 +5 1x5 1x70", "later": "6 +6 1x6",
		} {
			a.wantTill(n, key, want)
		}
		var found []string
		for m, err := range byCents.Scan(ctx, n, grains.Range[int]{To: new(70)}) {
			a.must(err)
			found = append(found, m.Key)
		}
		if got := strings.Join(found, " "); got != "deleted changed idle later" {
			a.Errorf("the index has %q", got)
		}
		if _, err := a.disk.Stat("/data/history.tmp"); err == nil {
			a.Error("the temporary store is still there")
		}
	})
}

// TestPutBackToTheTimesOfAHistory checks that each printed time leads to the state beside it.
func TestPutBackToTheTimesOfAHistory(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		a.ring(n, "a", 1)
		a.backUp(n)
		a.ring(n, "a", 2)
		states := a.wantHistory(n.Node, tillHistory("a", time.Time{}), "- 1 3").GetStates()
		for i, want := range []string{"0", "1 +1 1x1", "3 +1 +2 1x1 1x2"} {
			a.wantPutBack(n.Node, tillsBack(time.UnixMilli(states[i].GetAtMs()), "a"), "a: back")
			a.wantTill(n, "a", want)
		}
	})
}

// TestPutBackRefusesAWriteInProgress has a write end after the log has been read, so that only the import can notice it.
func TestPutBackRefusesAWriteInProgress(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		a.ring(n, "written", 1)
		before := a.ring(n, "used", 1)
		var running sync.WaitGroup
		for key, cents := range map[string]int{"written": 5, "used": 0} {
			a.ring(n, key, 2)
			running.Go(func() {
				if _, err := ringUpSlow.Call(a.Context(), n, key, cents); err != nil {
					a.Error(err)
				}
			})
		}
		a.pass(time.Second)
		a.wantPutBack(n.Node, tillsBack(before), "used: back", "written: the grain has changed since it was compared")
		running.Wait()
		a.wantTill(n, "used", "1 +1 1x1")
		a.wantTill(n, "written", "8 +1 +2 1x1 1x2")
	})
}

// TestPutBackKeepsTransactionsWhole goes back to each commit of a transaction between two shards.
func TestPutBackKeepsTransactionsWhole(t *testing.T) {
	inArchive(t, func(a *archive) {
		const syncTime = 5 * time.Millisecond
		var slow atomic.Bool
		disk := faultfs.Wrap(a.disk, func(op, path string) error {
			if slow.Load() && op == "sync" && strings.HasPrefix(path, "/data/journal") {
				time.Sleep(syncTime)
			}
			return nil
		})
		cfg := node.Config{DataDir: "/data", Shards: 4, MinFreeBytes: -1, Kinds: []*grains.Kind{tills()}}
		continuously(&cfg)
		n, err := node.OpenIn(a.Context(), cfg, node.Environment{FS: disk})
		a.must(err)
		defer func() { a.must(n.Close(a.Context())) }()
		keys := []string{"a", "b", "c"} // the home, a grain with entries, and a new one
		for i := 1; i < len(keys); i++ {
			for keyspace.Shard(keys[i], cfg.Shards) == keyspace.Shard("a", cfg.Shards) {
				keys[i] += "x"
			}
		}
		a.pass(time.Second)
		a.ring(n, keys[0], 10)
		began := a.ring(n, keys[1], 10)
		slow.Store(true)
		txn := handles.NewTxn(n, "a")
		for i, cents := range []int{-3, 2, 1} {
			ringUp.In(txn, keys[i], cents)
		}
		a.must(txn.Commit(a.Context()))
		acknowledged := time.Now()
		a.pass(time.Second)
		slow.Store(false)

		states := [2][]string{{"10 +10 1x10", "10 +10 1x10", "0"}, {"7 +10 -3 1x-3 1x10", "12 +10 +2 1x2 1x10", "1 +1 1x1"}}
		var seen [2]bool
		for to := began; !to.After(acknowledged.Add(syncTime)); to = to.Add(syncTime) {
			for _, key := range keys {
				a.ring(n, key, 100)
			}
			a.wantPutBack(n, tillsBack(to, keys...), "a: back", keys[1]+": back", keys[2]+": back")
			home, err := showTill.Call(a.Context(), n, "a", struct{}{})
			a.must(err)
			committed := 0
			if home != states[0][0] || !to.Before(acknowledged) {
				committed = 1
			}
			seen[committed] = true
			for i, key := range keys {
				a.wantTill(n, key, states[committed][i])
			}
		}
		if !seen[0] || !seen[1] {
			a.Errorf("the times do not cover the transaction: %v", seen)
		}
	})
}

func TestPutBackUpgrades(t *testing.T) {
	inArchive(t, func(a *archive) {
		type oldTill struct{ Euros int }
		set := grains.Write[int, int]("Till", "Set")
		a.kinds = []*grains.Kind{grains.New("Till", grains.OnWrite(set, func(s *oldTill, _ *grains.Turn, euros int) (int, error) {
			s.Euros = euros
			return euros, nil
		}))}
		n := a.open("/data", continuously)
		a.pass(time.Second)
		_, err := set.Call(a.Context(), n, "a", 2)
		a.must(err)
		before := time.Now()
		a.pass(time.Second)
		deploy := func(part grains.Part[till]) {
			a.must(n.Close(a.Context()))
			a.kinds = []*grains.Kind{tills(part)}
			n = a.open("/data", continuously)
			a.ring(n, "a", 1)
		}
		deploy(grains.Upgrade(1, func(old *oldTill, s *till) error {
			s.Cents = 100 * old.Euros
			return nil
		}))
		if s := a.wantHistory(n.Node, tillHistory("a", before), `{"Euros":2 201`).GetStates(); s[0].GetVersion() != 1 || s[1].GetVersion() != 2 {
			a.Errorf("got %v", s)
		}
		in := tillsBack(before, "a")
		in.DryRun = true
		if d := a.wantPutBack(n.Node, in, "a: back").GetResults()[0].GetDifference(); d.GetPast() != `{"Cents":200}` {
			a.Errorf("the difference is %v", d)
		}
		a.wantPutBack(n.Node, tillsBack(before, "a"), "a: back")
		a.wantPutBack(n.Node, in, "a: same")
		a.wantTill(n, "a", "200")

		deploy(grains.Retire[till](1))
		a.wantPutBack(n.Node, in, "a: cannot decode the state")
	})
}

func TestPutBackUnderBlocksAndReadOnly(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		ctx := a.Context()
		before := a.ring(n, "a", 1)
		a.ring(n, "a", 2)
		_, err := n.Block(ctx, &quernv1.MaintenanceServiceBlockRequest{Kind: "Till", Key: "a"})
		a.must(err)
		a.must(n.SetReadOnly(ctx, true))
		in := tillsBack(before, "a")
		_, err = n.PutBack(ctx, in)
		a.wantFailure(err, failure.ReadOnly)
		in.DryRun = true
		a.wantPutBack(n.Node, in, "a: back")
		a.must(n.SetReadOnly(ctx, false))
		a.wantPutBack(n.Node, tillsBack(before, "a"), "a: back")
		a.wantHistory(n.Node, tillHistory("a", before), "1 3 1")
	})
}

func TestPutBackCountersAndMapEntries(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		ctx := a.Context()
		counter, brief, entry := handles.NewCounter(n, "k"), handles.NewCounter(n, "brief"), handles.NewMapEntry(n, "k")
		_, err := counter.Set(ctx, 7)
		a.must(err)
		_, err = brief.Set(ctx, 1)
		a.must(err)
		_, err = brief.Expire(ctx, time.Minute)
		a.must(err)
		_, err = entry.Put(ctx, []byte("good"), handles.PutOptions{})
		a.must(err)
		before := time.Now()
		a.pass(time.Second)
		_, err = counter.Set(ctx, 0)
		a.must(err)
		bad, err := entry.Put(ctx, []byte{0xff}, handles.PutOptions{})
		a.must(err)
		a.pass(2 * time.Minute)

		in := &quernv1.HistoryServicePutBackRequest{Kind: "counter", Changed: true, ToMs: before.UnixMilli(), Partial: true}
		a.wantPutBack(n.Node, in, "brief: its past value would have expired", "k: back")
		in.Kind = "map"
		a.wantPutBack(n.Node, in, "k: back")
		a.wantPutBack(n.Node, in, "k: same")
		if got, err := entry.Get(ctx); string(got.Value) != "good" || got.Version <= bad || err != nil {
			a.Errorf("the entry is %+v, %v; want a version above %d", got, err, bad)
		}
		a.wantHistory(n.Node, &quernv1.HistoryServiceListRequest{Kind: "counter", Key: "k"}, `- {"value":7 - {"value":7`)
		a.wantHistory(n.Node, &quernv1.HistoryServiceListRequest{Kind: "map", Key: "k"}, `- {"value":"good" {"value":{"base64":"/w=="} {"value":"good"`)
	})
}

// TestPutBackAPublisher checks that a subscriber gets no entry twice, and misses none of the later ones.
func TestPutBackAPublisher(t *testing.T) {
	inArchive(t, func(a *archive) {
		ctx := a.Context()
		subscribe := grains.Write[string, int]("Till", "Subscribe")
		note := grains.Write[grains.Entry[int], struct{}]("Auditor", "Note")
		noted := grains.Read[struct{}, []int]("Auditor", "Noted")
		a.kinds = []*grains.Kind{
			tills(grains.OnWrite(subscribe, func(_ *till, t *grains.Turn, key string) (int, error) {
				receipts.Subscribe(t, note, key)
				return 0, nil
			})),
			grains.New("Auditor",
				grains.OnWrite(note, func(all *[]int, _ *grains.Turn, e grains.Entry[int]) (struct{}, error) {
					*all = append(*all, e.Value)
					return struct{}{}, nil
				}),
				grains.OnRead(noted, func(all *[]int, _ *grains.View, _ struct{}) ([]int, error) { return *all, nil })),
		}
		n := a.open("/data", continuously)
		_, err := subscribe.Call(ctx, n, "a", "x")
		a.must(err)
		a.must(n.PauseGrains(ctx))
		a.pass(time.Second)
		waiting := a.ring(n, "a", 1)
		a.must(n.ResumeGrains(ctx))
		a.pass(time.Minute)
		sent := time.Now().Add(-time.Millisecond)
		a.ring(n, "a", 2)
		a.pass(time.Minute)

		a.wantPutBack(n.Node, tillsBack(waiting, "a"), `a: at that time, entries of the feed "receipts" were waiting`)
		a.wantPutBack(n.Node, tillsBack(sent, "a"), "a: back")
		a.ring(n, "a", 3)
		a.pass(time.Minute)
		if got, err := noted.Call(ctx, n, "x", struct{}{}); fmt.Sprint(got) != "[1 2 3]" || err != nil {
			a.Errorf("the subscriber has got %v, %v", got, err)
		}
	})
}

// TestPutBackInACluster asks each node, of which only one ships the log and none owns all grains.
func TestPutBackInACluster(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		a := newPayments(w.T, 0).archive
		for i := range w.disks {
			w.disks[i] = a.disk
		}
		w.kinds = []*grains.Kind{tills()}
		w.adjust = func(c *node.Config) {
			continuously(c)
			c.DataDir = "/" + c.Node
		}
		all := w.openAll("", "", "")
		w.pass(20 * time.Second)
		synctest.Wait()
		keys := []string{"a", "b", "c", "d", "e"}
		var before time.Time
		for _, key := range keys {
			before = a.ring(all[0], key, 1)
		}
		want := "1"
		for _, n := range all {
			for _, key := range keys {
				a.ring(n, key, 2)
			}
			a.wantPutBack(n.Node, tillsBack(before), "a: back", "b: back", "c: back", "d: back", "e: back")
			want += " 3 1"
			a.wantHistory(n.Node, tillHistory("e", before), want)
			a.wantTill(n, "a", "1 +1 1x1")
		}
	})
}
