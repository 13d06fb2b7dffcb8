package grains_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

func TestInboxFullOfFailingSendersServesAHealthyOne(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		limits := quickOverflow
		limits.Inbox, limits.FirstRetry = 40, time.Second
		healthy, sink := keyIn(1, "healthy"), keyIn(0, "sink")
		p := newPipelinesWith(t, actors.Config{Store: store, Mail: limits}, func(in flowItem) error {
			if in.From != healthy {
				return errBroken
			}
			return nil
		})
		for i := range 2 * limits.Inbox {
			p.start(fmt.Sprint("broken", i), flow{Total: 1, Route: []string{sink}, Delay: time.Second})
		}
		p.start(healthy, flow{Total: 3 * flowChunk, Route: []string{sink}, Delay: 10 * time.Second})
		p.wantAll(sink, 3*flowChunk)
	})
}

func TestNamedTasksThatOutgrowTheirGrainFailClearly(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		p, key := new(pipelines), keyIn(0, "crawler")
		page := flow{Next: strings.Repeat("x", 500<<10)}
		branch := func(s *stage, t *grains.Turn, _ flow) (int, error) {
			for range 2 {
				s.Sent++
				fetchFlow.Start(t, page, grains.Named(strconv.Itoa(s.Sent)))
			}
			return 0, nil
		}
		p.rig = newShardedRig(t, actors.Config{Store: store, Logger: p.log.logger()}, grains.New("Stage",
			grains.OnWrite(startFlow, branch),
			grains.OnTask(fetchFlow, func(*grains.TaskTurn, flow) (int, error) { return 0, nil },
				func(s *stage, t *grains.Turn, r grains.Result[flow, int]) error {
					_, err := branch(s, t, r.Request)
					return err
				})))
		p.start(key, flow{})
		bubble.Pass(time.Minute) // the tasks stall after 10 s, and the next retry follows within 32 s
		if why := p.messages("Stage", key)[0].Why; !strings.Contains(why, "start them without names") {
			t.Errorf("the first result waits because of %q", why)
		}
	})
}

func TestMessagesInTransitCountAsWork(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		cfg := actors.Config{Store: store, Metrics: metrics.NewSet()}
		p, sink := newPipelinesWith(t, cfg, func(flowItem) error { return nil }), keyIn(0, "sink")
		if _, err := p.rt.PauseGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		work := cfg.Metrics.GetOrCreateGauge("quern_shard_work_bytes", nil)
		p.start(keyIn(1, "source"), flow{Total: flowChunk, Route: []string{sink}})
		bubble.Pass(time.Second)
		if got := work.Get(); got < 500*flowChunk {
			t.Errorf("%d messages in transit count as %v bytes", flowChunk, got)
		}
		if _, err := p.rt.ResumeGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		p.wantAll(sink, flowChunk)
		if got := work.Get(); got >= 500*flowChunk {
			t.Errorf("%v bytes are left", got)
		}
	})
}
