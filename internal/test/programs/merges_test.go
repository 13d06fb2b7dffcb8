package programs_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/spec"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/storagetest"
)

// merging is a store whose merged orders come and go, so that the model sees pages that are read in either way, and in both.
type merging struct {
	faultstore.Witness

	calls        *atomic.Int64
	losesEntries bool // see setup
}

// Merge implements storage.Merger.
func (s merging) Merge(ctx context.Context, m storage.Merge, found storage.MergeFunc) error {
	if s.calls.Add(1)%3 == 0 {
		return errors.ErrUnsupported
	}
	skips := s.losesEntries
	return storagetest.MergeByScans(ctx, s.Inner(), s.Info().Shards, m, func(inRange int, shard uint32, key, value []byte) bool {
		if skips {
			skips = false
			return true
		}
		return found(inRange, shard, key, value)
	})
}

func TestAMissingEntryIsNoticed(t *testing.T) {
	for _, loses := range []bool{false, true} {
		p := &program{setup: setup{nodes: 1, shards: 4, watched: true, losesEntries: loses}}
		for _, key := range keys {
			p.commands = append(p.commands, sendTo(key, spec.Write, spec.Action{Op: spec.Add, N: 1}))
		}
		if _, err := run(t, p, silent); disagrees(err) != loses {
			t.Errorf("an entry is missing: %t, but the model reports %v", loses, err)
		}
	}
}
