package bench

import (
	"context"
	"fmt"
	"time"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Embedded is the Config.TargetName of a node in this process, which shares its CPU time and
// memory with the generator.
const Embedded = "embedded"

// statusTimeout limits a request for the target's resource usage.
const statusTimeout = 5 * time.Second

// statusReporter is a target that reports the status of its nodes. Both a node and a client
// implement this interface.
type statusReporter interface {
	Status(ctx context.Context) (*quernv1.ClusterServiceStatusResponse, error)
}

// usage is the CPU time and memory of the node that responded.
type usage struct {
	node   string // empty if the usage is unknown
	cpu    float64
	memory uint64
}

// targetUsage asks the target for its resource usage. The result is the zero value if the target
// does not report its usage.
func (c *Config) targetUsage(ctx context.Context) usage {
	to, ok := c.Target.(statusReporter)
	if !ok || c.TargetName == Embedded {
		return usage{}
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	s, err := to.Status(ctx)
	if err != nil {
		return usage{}
	}
	for _, n := range s.GetNodes() {
		if n.GetCpuSeconds() > 0 {
			return usage{node: n.GetNode(), cpu: n.GetCpuSeconds(), memory: n.GetMemoryBytes()}
		}
	}
	return usage{}
}

// target records the target's resource usage between two samples. The method ignores samples from
// different nodes, or from a node that restarted in between.
func (r *Result) target(before, after usage) {
	if after.node == "" || before.node != after.node || after.cpu < before.cpu {
		return
	}
	r.TargetCPUSeconds, r.TargetRSSBytes = after.cpu-before.cpu, int64(after.memory)
}

// Side is the CPU time and memory of one side of the load: the generator or the target.
type Side struct {
	Name       string
	CPUSeconds float64
	// PerOp is the CPU time per successful operation, in microseconds.
	PerOp    float64
	RSSBytes int64
	// Note, if not empty, is shown instead of the numbers.
	Note string
}

// String describes the resource usage.
func (s Side) String() string {
	if s.Note != "" {
		return s.Note
	}
	return fmt.Sprintf("%s of CPU, %s per operation, %d MiB", formatMicros(s.CPUSeconds*1e6), formatMicros(s.PerOp), s.RSSBytes>>20)
}

// Sides returns the resource usage of the generator and the target.
func (r *Result) Sides() []Side {
	perOp := func(seconds float64) float64 { return seconds * 1e6 / float64(max(r.Ops, 1)) }
	generator := Side{Name: "generator", CPUSeconds: r.CPUSeconds, PerOp: perOp(r.CPUSeconds), RSSBytes: r.RSSBytes}
	target := Side{Name: "target", CPUSeconds: r.TargetCPUSeconds, PerOp: perOp(r.TargetCPUSeconds), RSSBytes: r.TargetRSSBytes}
	switch {
	case r.Target == Embedded:
		target.Note = "same process: the generator's CPU and memory include the target's"
	case r.TargetRSSBytes == 0:
		target.Note = "the target does not report its resource usage"
	}
	return []Side{generator, target}
}

// Spread describes the workers and connections that generated the load.
func (r *Result) Spread() string {
	out := fmt.Sprintf("%d workers", r.Concurrency)
	if r.Pipeline > 1 {
		out += fmt.Sprintf(" with %d operations each", r.Pipeline)
	}
	if r.Clients > 1 {
		out += fmt.Sprintf(" in %d clients", r.Clients)
	}
	if r.Connections > max(1, r.Clients) {
		out += fmt.Sprintf(" on %d connections", r.Connections)
	}
	return out
}
