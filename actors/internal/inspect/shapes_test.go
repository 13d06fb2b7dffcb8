package inspect_test

import (
	"testing"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/inspect"
	"github.com/quern-io/quern/storage"
)

func TestOneShardStoresTheShapes(t *testing.T) {
	t.Parallel()
	var (
		node          inspect.Unrecorded
		first, second inspect.ShapeWriter
	)
	node.Put(&[]storage.Record{{Key: []byte("shapes")}})
	first.Init(&node)
	second.Init(&node)
	encode := func(w *inspect.ShapeWriter, want string) {
		t.Helper()
		var f commit.Buffer
		w.Encode(&f)
		var got []byte
		for _, r := range f.Records {
			got = append(got, r.Key...)
		}
		if string(got) != want {
			t.Errorf("the commit has %q, want %q", got, want)
		}
	}
	encode(&first, "shapes")
	encode(&second, "")
	first.Rollback()
	encode(&second, "shapes")
	second.Committed()
	second.Rollback()
	encode(&second, "")
}
