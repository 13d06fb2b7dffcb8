package node_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/text/moment"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/embedded/segments"
)

type till struct{ Cents int }

var (
	ringUp     = grains.Write[int, int]("Till", "RingUp") // also adds a receipt, and counts the amount
	ringUpSlow = grains.Write[int, int]("Till", "RingUpSlow")
	closeTill  = grains.Write[struct{}, struct{}]("Till", "Close")
	showTill   = grains.Read[struct{}, string]("Till", "Show")
	receipts   = grains.NewFeed[int]("Till", "receipts")
	amounts    = grains.NewTable[int, int]("Till", "amounts")
	byCents    = grains.NewIndex[till, int]("Till", "byCents")
)

// slowRing is the duration of ringUpSlow.
const slowRing = 10 * time.Second

func tills(more ...grains.Part[till]) *grains.Kind {
	return grains.New("Till", append(more,
		grains.OnWrite(ringUp, func(s *till, t *grains.Turn, cents int) (int, error) {
			s.Cents += cents
			receipts.Append(t, cents)
			n, _ := amounts.Get(t, cents)
			amounts.Put(t, cents, n+1)
			return s.Cents, nil
		}),
		grains.OnWrite(ringUpSlow, func(s *till, _ *grains.SlowTurn, cents int) (int, error) {
			time.Sleep(slowRing)
			s.Cents += cents
			return s.Cents, nil
		}),
		grains.OnWrite(closeTill, func(_ *till, t *grains.Turn, none struct{}) (struct{}, error) {
			t.Delete()
			return none, nil
		}),
		grains.OnRead(showTill, func(s *till, v *grains.View, _ struct{}) (string, error) {
			text := fmt.Sprint(s.Cents)
			for e := range receipts.After(v, 0) {
				text += fmt.Sprintf(" %+d", e.Value)
			}
			for cents, n := range amounts.All(v) {
				text += fmt.Sprintf(" %dx%d", n, cents)
			}
			return text, nil
		}),
		grains.OnIndex(byCents, func(s *till) []int { return []int{s.Cents} }))...).Keeps(receipts, amounts)
}

// inShop runs a test on a node that serves tills.
func inShop(t *testing.T, test func(a *archive, n *single)) {
	t.Helper()
	inArchive(t, func(a *archive) {
		a.kinds = []*grains.Kind{tills()}
		n := a.open("/data", continuously)
		a.pass(time.Second)
		test(a, n)
	})
}

// ring adds each amount in a commit of its own, and returns a time between the last one and the next write.
func (a *archive) ring(n handles.Invoker, key string, all ...int) time.Time {
	a.Helper()
	for _, cents := range all {
		_, err := ringUp.Call(a.Context(), n, key, cents)
		a.must(err)
		time.Sleep(100 * time.Millisecond)
	}
	return time.Now().Add(-2 * time.Millisecond) // the clock of a shard counts whole milliseconds, and may lag by one
}

func (a *archive) wantTill(n handles.Invoker, key, want string) {
	a.Helper()
	if got, err := showTill.Call(a.Context(), n, key, struct{}{}); got != want || err != nil {
		a.Errorf("the till %s has %q, %v; want %q", key, got, err, want)
	}
}

func (a *archive) backUp(n *single) node.Backup {
	a.Helper()
	b, err := n.Backup(a.Context(), "/backups")
	a.must(err)
	a.pass(time.Second)
	return b
}

func (a *archive) purgeTill(n *single, key string) {
	a.Helper()
	_, err := n.Purge(a.Context(), &quernv1.MaintenanceServicePurgeRequest{Kind: "Till", Key: key})
	a.must(err)
	a.pass(100 * time.Millisecond)
}

func tillHistory(key string, since time.Time) *quernv1.HistoryServiceListRequest {
	in := &quernv1.HistoryServiceListRequest{Kind: "Till", Key: key}
	if !since.IsZero() {
		in.SinceMs = since.UnixMilli()
	}
	return in
}

// wantHistory checks the states of a response, in which "-" stands for none.
func (a *archive) wantHistory(n *node.Node, in *quernv1.HistoryServiceListRequest, want string) *quernv1.HistoryServiceListResponse {
	a.Helper()
	out, err := n.ListHistory(a.Context(), in)
	a.must(err)
	var got []string
	for _, s := range out.GetStates() {
		state := strings.TrimSuffix(strings.TrimPrefix(s.GetState(), `{"Cents":`), "}")
		if state == "" {
			state = "-"
		}
		got = append(got, state)
	}
	if strings.Join(got, " ") != want {
		a.Errorf("%v: got the states %q, want %q", in, got, want)
	}
	return out
}

func (a *archive) wantFailure(err error, reason failure.Reason, texts ...string) {
	a.Helper()
	lacks := func(text string) bool { return !strings.Contains(err.Error(), text) }
	if !errors.Is(err, reason) || slices.ContainsFunc(texts, lacks) {
		a.Errorf("got %v, want %v with %q", err, reason, texts)
	}
}

func TestHistory(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		first := a.ring(n, "a", 1)
		a.ring(n, "ab", 100)
		a.ring(n, "a", 2)
		a.backUp(n)
		backedUp := time.Now()
		a.ring(n, "a", 3)
		_, err := closeTill.Call(a.Context(), n, "a", struct{}{})
		a.must(err)
		a.pass(time.Millisecond)
		_, err = ringUp.Call(a.Context(), n, "a", 4) // has not been shipped yet
		a.must(err)

		all := a.wantHistory(n.Node, tillHistory("a", time.Time{}), "- 1 3 6 - 4")
		if s := all.GetStates(); !s[0].GetInitial() || s[1].GetInitial() || s[2].GetCollections()[0].GetLen() != 2 || all.GetGap() != "" {
			a.Errorf("got %v", all)
		}
		a.wantHistory(n.Node, tillHistory("a", first), "1 3 6 - 4")
		a.wantHistory(n.Node, tillHistory("a", backedUp.Add(-time.Millisecond)), "3 6 - 4")
		a.wantHistory(n.Node, tillHistory("unknown", first), "-")
		in := tillHistory("a", time.Time{})
		in.UntilMs, in.Limit = all.GetStates()[3].GetAtMs(), 2
		if out := a.wantHistory(n.Node, in, "3 6"); out.GetOmitted() != 2 {
			a.Errorf("%d states are omitted, want 2", out.GetOmitted())
		}
	})
}

func TestHistoryHidesWhatPrecedesAPurge(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		before := a.ring(n, "a", 1, 2)
		a.ring(n, "b", 5)
		a.pass(3 * time.Second) // the purge is in a segment after the period
		a.purgeTill(n, "a")
		a.ring(n, "a", 7)
		a.wantHistory(n.Node, tillHistory("b", time.Time{}), "- 5")
		if out := a.wantHistory(n.Node, tillHistory("a", time.Time{}), "- 7"); out.GetPurgedAtMs() != out.GetStates()[0].GetAtMs() {
			a.Errorf("got %v", out)
		}
		in := tillHistory("a", time.Time{})
		in.UntilMs = before.UnixMilli()
		a.wantHistory(n.Node, in, "")

		for _, dryRun := range []bool{true, false} {
			back := tillsBack(before, "a")
			back.DryRun = dryRun
			if out := a.wantPutBack(n.Node, back, "a: the grain was purged at"); out.GetResults()[0].GetDifference() != nil {
				a.Errorf("got %v", out)
			}
		}
		a.wantTill(n, "a", "7 +7 1x7")
	})
}

// TestHistoryEndsAtGapsAndRestores purges a grain where the log cannot know it.
func TestHistoryEndsAtGapsAndRestores(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		before := a.ring(n, "a", 1)
		a.must(n.Close(a.Context()))
		n = a.open("/data")
		a.purgeTill(n, "a")
		_, err := n.ListHistory(a.Context(), tillHistory("a", before))
		a.wantFailure(err, failure.ConditionFailed, "--backup-continuous")
		a.must(n.Close(a.Context()))

		a.pass(time.Second)
		began := moment.Format(time.Now())
		n = a.open("/data", continuously)
		a.pass(time.Second)
		after := a.ring(n, "a", 2)
		if out := a.wantHistory(n.Node, tillHistory("a", before), "- 2"); !strings.Contains(out.GetGap(), "has a gap") {
			a.Errorf("got %v", out)
		}
		_, err = n.PutBack(a.Context(), tillsBack(before, "a"))
		a.wantFailure(err, failure.ConditionFailed, "has a gap", "begins at "+began)
		a.ring(n, "a", 3)
		a.must(n.Close(a.Context()))

		data, _ := a.restore("/backups", after)
		n = a.open(data, continuously)
		_, err = n.ListHistory(a.Context(), tillHistory("a", before))
		a.wantFailure(err, failure.StoreUnavailable, "run quern backup once")
		a.backUp(n)
		a.pass(10 * time.Second)
		a.ring(n, "a", 4)
		if out := a.wantHistory(n.Node, tillHistory("a", before), "2 6"); !strings.Contains(out.GetGap(), "was restored") {
			a.Errorf("got %v", out)
		}
		_, err = n.PutBack(a.Context(), tillsBack(after, "a"))
		a.wantFailure(err, failure.ConditionFailed, "was restored")
	})
}

// replaceFile gives a file other content, without changing its hard links.
func (a *archive) replaceFile(path string, content []byte) {
	a.Helper()
	a.must(a.disk.Remove(path))
	f, err := a.disk.Create(path, vfs.WriteCategoryUnspecified)
	a.must(err)
	_, err = f.Write(content)
	a.must(errors.Join(err, f.Close()))
}

func TestHistoryNamesDamage(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		before := a.ring(n, "a", 1)
		a.pass(time.Second)
		a.ring(n, "a", 2)
		a.pass(time.Second)
		var last string
		a.must(segments.Dir{FS: a.disk, Path: "/backups"}.Walk(a.Context(), "log/", "", func(key string) bool {
			last = "/backups/" + key
			return true
		}))
		a.ring(n, "a", 3)
		a.replaceFile(last, []byte("damage"))
		_, err := n.ListHistory(a.Context(), tillHistory("a", before))
		a.wantFailure(err, failure.ConditionFailed, last, `from the next "quern backup" on`)

		whole := time.Now()
		b := a.backUp(n)
		a.must(a.disk.Remove(last))
		_, err = n.PutBack(a.Context(), tillsBack(before, "a"))
		a.wantFailure(err, failure.ConditionFailed, "a segment is missing", "from "+moment.Format(whole)+" on")
		a.wantHistory(n.Node, tillHistory("a", whole), "6")

		names, err := a.disk.List(b.Path + "/states")
		a.must(err)
		for _, name := range names {
			if path := b.Path + "/states/" + name; strings.HasSuffix(name, ".sst") {
				info, err := a.disk.Stat(path)
				a.must(err)
				a.replaceFile(path, make([]byte, info.Size()))
			}
		}
		_, err = n.ListHistory(a.Context(), tillHistory("a", whole))
		a.wantFailure(err, failure.ConditionFailed, b.Path+" is damaged")
	})
}

func TestHistoryNeedsTheLatestCommits(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		a.ring(n, "a", 1)
		a.pass(time.Second)
		n.down.Store(true)
		a.purgeTill(n, "a")
		_, err := n.ListHistory(a.Context(), tillHistory("a", time.Time{}))
		a.wantFailure(err, failure.StoreUnavailable, "lacks the latest commits", errTarget.Error())
	})
}

func TestHistoryRefusesBadRequests(t *testing.T) {
	inShop(t, func(a *archive, n *single) {
		now := time.Now().UnixMilli()
		for want, in := range map[string]*quernv1.HistoryServiceListRequest{
			"does not serve kind Nope": {Kind: "Nope", Key: "k"},
			"lock has no history":      {Kind: "lock", Key: "k"},
			"INVALID_KEY":              {Kind: "Till"},
			"too many states":          {Kind: "Till", Key: "k", Limit: 10_001},
			"ends before it begins":    {Kind: "Till", Key: "k", SinceMs: now, UntilMs: now - 1},
			"in the future":            {Kind: "Till", Key: "k", SinceMs: now + 3_600_000},
			"with the oldest backup":   {Kind: "Till", Key: "k", UntilMs: now - 3_600_000},
			"a time is before 1970":    {Kind: "Till", Key: "k", SinceMs: -1},
		} {
			if _, err := n.ListHistory(a.Context(), in); err == nil || !strings.Contains(err.Error(), want) {
				a.Errorf("%v: got %v, want %q", in, err, want)
			}
		}
		for want, in := range map[string]*quernv1.HistoryServicePutBackRequest{
			"the time is missing":    {Kind: "Till", Keys: []string{"k"}},
			"either name keys":       {Kind: "Till", ToMs: now},
			"but not both":           {Kind: "Till", ToMs: now, Keys: []string{"k"}, Changed: true},
			"a prefix applies only":  {Kind: "Till", ToMs: now, Keys: []string{"k"}, Prefix: "k"},
			"INVALID_KEY":            {Kind: "Till", ToMs: now, Keys: []string{""}},
			"with the oldest backup": {Kind: "Till", ToMs: 1, Changed: true},
		} {
			if _, err := n.PutBack(a.Context(), in); err == nil || !strings.Contains(err.Error(), want) {
				a.Errorf("%v: got %v, want %q", in, err, want)
			}
		}
		other, err := node.OpenIn(a.Context(), node.Config{Store: node.StoreMemory}, node.Environment{Store: faultstore.Durable(1)})
		a.must(err)
		_, err = other.ListHistory(a.Context(), &quernv1.HistoryServiceListRequest{Kind: "counter", Key: "k"})
		a.wantFailure(err, failure.ConditionFailed, "keeps no history")
		a.must(other.Close(context.WithoutCancel(a.Context())))
	})
}
