package data_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

func (d *depot) block(key, method string) {
	d.t.Helper()
	if _, err := d.Block(d.t.Context(), &quernv1.MaintenanceServiceBlockRequest{Kind: "Parcel", Key: key, Method: method}); err != nil {
		d.t.Fatal(err)
	}
}

func (d *depot) unblock(key, method string) {
	d.t.Helper()
	if _, err := d.Unblock(d.t.Context(), &quernv1.MaintenanceServiceUnblockRequest{Kind: "Parcel", Key: key, Method: method}); err != nil {
		d.t.Fatal(err)
	}
}

func (d *depot) wantBlocks(want string) {
	d.t.Helper()
	listed, err := d.ListBlocks(d.t.Context(), nil)
	var got []string
	for _, b := range listed.GetBlocks() {
		got = append(got, fmt.Sprint(b.GetKind(), "/", b.GetMethod(), "/", b.GetKey(), "/", b.GetMissingShards()))
	}
	if strings.Join(got, " ") != want || err != nil {
		d.t.Errorf("the blocks are %q, %v; want %q", got, err, want)
	}
}

// TestBlockStopsEveryWayToAHandler blocks a method that would hang, and restarts the node.
func TestBlockStopsEveryWayToAHandler(t *testing.T) {
	t.Parallel()
	for name, reach := range ways {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inDepot(t, 2, func(t *testing.T, d *depot) {
				d.block("", "Stamp")
				d.block("", "Shipping")
				d.Deploy(d.kind)
				err := reach(t.Context(), d, "bad")
				waits := name == "message" || name == "reminder" || name == "result of a task"
				if !waits {
					wantError(t, err, failure.Denied, "blocked by an operator: Parcel/Stamp")
				} else if err != nil {
					t.Fatal(err)
				}
				bubble.Pass(20 * time.Second)
				d.Deploy(d.kind)
				bubble.Pass(20 * time.Second)
				waiting := d.messages("bad")
				if d.hung.Load() > 0 || d.shipped.Load() > 0 || (waits && (len(waiting) != 1 || !strings.Contains(waiting[0].Why, "blocked"))) {
					t.Errorf("%d handlers and %d attempts have run, and the messages are %v", d.hung.Load(), d.shipped.Load(), waiting)
				}
				d.release()
				d.unblock("", "Stamp")
				d.unblock("", "Shipping")
				if !waits {
					if err := reach(t.Context(), d, "bad"); err != nil { // an idempotency key has not kept the refusal
						t.Error(err)
					}
				}
				bubble.Pass(31 * time.Second)
				d.wantStamps("bad", 1)
			})
		})
	}
}

// TestBlockedGrainKeepsItsMessagesInOrder lets more messages wait than a grain whose handler fails accepts, and
// for longer than a failing message keeps its place.
func TestBlockedGrainKeepsItsMessagesInOrder(t *testing.T) {
	t.Parallel()
	inDepot(t, 1, func(t *testing.T, d *depot) {
		d.block("k", "")
		d.block("other", "Weigh")
		d.wantBlocks("Parcel//k/0 Parcel/Weigh/other/0")
		var want []int
		for i := range 1100 {
			d.must(send.Call(t.Context(), d, "sender", post{To: "k", Stamp: i}))
			want = append(want, i)
		}
		_, err := weigh.Call(t.Context(), d, "k", 0)
		wantError(t, err, failure.Denied, "Parcel/Weigh may not run on k")
		_, err = weigh.Call(t.Context(), d, "other", 0)
		wantError(t, err, failure.Denied, "Parcel/Weigh may not run on other")
		d.must(stamp.Call(t.Context(), d, "other", 0))
		d.must(weigh.Call(t.Context(), d, "third", 0))
		if got := d.finding("QuernGrainsBlocked"); !strings.Contains(got, "Parcel/* on k, Parcel/Weigh on other") {
			t.Errorf("the finding is %q", got)
		}
		bubble.Pass(5 * time.Minute)
		d.unblock("k", "")
		d.wantBlocks("Parcel/Weigh/other/0")
		bubble.Pass(31 * time.Second)
		d.wantStamps("k", want...)
	})
}

func TestRefusedCommitUndoesABlock(t *testing.T) {
	t.Parallel()
	inDepot(t, 1, func(t *testing.T, d *depot) {
		d.block("k", "")
		d.Store.OnBatch(func(storage.Batch) (storage.Status, bool) { return storage.Refused, false })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := d.Unblock(ctx, &quernv1.MaintenanceServiceUnblockRequest{Kind: "Parcel", Key: "k"}); err == nil {
			t.Error("the block was removed without a commit")
		}
		bubble.Pass(time.Second) // the last try may have begun at the deadline
		d.Store.OnBatch(func(storage.Batch) (storage.Status, bool) { return storage.Done, true })
		bubble.Pass(time.Second)
		_, err := weigh.Call(t.Context(), d, "k", 0)
		wantError(t, err, failure.Denied, "blocked")
		d.wantBlocks("Parcel//k/0")
	})
}

func TestDamagedBlocksRefuseUntilTheRemedy(t *testing.T) {
	t.Parallel()
	inDepot(t, 1, func(t *testing.T, d *depot) {
		d.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			for _, b := range c.Batches {
				for i, r := range b.Records {
					if string(r.Key) == "b" {
						b.Records[i].Value = r.Value[:len(r.Value)-1]
					}
				}
			}
			return c.Do()
		})
		d.block("bad", "")
		d.Store.OnCommit(nil)
		d.Deploy(d.kind)
		_, err := weigh.Call(t.Context(), d, "bad", 0)
		wantError(t, err, failure.Denied, "blocks is damaged")
		_, err = handles.NewCounter(d, "c").Add(t.Context(), 1)
		wantError(t, err, failure.ReadOnly, "blocks is damaged")
		if got := d.finding("QuernBlocksDamaged"); !strings.Contains(got, "is damaged: 0 Repeat") {
			t.Errorf("the finding is %q", got)
		}
		d.block("bad", "")
		if err := d.SetReadOnly(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		d.must(stamp.Call(t.Context(), d, "good", 1))
		d.wantBlocks("Parcel//bad/0")
		if got := d.finding("QuernBlocksDamaged"); got != "" {
			t.Errorf("after the remedy, the finding is %q", got)
		}
	})
}
