package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster/lease"
)

type rejectingStore struct{ Store }

func (rejectingStore) Raise(_ context.Context, requests []EpochRaise) ([]EpochRaised, error) {
	return slices.Repeat([]EpochRaised{{Err: errors.New("commits were lost")}}, len(requests)), nil
}

func TestRejectedEpochsAreLoggedSparingly(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	var now time.Duration
	ctl := &Controller{cfg: Config{
		Shared: true, Store: rejectingStore{},
		Logger: slog.New(slog.NewTextHandler(&log, nil)), Clock: func() time.Duration { return now },
	}}
	for ; now < 25*time.Second; now += time.Second {
		ctl.raiseEpochs(t.Context(), []lease.Raise{{Shard: 1, Epoch: 5}, {Shard: 2, Epoch: 5}})
	}
	if got := strings.Count(log.String(), "commits were lost"); got != 3 {
		t.Errorf("logged %d lines, want 3", got)
	}
}
