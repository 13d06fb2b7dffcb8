//go:build system

package compat

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/notebook"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The lock crowdKey has crowdSize holders and as many waiters, so both lists are stored in fragments.
const crowdKey, crowdSize = "lock:crowd", 150

// waitsKey is the lock of the recorded waits. The session has settled a later wait, but not the one with the number openWait.
const waitsKey, openWait = "lock:waits", 1

func holderName(i int) string { return fmt.Sprintf("holder-%03d", i) }

// numberedWait returns a request for a permit of waitsKey, in the session's sequence of waits.
func numberedWait(t *testing.T, number uint64) operation {
	t.Helper()
	o := write(t, "LockService.Acquire", &quernv1.LockServiceAcquireRequest{
		Key: waitsKey, Owner: fmt.Sprint("wait-", number), Permits: 4, Ttl: durationpb.New(24 * time.Hour), Wait: durationpb.New(time.Hour),
	})
	o.Number = number
	return o
}

// checkCrowd checks the holders of crowdKey. Its waiters do not return, and so may have lost their places.
func checkCrowd(t *testing.T, c *client.Client) {
	t.Helper()
	lock, err := c.Lock(crowdKey).Get(t.Context())
	must(t, err)
	if len(lock.Holders) != crowdSize {
		t.Fatalf("the lock has %d holders, want %d", len(lock.Holders), crowdSize)
	}
	var last uint64
	for i, holder := range lock.Holders {
		if holder.Owner != holderName(i) || holder.Token <= last {
			t.Fatalf("holder %d is %+v, want %s with a token above %d", i, holder, holderName(i), last)
		}
		last = holder.Token
	}
	if !slices.IsSorted(lock.Queue) {
		t.Errorf("the waiters are out of order: %v", lock.Queue)
	}
}

// guardedWrites makes a write with an idempotency key under each of two tokens. Like the calls of repeatable, they get their
// stored results from a node that opens the data, although the first token is fenced by then.
func guardedWrites(t *testing.T, c *client.Client) {
	t.Helper()
	add := func(token uint64, id string) (int64, error) {
		method := notebook.Add.Guarded(handles.Guard{Lock: "lock:guard", Token: token}).IdempotencyKey(id)
		got, err := method.Call(t.Context(), c, "meter:guarded", wrapperspb.Int64(1))
		return got.GetValue(), err
	}
	for i, id := range []string{"first", "second"} {
		if got, err := add(uint64(7+i), id); got != int64(i+1) || err != nil {
			t.Errorf("the %s guarded write has returned %d, %v; want %d", id, got, err, i+1)
		}
	}
	if got, err := add(7, ""); !errors.Is(err, failure.FencedToken) {
		t.Errorf("a new write with the first token has returned %d, %v; want FENCED_TOKEN", got, err)
	}
}

// finishOpenWait sends the wait that the recorded session has left open. It adds a holder to waitsKey.
func (c *conversation) finishOpenWait(t *testing.T, addr string) {
	t.Helper()
	if !c.release.hasCrowds() {
		return
	}
	got := c.ask(t, addr, c.Sessions, []operation{numberedWait(t, openWait)})[0]
	if got.Refusal != "" {
		t.Fatalf("the open wait is refused with %s", got.Refusal)
	}
	lock, err := dial(t, addr).Lock(waitsKey).Get(t.Context())
	must(t, err)
	var owners []string
	for _, holder := range lock.Holders {
		owners = append(owners, holder.Owner)
	}
	wantStrings(t, "the holders", owners, "wait-4", "wait-1")
}
