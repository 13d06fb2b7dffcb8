package admit

import (
	"context"
	"net/http"
	"testing"

	"google.golang.org/grpc/metadata"

	"github.com/quern-io/quern/internal/wire/callinfo"
)

func TestCallWithoutClaimsAllocatesNothing(t *testing.T) {
	c := new(Control)
	ctx := metadata.NewIncomingContext(context.Background(), metadata.Pairs("user-agent", "test", "quern-key", "k"))
	r := &http.Request{Header: http.Header{"Content-Type": {"application/json"}, "Quern-Key": {"k"}}}
	allocations := testing.AllocsPerRun(10, func() {
		if same, refused := c.withInfo(ctx); same != ctx || refused != nil || c.WithHeaders(r) != r {
			t.Error("a call without claims got a new context, or was refused")
		}
	})
	if allocations != 0 {
		t.Errorf("got %v allocations", allocations)
	}
	ctx, _ = c.withInfo(metadata.NewIncomingContext(ctx, metadata.Pairs("quern-meta-a", "1", "quern-meta-a", "2", "traceparent", "p")))
	if info := callinfo.From(ctx).Copy(); info.Meta.Get("a") != "1,2" || info.TraceParent != "p" {
		t.Errorf("got %+v", info)
	}
}
