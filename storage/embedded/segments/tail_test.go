package segments

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/storage/internal/files"
)

func TestTail(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWorld, func(t *testing.T, w *world) {
		w.start(true)
		tail := w.list().Tail(w.backup(0))
		var got []string
		read := func(wantEnd bool, want error) {
			t.Helper()
			atEnd, err := tail.Read(t.Context(), func(c Commit) error {
				for b := range c.Batches {
					got = append(got, string(b.Records[0].Key))
				}
				return nil
			})
			if atEnd != wantEnd || !errors.Is(err, want) {
				t.Fatalf("got %t, %v; want %t, %v", atEnd, err, wantEnd, want)
			}
		}
		read(true, nil)
		keys := w.work(3 * time.Second)
		late := w.segments()[2]
		content := w.content(late)
		w.remove(late)
		read(false, nil)
		if err := files.WriteSynced(w.dir.FS, w.dir.at(late.key()), content); err != nil {
			t.Fatal(err)
		}
		read(true, nil)
		read(true, nil)

		link := &node{Dir: w.dir, w: w}
		tail.place = link
		link.down.Store(true)
		keys = append(keys, w.work(time.Second)...)
		read(false, nil)
		w.rest(placePatience)
		read(false, errDown)
		link.down.Store(false)
		if _, err := tail.Read(t.Context(), func(Commit) error { return errors.ErrUnsupported }); !errors.Is(err, errors.ErrUnsupported) {
			t.Fatalf("got %v, want the error of yield", err)
		}
		read(true, nil)

		next := len(w.segments())
		w.work(2 * gapPatience)
		w.remove(w.segments()[next])
		read(false, nil)
		w.rest(gapPatience)
		read(false, ErrUnreachable)
		if !slices.Equal(got, keys) {
			t.Errorf("got %v, want %v", got, keys)
		}
	})
}
