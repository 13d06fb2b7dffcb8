package node

import (
	"sync"

	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/server"
)

// ClientMemory returns the quarter of the process's memory that is for connections, requests, replies and watches, or nil
// if the size of the memory is unknown. The nodes of a process and the program's own routes share it.
func ClientMemory() *server.Memory { return processMemory() }

var processMemory = sync.OnceValue(func() *server.Memory {
	limit := int64(machine.FindMemory().Bytes / 4)
	if limit == 0 {
		return nil
	}
	return server.NewMemory(limit)
})

// limitClients limits the memory of the node's clients.
func (n *Node) limitClients() {
	memory := ClientMemory()
	if n.env.ClientMemory != 0 {
		memory = server.NewMemory(n.env.ClientMemory)
	}
	if memory == nil {
		return
	}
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
