package admit

import (
	"context"
	"strings"

	"github.com/quern-io/quern/server/internal/listen"
)

// UseOf returns the use of the memory that a request for a procedure takes.
func (c *Control) UseOf(ctx context.Context, procedure string) listen.Use {
	service, _, _ := strings.Cut(strings.TrimPrefix(procedure, "/"), "/")
	switch service {
	case "quern.v1.ClusterService", "quern.v1.HistoryService", "quern.v1.MaintenanceService", "quern.v1.MessageService", "quern.v1.StoreService":
		return listen.Operator
	case "quern.v1.PeerService":
		if c.Clustered && c.FromNode(ctx) {
			return listen.Always
		}
	}
	if c.Forwarded(ctx) {
		return listen.Always
	}
	return listen.Call
}

// watchUse returns the use of the memory that a watch takes.
func (c *Control) watchUse(ctx context.Context) listen.Use {
	if c.Forwarded(ctx) {
		return listen.Always
	}
	return listen.Watch
}
