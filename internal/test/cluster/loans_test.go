//go:build long

package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/cluster/testdata/bank/ledger"
	"github.com/quern-io/quern/workflow"
)

// loans is a set of unfinished runs and jobs. It has several queues, so that in a cluster of mixed versions, some
// queues have another version than their runs.
type loans struct {
	t     *testing.T
	to    handles.Invoker
	desks []string
}

// obstacles has the requests of a queue's loans. The first loan is dead, the next two keep failing, the fourth
// waits for its signal, and the last waits in the queue.
var obstacles = []string{"step", "job", "child", "declined", "queued"}

// beginLoans begins loans under a new name.
func beginLoans(t *testing.T, to handles.Invoker, name string) loans {
	t.Helper()
	l := loans{t: t, to: to}
	for n := range 6 {
		desk := fmt.Sprint(name, "-", n, "-")
		l.desks = append(l.desks, desk)
		for _, obstacle := range obstacles {
			tellLoan(l, ledger.Desk.Add, desk, workflow.Job[string]{ID: desk + obstacle, Request: obstacle})
		}
	}
	l.awaitDesks(workflow.Stats{Waiting: 1, Running: 3, Dead: 1})
	return l
}

// finish lets the loans end, and checks that each has had its effects once.
func (l loans) finish() {
	l.t.Helper()
	for _, desk := range l.desks {
		for _, obstacle := range obstacles {
			tellLoan(l, ledger.Note, desk+obstacle, "cleared")
		}
		tellLoan(l, ledger.Desk.Retry, desk, desk+obstacles[0])
	}
	for _, obstacle := range slices.Concat(obstacles[1:], obstacles[:1]) {
		for _, desk := range l.desks {
			l.decide(desk+obstacle, obstacle != "declined")
		}
	}
	l.awaitDesks(workflow.Stats{Dead: 1})
}

func (l loans) decide(key string, approved bool) {
	l.t.Helper()
	awaitLoan(l, ledger.Loan.Status, key, func(s workflow.Status[struct{}]) bool { return s.Phase == workflow.Running })
	tellLoan(l, ledger.Approve.WriteMethod, key, approved)
	want, wantErr := "child cleared job paid step", error(nil)
	if !approved {
		want, wantErr = "child cleared job step undone", ledger.ErrDeclined
	}
	if _, err := ledger.Loan.Wait(soon(l.t), l.to, key); !errors.Is(err, wantErr) {
		l.t.Fatalf("the loan %s has ended with %v, want %v", key, err, wantErr)
	}
	if notes, err := ledger.Notes.Call(soon(l.t), l.to, key, struct{}{}); err != nil || strings.Join(notes, " ") != want {
		l.t.Fatalf("the loan %s has the notes %v, %v; want %s", key, notes, err, want)
	}
}

func (l loans) awaitDesks(want workflow.Stats) {
	l.t.Helper()
	for _, desk := range l.desks {
		awaitLoan(l, ledger.Desk.Stats, desk, func(s workflow.Stats) bool { return s == want })
	}
}

func tellLoan[Q, A any](l loans, m grains.WriteMethod[Q, A], key string, in Q) {
	l.t.Helper()
	if _, err := m.Call(soon(l.t), l.to, key, in); err != nil {
		l.t.Fatalf("%s: %v", key, err)
	}
}

func awaitLoan[A any](l loans, m grains.ReadMethod[struct{}, A], key string, wanted func(A) bool) {
	l.t.Helper()
	var last A
	for ctx := soon(l.t); ; hold(l.t, 50*time.Millisecond) {
		got, err := m.Call(ctx, l.to, key, struct{}{})
		if err == nil && wanted(got) {
			return
		}
		if err != nil || ctx.Err() != nil {
			l.t.Fatalf("%s is still %+v: %v", key, last, err)
		}
		last = got
	}
}
