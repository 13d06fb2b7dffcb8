package node

import (
	"cmp"

	"github.com/quern-io/quern/internal/machine"
	"github.com/quern-io/quern/server"
)

// limitClients gives connections, requests and watches a quarter of the node's memory.
func (n *Node) limitClients() {
	limit := cmp.Or(n.env.ClientMemory, int64(machine.FindMemory().Bytes/4))
	if limit == 0 {
		return
	}
	memory := server.NewMemory(limit)
	n.clientMemory = memory
	for name, value := range map[string]func() int64{
		"quern_server_memory_bytes":       memory.Used,
		"quern_server_memory_limit_bytes": memory.Limit,
	} {
		n.cfg.Metrics.UnregisterMetric(name) // left over from an earlier node on this set
		n.cfg.Metrics.NewGauge(name, func() float64 { return float64(value()) })
	}
}

// followersDefault returns the default limit on followers, given the size of the memory. The result is 0
// if that size is 0, which means unknown.
func followersDefault(memory uint64) int {
	const perFollower, most = 8 << 10, 250_000
	return int(min(memory/perFollower, most))
}
