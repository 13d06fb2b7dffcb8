//go:build long

package peers

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// A measured contender also records what each of its runs cost.
type measured struct {
	Contender
	runs []cost
}

// cost holds the figures of one run, in microseconds.
type cost struct {
	server, client float64 // CPU time per operation
	p50, p99       float64 // 0 if the latency was not measured
}

// meter returns a contender that measures the CPU time of the given servers and of their client.
// The client must run in this process, or in a child process that exits before run returns.
func meter(name string, servers []*nodeproc.Process, run func(context.Context, time.Duration) (float64, error)) *measured {
	return meterCPU(name, cpuOf(servers), run)
}

// cpuOf returns a function that adds up the CPU time of some processes.
func cpuOf(processes []*nodeproc.Process) func() time.Duration {
	return func() (sum time.Duration) {
		for _, p := range processes {
			sum += cpuTime(p.PID())
		}
		return sum
	}
}

// meterCPU is like meter, but gets the CPU time of the servers from a function.
func meterCPU(name string, servers func() time.Duration, run func(context.Context, time.Duration) (float64, error)) *measured {
	used := func() (server, client time.Duration) { return servers(), cpuTime(os.Getpid()) }
	m := new(measured)
	m.Contender = Contender{name, func(ctx context.Context, d time.Duration) (float64, error) {
		serverBefore, clientBefore := used()
		began := time.Now()
		rate, err := run(ctx, d)
		ops := rate * time.Since(began).Seconds()
		server, client := used()
		m.runs = append(m.runs, cost{server: (server - serverBefore).Seconds() * 1e6 / ops, client: (client - clientBefore).Seconds() * 1e6 / ops})
		return rate, err
	}}
	return m
}

// cpuTime returns the CPU time of a process and of the children that it has waited for. The result
// is 0 on systems other than Linux.
func cpuTime(pid int) (sum time.Duration) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0
	}
	// The times are the fields 14 to 17 in proc(5). Field 2 is a name in parentheses, which may
	// contain spaces.
	const tick = 10 * time.Millisecond
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	for _, field := range fields[11:15] {
		ticks, _ := strconv.Atoi(field) // the kernel writes only numbers here
		sum += time.Duration(ticks) * tick
	}
	return sum
}

// median returns the median of each figure. It leaves out the first run, which is the warm-up.
func (m *measured) median() cost {
	var server, client, p50, p99 []float64
	for _, c := range m.runs[1:] {
		server, client, p50, p99 = append(server, c.server), append(client, c.client), append(p50, c.p50), append(p99, c.p99)
	}
	return cost{spread(server).Median, spread(client).Median, spread(p50).Median, spread(p99).Median}
}

// compareMeasured runs a comparison, and logs the rates and costs of all contenders.
func compareMeasured(t *testing.T, rounds int, d time.Duration, all ...*measured) Result {
	t.Helper()
	contenders := make([]Contender, len(all))
	for i, m := range all {
		contenders[i] = m.Contender
	}
	result, err := Compare(t.Context(), rounds, d, contenders...)
	report(t, result, err)
	w := tabwriter.NewWriter(t.Output(), 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(w, "system\tCPU ns/op of the server\tof the client\tp50 µs\tp99 µs\t\n")
	for _, m := range all {
		c, latency := m.median(), "\t"
		if c.p50 > 0 {
			latency = fmt.Sprintf("%.0f\t%.0f", c.p50, c.p99)
		}
		fmt.Fprintf(w, "%s\t%.0f\t%.0f\t%s\t\n", m.Name, c.server*1e3, c.client*1e3, latency)
	}
	must(t, w.Flush())
	return result
}

// compareCosts adds a row with the throughput ratio of the first two contenders, and their CPU
// times per operation.
func (f *table) compareCosts(load string, r Result, ours, theirs *measured) {
	cell := func(c cost) string { return short(c.server) + " + " + short(c.client) }
	f.compare(load, ratioColumn, r, 0, 1)
	f.set(load, theirs.Name, "CPU µs, Quern", cell(ours.median()))
	f.set(load, theirs.Name, "CPU µs, peer", cell(theirs.median()))
}
