//go:build long

package long

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"path/filepath"
	"runtime/metrics"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/workflow"
)

const (
	openTickets = 10_000
	// A period has enough operations for a few checkpoints, and is sampled after each round.
	churnRound, churnPeriod = 1_000, 20_000
)

type ticket struct {
	Number int64
	Text   []byte
}

var (
	openTicket  = grains.Write[ticket, struct{}]("Ticket", "Open")
	solveTicket = grains.Write[struct{}, struct{}]("Ticket", "Solve")
	byNumber    = grains.NewIndex[ticket, int64]("Ticket", "ByNumber")
	creditAgent = grains.Write[struct{}, struct{}]("Agent", "Credit")
	surveys     = workflow.NewQueue[int64, struct{}]("Surveys")
)

// helpDesk is a node that always has the same number of open tickets.
type helpDesk struct {
	node           *quern.Node
	dir            string
	opened         int64
	messages, jobs atomic.Int64
}

func (h *helpDesk) kinds() []*grains.Kind {
	return []*grains.Kind{
		grains.New("Ticket",
			grains.OnWrite(openTicket, func(s *ticket, _ *grains.Turn, in ticket) (struct{}, error) {
				*s = in
				return struct{}{}, nil
			}),
			grains.OnWrite(solveTicket, func(s *ticket, t *grains.Turn, _ struct{}) (struct{}, error) {
				creditAgent.Send(t, strconv.FormatInt(s.Number%100, 10), struct{}{})
				surveys.Add.Send(t, "main", workflow.Job[int64]{Request: s.Number})
				t.Delete()
				return struct{}{}, nil
			}),
			grains.OnIndex(byNumber, func(s *ticket) []int64 { return []int64{s.Number} })),
		grains.New("Agent", grains.OnWrite(creditAgent, func(solved *int64, _ *grains.Turn, _ struct{}) (struct{}, error) {
			*solved++
			h.messages.Add(1)
			return struct{}{}, nil
		})),
		surveys.Kind(workflow.Limits{Total: workflow.Limit{Running: 200}}, func(*workflow.Attempt, int64) (struct{}, error) {
			h.jobs.Add(1)
			return struct{}{}, nil
		}),
	}
}

// operate opens a ticket, solves the oldest one, and writes a key that expires. It sometimes lists the oldest tickets.
func (h *helpDesk) operate(ctx context.Context, number int64) error {
	key := func(number int64) string { return strconv.FormatUint(uint64(number)*0x9e3779b97f4a7c15, 16) }
	text := make([]byte, 500)
	_, _ = rand.Read(text)
	_, err := openTicket.Call(ctx, h.node, key(number), ticket{number, text})
	if err != nil || number < openTickets {
		return err
	}
	_, solveErr := solveTicket.Call(ctx, h.node, key(number-openTickets), struct{}{})
	_, putErr := h.node.Map(key(number)).Put(ctx, text[:16], handles.PutOptions{TTL: time.Second})
	if number%200 == 0 {
		_, _, err = byNumber.Page(ctx, h.node, grains.Range[int64]{}, 20)
	}
	return errors.Join(solveErr, putErr, err)
}

// round runs some operations, and waits for their messages and jobs.
func (h *helpDesk) round(b *testing.B) {
	b.Helper()
	const callers = 250
	var all sync.WaitGroup
	for first := range int64(callers) {
		all.Go(func() {
			for i := first; i < churnRound; i += callers {
				if err := h.operate(b.Context(), h.opened+i); err != nil {
					b.Error(err)
				}
			}
		})
	}
	all.Wait()
	h.opened += churnRound
	poll.Within(b, time.Minute, "all messages and jobs have run", func() bool {
		return min(h.messages.Load(), h.jobs.Load()) >= h.opened-openTickets
	})
}

// churnCost holds the means of a period: sizes in MB, and the CPU time of an operation in µs.
type churnCost struct{ disk, tables, heap, cpu float64 }

func (h *helpDesk) period(b *testing.B) (c churnCost) {
	b.Helper()
	const rounds = churnPeriod / churnRound
	heap := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	before := machine.CPUTime()
	for range rounds {
		h.round(b)
		metrics.Read(heap)
		c.heap += float64(heap[0].Value.Uint64()) / 1e6 / rounds
		c.disk += megabytesIn(h.dir) / rounds
		c.tables += megabytesIn(filepath.Join(h.dir, "states")) / rounds
	}
	c.cpu = float64((machine.CPUTime() - before).Microseconds()) / churnPeriod
	return c
}

func megabytesIn(dir string) (size float64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil { // files come and go
			size += float64(info.Size()) / 1e6
		}
		return nil
	})
	return size
}

// BenchmarkChurn compares a node that has one period of history with the same node after ten periods.
func BenchmarkChurn(b *testing.B) {
	for b.Loop() {
		h := &helpDesk{dir: b.TempDir()}
		var err error
		if h.node, err = quern.Open(b.Context(), quern.Config{DataDir: h.dir, Kinds: h.kinds()}); err != nil {
			b.Fatal(err)
		}
		for h.opened < openTickets {
			h.round(b)
		}
		var costs [11]churnCost
		for history := range costs {
			c := h.period(b)
			costs[history] = c
			b.Logf("history %2d: disk %.0f MB, tables %.0f MB, heap %.0f MB, CPU %.0f µs", history, c.disk, c.tables, c.heap, c.cpu)
		}
		young, old := costs[1], costs[10]
		figure.AtMost(b, "disk-ratio", old.disk/young.disk, 1.25)
		figure.AtMost(b, "heap-ratio", old.heap/young.heap, 1.25)
		figure.AtMost(b, "cpu-ratio", old.cpu/young.cpu, 1.25)
		if err := h.node.Close(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
}
