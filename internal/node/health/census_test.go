package health_test

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/node/health"
)

// hangingIndex counts its queries, which last until their contexts end.
type hangingIndex struct{ running atomic.Int32 }

func (h *hangingIndex) Invoke(ctx context.Context, _ *handles.Operation) error {
	h.running.Add(1)
	defer h.running.Add(-1)
	<-ctx.Done()
	return ctx.Err()
}

func TestCloseEndsTheCensus(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		index := new(hangingIndex)
		apis := []kind.API{{Name: "Order", Indexes: []kind.Index{{Name: "workflow_phase"}}}}
		c := &health.Census{APIs: apis, Index: index, Now: time.Now, Counts: func() bool { return true }}
		go c.WriteMetrics(io.Discard)
		synctest.Wait()
		began, before := time.Now(), index.running.Load()
		c.Close()
		if after := index.running.Load(); before != 1 || after != 0 || time.Since(began) > 0 || c.Findings(t.Context()) != nil {
			t.Errorf("%d queries were running before Close, and %d after %v", before, after, time.Since(began))
		}
	})
}
