package command

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// moving is a fake cluster that reports a series of states of its store, and then repeats the last one.
// A nil state stands for a node that is lost during the call.
type moving struct {
	fakeConnection

	states []*quernv1.StoreServiceStatusResponse
}

func (m *moving) StoreStatus(context.Context) (*quernv1.StoreServiceStatusResponse, error) {
	s := m.states[0]
	if len(m.states) > 1 {
		m.states = m.states[1:]
	}
	if s == nil {
		return nil, failure.New(failure.Stopping, "the node is stopping")
	}
	return s, nil
}

func (*moving) ChangeStore(context.Context, *quernv1.StoreServiceChangeRequest) (*quernv1.StoreServiceChangeResponse, error) {
	return new(quernv1.StoreServiceChangeResponse), nil
}

// TestStoreDrainReports checks that the state of a server and the next step fit the server's status.
func TestStoreDrainReports(t *testing.T) {
	t.Parallel()
	const wait, remove = "When pg3 is drained, run", "pg3 has no shards. To take it out of the store, run"
	for _, c := range []struct {
		shards               uint32
		problem, state, hint string
	}{
		{2, "", "draining", wait},
		{0, "", "drained", remove},
		{2, "it may have lost commits", "unavailable", wait},
		{0, "connection refused", "unavailable", remove},
	} {
		m := &moving{fakeConnection{newFake()}, []*quernv1.StoreServiceStatusResponse{{Servers: []*quernv1.StoreServer{
			{Name: "pg2", Warnings: []string{"fsync is off"}}, {Name: "pg3", Draining: true, Shards: c.shards, Problem: c.problem},
		}}}}
		var out strings.Builder
		a := &app{stdout: &out, stderr: &out, dial: func(context.Context, string, client.Options) (connection, error) { return m, nil }}
		code := a.run(t.Context(), []string{"store", "drain", "pg3"})
		if got := strings.Join(strings.Fields(out.String()), " "); code != exitDone || !strings.Contains(got, "pg3 "+c.state) || !strings.Contains(got, c.hint) {
			t.Errorf("%+v: exit code %d: %s", c, code, out.String())
		}
		if !strings.Contains(out.String(), "warning for pg2: fsync is off") {
			t.Errorf("the warning is missing: %s", out.String())
		}
	}
}

// TestStoreWaits checks that --wait prints the progress, outlasts a lost node, and returns when the shards
// have moved and their old copies are gone.
func TestStoreWaits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		state := func(toMove, copies uint32, problem string) *quernv1.StoreServiceStatusResponse {
			return &quernv1.StoreServiceStatusResponse{ShardsToMove: toMove, Servers: []*quernv1.StoreServer{{Name: "pg2", Copies: copies, Problem: problem}}}
		}
		var told strings.Builder
		a := &app{stderr: &told}
		m := &moving{states: []*quernv1.StoreServiceStatusResponse{state(2, 0, ""), state(2, 0, ""), nil, state(1, 0, "x"), state(0, 1, ""), state(0, 0, "")}}
		_, err := a.awaitMoves(t.Context(), m, time.Hour)
		for _, want := range []string{"shards left to move: 2\n", "the node is stopping\n", "shards left to move: 1; pg2 is unavailable\nold copies left to delete: 1\n"} {
			if err != nil || strings.Count(told.String(), want) != 1 {
				t.Errorf("it printed %q and returned %v, want %q once", told.String(), err, want)
			}
		}
		_, err = a.awaitMoves(t.Context(), &moving{states: []*quernv1.StoreServiceStatusResponse{state(1, 0, "x")}}, time.Minute)
		if !errors.Is(err, failure.DeadlineExceeded) || !strings.Contains(err.Error(), "the moves continue: shards left to move: 1; pg2 is unavailable") {
			t.Errorf("after the time is over: %v", err)
		}
	})
}

// TestStoreAddKeepsPasswords checks that a URL with a password is neither sent nor printed.
func TestStoreAddKeepsPasswords(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	a := &app{stdout: &out, stderr: &out} // a call to a node would panic
	code := a.run(t.Context(), []string{"store", "add", "pg2", "postgres://quern:hunter2@pg2/quern"})
	if code == exitDone || !strings.Contains(out.String(), "PGPASSFILE") || strings.Contains(out.String(), "hunter2") {
		t.Errorf("exit code %d: %s", code, out.String())
	}
}
