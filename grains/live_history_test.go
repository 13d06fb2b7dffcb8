package grains_test

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// A cable connects followers to a rig, and can be unplugged.
type cable struct {
	mu     sync.Mutex
	to     *rig // nil while the cable is unplugged
	breaks []context.CancelFunc
}

func (c *cable) plug(to *rig) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, cancel := range c.breaks {
		cancel()
	}
	c.to, c.breaks = to, nil
}

// Invoke implements handles.Invoker.
func (c *cable) Invoke(ctx context.Context, op *handles.Operation) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c.mu.Lock()
	to := c.to
	c.breaks = append(c.breaks, cancel)
	c.mu.Unlock()
	if to != nil {
		if err := to.Invoke(ctx, op); ctx.Err() == nil {
			return err
		}
	}
	return failure.New(failure.Unreachable, "the cable is unplugged")
}

// backUp copies the store, and returns a function that restores the copy.
func (k *keeper) backUp() (restore func()) {
	ctx, all := k.t.Context(), storage.Batch{Epoch: 1, Time: time.Now().UnixMilli()}
	err := k.store.Scan(ctx, 0, []byte{0}, []byte{0xff}, func(key, value []byte) bool {
		all.Records = append(all.Records, storage.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		return true
	})
	if err != nil {
		k.t.Fatal(err)
	}
	return func() {
		k.stop()
		k.useEmptyStore()
		if _, err := k.store.Raise(ctx, []storage.Raise{{Epoch: 1}}); err != nil {
			k.t.Fatal(err)
		}
		k.store.Commit(ctx, []storage.Batch{all})
		if err := actors.Revive(ctx, k.store, time.Now()); err != nil {
			k.t.Fatal(err)
		}
		k.restart()
	}
}

// export exports the grain "main", and returns a function that overwrites the grain with the export.
func (k *keeper) export() (overwrite func()) {
	page, err := k.rt.ExportKeys(k.t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Library", Limit: 10, Parts: true})
	if err != nil {
		k.t.Fatal(err)
	}
	request := &quernv1.TransferServiceImportRequest{Key: "main", Kind: "Library", Keys: page.GetKeys(), Overwrite: true, AtMs: time.Now().UnixMilli()}
	return func() {
		k.pause()
		var reply quernv1.TransferServiceImportResponse
		err := k.Invoke(k.t.Context(), &handles.Operation{Method: invoke.ImportKeys, Key: "main", Request: request, Reply: &reply})
		if err != nil || len(reply.GetFailures()) > 0 {
			k.t.Fatal(err, reply.GetFailures())
		}
	}
}

// TestFollowersNoticeLostEntries takes a feed back from entry 4 to entry 2, and lets it grow again
// before its followers return. The entry at a follower's cursor may be trimmed by then.
func TestFollowersNoticeLostEntries(t *testing.T) {
	t.Parallel()
	for name, save := range map[string]func(*keeper) func(){"restore": (*keeper).backUp, "import": (*keeper).export} {
		for _, trims := range []bool{false, true} {
			bubble.Subtest(t, fmt.Sprint(name, " trims=", trims), func(t *testing.T) {
				k, ctx := newNoticeBoard(t, actors.Config{}), t.Context()
				trim := func(keep int) {
					if trims {
						k.change(func(t grains.AnyTurn) { notices.Trim(t, keep) })
					}
				}
				early, late := &cable{to: k.rig}, &cable{to: k.rig}
				k.post("a", "b")
				unharmed := listen(notices.Follow(ctx, early, "main", 0), showNotice)
				unharmed.want(t, "1:a 2:b")
				early.plug(nil)
				rewind := save(k)
				bubble.Pass(time.Second)

				lost := grains.Entry[string]{Seq: 4, Time: time.Now()}
				k.post("lost1", "lost2")
				all := listen(notices.Follow(ctx, late, "main", 0), showNotice)
				all.want(t, "1:a 2:b 3:lost1 4:lost2")
				trim(0)
				byNumber := listen(notices.Follow(ctx, late, "main", 4), showNotice)
				fresh := listen(notices.FollowNew(ctx, late, "main"), showNotice)
				fresh.want(t, "")
				late.plug(nil)
				bubble.Pass(0)

				rewind()
				valid := grains.Entry[string]{Seq: 4, Time: time.Now()}
				k.post("new1", "new2", "new3")
				trim(3)
				early.plug(k.rig)
				unharmed.want(t, "3:new1 4:new2 5:new3")
				trim(1)
				late.plug(k.rig)
				resumed := listen(notices.Resume(ctx, k, "main", lost), showNotice)
				for _, l := range []*listener{all, resumed, byNumber, fresh} {
					l.wantEnd(t, failure.CursorAhead, "a restore or an import")
				}
				listen(notices.Resume(ctx, k, "main", valid), showNotice).want(t, "5:new3")
				k.change(grains.AnyTurn.Delete)
				k.post("new4")
				unharmed.want(t, "6:new4")
			})
		}
	}
}
