package messaging

import (
	"maps"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// fake implements Shard.
type fake struct {
	*hosttest.Shard

	node   *Monitor
	table  FailedMessages
	timers map[kind.Address]int64
}

func newFake(t *testing.T) *fake {
	t.Helper()
	return startFake(hosttest.New(t))
}

func startFake(s *hosttest.Shard) *fake {
	f := &fake{Shard: s}
	f.node = NewMonitor(MonitorConfig{
		Shards: 1, HasInboxes: true, Paused: func() bool { return false }, Log: f.Log(),
	})
	f.table.Init(f, f.node)
	f.Go(f.node.Run)
	return f
}

func (f *fake) Seen() int64       { return f.Now() }
func (*fake) Unpark(kind.Address) {}

func (f *fake) RewriteTimers(due map[kind.Address]int64) { f.timers = due }

// store puts a message into the inbox of a grain.
func (f *fake) store(key string, msg *storev1.MessageRecord) {
	value, _ := proto.Marshal(msg)
	f.Commit(storage.Record{Key: record.AppendMailKey(nil, "K", key, f.Next()), Value: value})
}

func (f *fake) failing() *storev1.MessageRecord {
	return &storev1.MessageRecord{NextAtMs: f.Now(), Failure: "no", Failures: record.KeepsFailing}
}

// stuck returns the number of inboxes that the node names, or -1 if it does not know them.
func (f *fake) stuck() int {
	shards := f.node.StuckInboxes(func(uint32) bool { return true })
	if len(shards) == 0 {
		return -1
	}
	return len(shards[0].GetPrefixes())
}

func TestSurveyResumesAfterAFailedRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		for range pageRecords {
			f.store("a", &storev1.MessageRecord{NextAtMs: f.Now()})
		}
		f.store("b", f.failing())
		f.Store.OnScan(func(faultstore.Scan) error { return faultstore.ErrInjected })
		f.table.Start()
		f.Run()
		if n := f.stuck(); n != -1 {
			t.Errorf("the node names %d inboxes without a survey", n)
		}
		f.Store.OnScan(nil)
		f.Advance(surveyRetry)
		if n := f.stuck(); n != 1 {
			t.Errorf("the node names %d inboxes, want 1", n)
		}
	})
}

func TestCommitOverridesAnOlderSurvey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		f.store("repaired", f.failing())
		f.store("refused", f.failing())
		proceed := make(chan struct{})
		f.Store.OnScan(func(scan faultstore.Scan) error {
			err := scan.Do()
			if scan.From[0] == record.TableMail {
				<-proceed
			}
			return err
		})
		f.table.Start()
		f.Run()
		f.table.Note(kind.Address{Kind: "K", Key: "refused"}, FailureSummary{})
		f.table.Rollback()
		f.table.Note(kind.Address{Kind: "K", Key: "repaired"}, FailureSummary{})
		f.table.Committed()
		close(proceed)
		out := new(quernv1.NodeActivity)
		f.node.Report(t.Context(), out)
		if len(out.GetTroubles()) != 1 || out.GetTroubles()[0].GetKey() != "refused" || out.GetFailingGrains() != 1 {
			t.Errorf("got %v, want only the grain whose repair was not written", out)
		}
	})
}

func TestSurveyRewritesOnlyOverdueTimers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		long := f.Now() - 2*overdueAfter
		f.store("overdue", &storev1.MessageRecord{NextAtMs: long + 1})
		f.store("overdue", &storev1.MessageRecord{NextAtMs: long})
		f.store("recent", &storev1.MessageRecord{NextAtMs: f.Now() - 1})
		f.store("kept", &storev1.MessageRecord{Failure: "no"})
		f.table.Start()
		f.Run()
		if want := map[kind.Address]int64{{Kind: "K", Key: "overdue"}: long}; !maps.Equal(f.timers, want) {
			t.Errorf("got %v, want %v", f.timers, want)
		}
	})
}
