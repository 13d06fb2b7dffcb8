package txn_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

var (
	hoard    = grains.Write[none, none]("Account", "Hoard")
	unbook   = grains.Write[string, none]("Account", "Unbook")
	wipe     = grains.Write[none, none]("Account", "Wipe")
	closeOut = grains.Write[none, none]("Account", "CloseOut")
)

func hoarders() *grains.Kind {
	return accounts(
		grains.OnWrite(hoard, func(a *account, t *grains.Turn, _ none) (none, error) {
			a.Balance = 100
			for _, name := range []string{"a", "b", "c"} {
				lines.Put(t, strings.Repeat(name, 100), 1)
			}
			note.Send(t, t.Key(), none{}, grains.After(time.Hour))
			return none{}, nil
		}),
		grains.OnWrite(unbook, func(_ *account, t *grains.Turn, name string) (none, error) {
			lines.Delete(t, name)
			return none{}, nil
		}),
		grains.OnWrite(wipe, func(_ *account, t *grains.Turn, _ none) (none, error) {
			lines.Clear(t)
			return none{}, nil
		}),
		grains.OnWrite(closeOut, func(_ *account, t *grains.Turn, _ none) (none, error) {
			t.Delete()
			return none{}, nil
		}),
		grains.OnIndex(byBalance, func(a *account) []int { return []int{a.Balance} }),
	).Keeps(lines).TrackChanges()
}

// fillDisk makes the store behave like one that has only its reserve of space left.
func (r *rig) fillDisk() {
	r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		time.Sleep(time.Millisecond)
		if storage.IsShrinking(c.Context) {
			return c.Do()
		}
		return slices.Repeat([]storage.Verdict{{Status: storage.Refused, Err: storage.ErrFull}}, len(c.Batches))
	})
}

// storedBytes returns the size of the records of ann's shard.
func (r *rig) storedBytes() (n int) {
	err := r.Store.Inner().Scan(r.t.Context(), 0, nil, nil, func(key, value []byte) bool {
		n += len(key) + len(value)
		return true
	})
	if err != nil {
		r.t.Fatal(err)
	}
	return n
}

func TestFullDiskTakesOnlyWhatFreesIt(t *testing.T) {
	t.Parallel()
	calls := func(m grains.WriteMethod[none, none], key string) func(context.Context, *rig) error {
		return func(ctx context.Context, r *rig) error {
			_, err := m.Call(ctx, r, key, none{})
			return err
		}
	}
	for name, row := range map[string]struct {
		frees bool
		do    func(context.Context, *rig) error
	}{
		"a new grain":    {false, calls(hoard, amy)},
		"a larger state": {false, calls(note, ann)},
		"a state of the same size": {false, func(ctx context.Context, r *rig) error {
			_, err := add.Call(ctx, r, ann, 1)
			return err
		}},
		"a deleted grain": {true, calls(closeOut, ann)},
		"a cleared table": {true, calls(wipe, ann)},
		"a deleted entry": {true, func(ctx context.Context, r *rig) error {
			_, err := unbook.Call(ctx, r, ann, strings.Repeat("a", 100))
			return err
		}},
		"a reset counter": {true, func(ctx context.Context, r *rig) error {
			in, out := &quernv1.CounterServiceResetRequest{Key: ann}, new(quernv1.CounterServiceResetResponse)
			return r.Invoke(ctx, &handles.Operation{Method: invoke.CounterReset, Key: ann, Request: in, Reply: out})
		}},
		"a purge": {true, func(ctx context.Context, r *rig) error {
			if _, err := r.Purge(ctx, &quernv1.MaintenanceServicePurgeRequest{Kind: "Account", Key: ann}); err != nil {
				return err
			}
			_, err := r.CompactStore(ctx, new(quernv1.MaintenanceServiceCompactRequest)) // waits for the purge and the sweep
			return err
		}},
		"a dropped message": {true, dropReminder},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withHolds(t, func(t *testing.T, r *rig) {
				_, err := hoard.IdempotencyKey("first").Call(t.Context(), r, ann, none{})
				_, other := handles.NewCounter(r, ann).Add(t.Context(), 1)
				if err := errors.Join(err, other); err != nil {
					t.Fatal(err)
				}
				bubble.Pass(time.Second)
				r.fillDisk()
				before := r.storedBytes()
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				err = row.do(ctx, r)
				bubble.Pass(5 * time.Second)
				after := r.storedBytes()
				if row.frees && (err != nil || after >= before) {
					t.Errorf("got %v, and %d of %d bytes are left", err, after, before)
				}
				if !row.frees && (!errors.Is(err, failure.Overloaded) || after != before) {
					t.Errorf("got %v, and the store has gone from %d to %d bytes", err, before, after)
				}
			}, hoarders())
		})
	}
}

// TestSwitchesWorkOnAFullDisk has callers who keep the store busy with commits that it refuses.
func TestSwitchesWorkOnAFullDisk(t *testing.T) {
	t.Parallel()
	inEachWay(t, func(t *testing.T, r *rig) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		var callers sync.WaitGroup
		defer callers.Wait()
		defer cancel()
		r.fillDisk()
		for i := range 8 * shards {
			callers.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(time.Duration(100+i) * time.Microsecond) {
					if _, err := add.Call(ctx, r, fmt.Sprint("caller", i), 1); err == nil {
						t.Error("a write has used the reserve")
					}
				}
			})
		}
		block := func(key, method string) error {
			_, err := r.Block(ctx, &quernv1.MaintenanceServiceBlockRequest{Kind: "Account", Key: key, Method: method})
			return err
		}
		for i, change := range []func() error{
			func() error { return r.PauseGrains(ctx) },
			func() error { return r.ResumeGrains(ctx) },
			func() error { return block(ann, "") },
			func() error { return block("", "Wipe") },
			func() error {
				_, err := r.Unblock(ctx, &quernv1.MaintenanceServiceUnblockRequest{Kind: "Account", Key: ann})
				return err
			},
			func() error { return r.SetReadOnly(ctx, true) },
			func() error { return r.SetReadOnly(ctx, false) },
			func() error { return r.SetReadOnly(ctx, true) },
		} {
			bubble.Pass(5 * time.Millisecond)
			if err := change(); err != nil {
				t.Fatalf("switch %d: %v", i, err)
			}
		}
		cancel()
		callers.Wait()
		r.deploy(hoarders())
		if _, err := add.Call(t.Context(), r, amy, 1); !errors.Is(err, failure.ReadOnly) {
			t.Errorf("after a restart, a write got %v", err)
		}
	}, hoarders())
}

func dropReminder(ctx context.Context, r *rig) error {
	in := &quernv1.GrainCommand{Kind: "Account", Key: ann, Method: invoke.GrainMessages, Encoding: quernv1.Encoding_ENCODING_JSON}
	var out quernv1.GrainReply
	err := r.Invoke(ctx, &handles.Operation{Method: invoke.GrainRead, Key: ann, Request: in, Reply: &out})
	var waiting []struct{ ID string }
	if err := errors.Join(err, json.Unmarshal(out.GetReply(), &waiting)); err != nil {
		return err
	}
	ref := &quernv1.MessageRef{Kind: "Account", Key: ann, Id: waiting[0].ID}
	_, err = r.DropMessages(ctx, &quernv1.MessageServiceDropRequest{Messages: []*quernv1.MessageRef{ref}})
	return err
}
