package blocks_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/actors/internal/isolation/blocks"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

func load(t *testing.T, shard *hosttest.Shard) *blocks.Set {
	t.Helper()
	s := new(blocks.Set)
	s.Init(shard, func() {})
	l := s.NextLoad()
	if err := l.Read(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.Install(l)
	return s
}

func TestBlocksAreLimitedAndStored(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shard := hosttest.New(t)
		s := load(t, shard)
		for i := range blocks.Limit + 1 {
			err := s.Change(record.Block{Kind: "Account", Key: fmt.Sprint(i)}, true)
			if errors.Is(err, failure.Limit) != (i == blocks.Limit) {
				t.Fatalf("block %d: %v", i, err)
			}
		}
		var b commit.Buffer
		s.Encode(&b)
		if err := s.Change(record.Block{Kind: "Account", Key: "7"}, false); err != nil {
			t.Fatal(err)
		}
		shard.Commit(b.Records...)
		s.Committed()
		s.Rollback() // discards only the removal
		for _, all := range []record.Blocks{s.Current(), load(t, shard.Restart()).Current()} {
			err := blocks.Refusal(all, "Account", record.Block{Kind: "Account", Key: "7", Method: "Pay"})
			if len(all) != blocks.Limit || err == nil || !blocks.Caused(record.FailureText(err)) {
				t.Errorf("there are %d blocks, and a call gets %v", len(all), err)
			}
		}
	})
}

func TestDamagedRecordBlocksEverything(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shard := hosttest.New(t)
		shard.Commit(storage.Record{Key: []byte{record.TableBlocks}, Value: []byte{9, 'x'}})
		s := load(t, shard)
		if !strings.Contains(shard.Logged(), "damaged") {
			t.Errorf("the log is %q", shard.Logged())
		}
		pay := record.Block{Kind: "Account", Key: "7", Method: "Pay"}
		for _, b := range []record.Block{{Kind: "Account", Key: "8"}, record.ReadOnly} {
			if blocks.Refusal(s.Current(), "Account", pay) == nil || s.WriteRefusal() == nil {
				t.Fatalf("before the block %v, the shard runs handlers or accepts writes", b)
			}
			if err := s.Change(b, true); err != nil {
				t.Fatal(err)
			}
			var f commit.Buffer
			s.Encode(&f)
			shard.Commit(f.Records...)
			shard = shard.Restart()
			s = load(t, shard)
		}
		if err := blocks.Refusal(s.Current(), "Account", pay); err != nil || len(s.Current()) != 2 || s.WriteRefusal() == nil {
			t.Errorf("after the remedy, the blocks are %v, and a call gets %v", s.Current(), err)
		}
	})
}

func TestStoredTextDoesNotChange(t *testing.T) {
	t.Parallel()
	const stored = "DENIED: blocked by an operator"
	if !blocks.Caused(stored) || blocks.Caused(stored[:len(stored)-1]) || blocks.Caused("HANDLER_FAILED: "+stored) {
		t.Errorf("all releases must recognize a blocked message by the prefix %q", stored)
	}
}
