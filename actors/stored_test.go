package actors_test

import (
	"context"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/stored"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// TestPastAwaitsHeldMessages checks that a put-back does not overlook a message in the hold of another grain.
func TestPastAwaitsHeldMessages(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name, to           string
		decided            uint64
		ends, waits, fails bool
	}{
		{name: "ends", to: "lord", decided: 1, ends: true, waits: true},
		{name: "remains", to: "lord", decided: 1, waits: true, fails: true},
		{name: "undecided", to: "lord", decided: 2},
		{name: "unrelated", to: "other", decided: 1},
	} {
		ctx, store := t.Context(), memory.New(1)
		if _, err := store.Raise(ctx, []storage.Raise{{Epoch: 1}}); err != nil {
			t.Fatal(err)
		}
		put := func(r storage.Record) { store.Commit(ctx, []storage.Batch{{Epoch: 1, Records: []storage.Record{r}}}) }
		effects := &storev1.Effects{Messages: []*storev1.SentMessage{{Kind: handles.KindCounter, Key: row.to}}}
		hold := &storev1.Hold{Number: 7, Attempt: &storev1.Attempt{Number: 1}, Effects: effects}
		var header record.StateHeader
		header.Hold, _ = proto.Marshal(hold)
		put(storage.Record{Key: record.AppendStateKey(nil, "Till", "tenant"), Value: header.Append(nil)})
		decision := &storev1.Decision{Attempt: row.decided, Holds: []*storev1.DecidedHold{record.HoldName("Till", "tenant", hold)}}
		decisions, _ := proto.Marshal(&storev1.Decisions{Decisions: []*storev1.Decision{decision}})
		put(storage.Record{Key: []byte{record.TableDecisions}, Value: decisions})

		k, err := stored.Kinds{All: []kind.Kind{counter.Kind{}}, Shards: 1}.Find(handles.KindCounter)
		if err != nil {
			t.Fatal(err)
		}
		past := k.NewPast(memory.New(1), nil)
		if err := past.Copy(ctx, "lord"); err != nil {
			t.Fatal(err)
		}
		waited := false
		err = past.AwaitHeldMessages(ctx, store, func(kindName, key string) (context.Context, error) {
			waited = true
			if row.ends {
				put(storage.Record{Key: record.AppendStateKey(nil, kindName, key), Delete: true})
			}
			return ctx, nil
		})
		if waited != row.waits || (err != nil) != row.fails {
			t.Errorf("%s: waited %t, error %v", row.name, waited, err)
		}
	}
}
