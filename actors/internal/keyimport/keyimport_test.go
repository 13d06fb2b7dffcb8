package keyimport_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/collection"
	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/actors/internal/keyimport"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func want(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestChunksAreJoined(t *testing.T) {
	t.Parallel()
	var chunks keyimport.Chunks
	a, b := kind.Address{Key: "a"}, kind.Address{Key: "b"}
	chunk := func(state string, more bool) *kind.Import {
		return &kind.Import{KeyRecord: &quernv1.KeyRecord{State: []byte(state), StateSize: 4, More: more}}
	}
	want(t, chunks.Join(a, nil, chunk("12", true)), nil)
	want(t, chunks.Join(b, nil, chunk("34", false)), failure.Moving)
	last := chunk("34", false)
	want(t, chunks.Join(a, nil, last), nil)
	if string(last.GetState()) != "1234" {
		t.Errorf("the state is %q", last.GetState())
	}
	want(t, chunks.Join(a, nil, chunk("34", false)), failure.Moving)
}

// Two imports send different states of the same size to one grain.
func TestChunksOfTwoImportsStayApart(t *testing.T) {
	t.Parallel()
	var chunks keyimport.Chunks
	join := func(id, state string, more bool) string {
		in := &kind.Import{KeyRecord: &quernv1.KeyRecord{UploadId: id, State: []byte(state), StateSize: 4, More: more}}
		want(t, chunks.Join(kind.Address{Key: "k"}, nil, in), nil)
		return string(in.GetState())
	}
	join("a", "aa", true)
	join("b", "bb", true)
	for _, id := range []string{"a", "b"} {
		if got := join(id, id+id, false); got != strings.Repeat(id, 4) {
			t.Errorf("import %s has the state %q", id, got)
		}
	}
}

func TestATaskMustBelongToItsGrain(t *testing.T) {
	t.Parallel()
	kinds, err := catalog.New("", []kind.Kind{keyimport.Kind{}})
	want(t, err, nil)
	name := keyimport.Kind{}.Name()
	task := []*storev1.MessageRecord{{
		Kind: name, Key: "a", FromKind: name, FromKey: "a", Method: kind.TaskPrefix + "Run", DueAtMs: 1, NextAtMs: 1,
		Task: &storev1.TaskRecord{TimeoutMs: 1, StoreId: make([]byte, 16)},
	}}
	want(t, keyimport.CheckMessages(&kinds, kind.Address{Kind: name, Key: "a"}, task), nil)
	want(t, keyimport.CheckMessages(&kinds, kind.Address{Kind: name, Key: "b"}, task), failure.InvalidField)
}

// uploader sends the chunks of uploads, each of which has one entry of a table.
type uploader struct {
	*hosttest.Shard

	uploads keyimport.Uploads
	entries *collection.Shard
}

func (*uploader) Charge(int) {}

func newUploader(t *testing.T) *uploader {
	t.Helper()
	u := &uploader{Shard: hosttest.New(t)}
	u.entries = collection.NewShard(collection.Config{Cache: new(collection.Cache), Next: u.Next})
	u.uploads.Init(u, u.entries)
	t.Cleanup(u.uploads.Reset)
	return u
}

func (u *uploader) stage(key string, part uint32) error {
	table := &quernv1.KeyCollection{Name: "table", KeyType: "string"}
	r := &quernv1.KeyRecord{UploadId: "id", Part: part, More: true, Collections: []*quernv1.KeyCollection{table}}
	in := &kind.Import{KeyRecord: r, Entries: [][]kind.ImportedEntry{{{Key: []byte{byte(part)}}}}}
	return u.uploads.Stage(kind.Address{Key: key}, r, in)
}

func (u *uploader) finish(key string, part uint32) error {
	to, r := kind.Address{Key: key}, &quernv1.KeyRecord{UploadId: "id", Part: part}
	if err := u.uploads.Admit(to, r); err != nil {
		return err
	}
	return u.uploads.Finish(to, r, func(*collection.Import) error { return nil })
}

func TestAnUploadNeedsAllChunksInTheStore(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newUploader, func(t *testing.T, u *uploader) {
		want(t, u.stage("a", 0), nil)
		want(t, u.stage("a", 2), failure.Moving)
		want(t, u.stage("a", 1), nil)
		want(t, u.stage("a", 1), nil)
		want(t, u.finish("a", 2), failure.Overloaded)
		u.entries.Encode(nil)
		u.entries.Committed()
		want(t, u.finish("a", 2), nil)
		want(t, u.finish("a", 2), failure.Moving)
	})
}

func TestIdleUploadsMakeRoom(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newUploader, func(t *testing.T, u *uploader) {
		for i := range 64 {
			want(t, u.stage(fmt.Sprint(i), 0), nil)
		}
		want(t, u.stage("late", 0), failure.Limit)
		u.Advance(5 * time.Minute)
		want(t, u.stage("0", 1), nil)
		u.Advance(5 * time.Minute)
		want(t, u.stage("0", 2), nil)
		want(t, u.stage("1", 1), failure.Moving)
		want(t, u.stage("late", 0), nil)
	})
}
