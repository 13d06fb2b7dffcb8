package node_test

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/node/contents"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

var (
	post    = grains.Write[order, int]("Depot", "Post")
	take    = grains.Write[note, int]("Depot", "Take")
	dropOff = grains.Write[note, int]("Depot", "DropOff")
)

// depots is a kind whose messages get stuck until it is opened. Take refuses, and DropOff fails.
type depots struct {
	mu   sync.Mutex
	open bool
	got  map[string][]int // the numbers of the applied messages, by sender
}

func (d *depots) kind() *grains.Kind {
	receive := func(closed error) func(*int, *grains.Turn, note) (int, error) {
		return func(_ *int, _ *grains.Turn, n note) (int, error) {
			d.mu.Lock()
			defer d.mu.Unlock()
			if !d.open {
				return 0, closed
			}
			d.got[n.From] = append(d.got[n.From], n.Number)
			return 0, nil
		}
	}
	return grains.New("Depot",
		grains.OnWrite(take, receive(failure.Refusal("CLOSED"))).Internal(), grains.OnWrite(dropOff, receive(errors.New("out of order"))).Internal(),
		grains.OnWrite(post, func(_ *int, t *grains.Turn, o order) (int, error) {
			for i := range o.Number {
				if o.After > 0 {
					dropOff.Send(t, t.Key(), note{t.Key(), i}, grains.After(o.After))
				} else {
					take.Send(t, o.To, note{t.Key(), i})
				}
			}
			return 0, nil
		})).StoredAs("Shed")
}

// listStuck returns the messages of all pages, and the number of pages.
func listStuck(t *testing.T, n *node.Node, q *quernv1.MessageServiceListRequest) (all []*quernv1.StuckMessage, pages int) {
	t.Helper()
	for more := true; more; more = q.GetAfter() != "" {
		page, err := n.ListStuck(t.Context(), q)
		if err != nil || q.GetLimit() > 0 && len(page.GetMessages()) > int(q.GetLimit()) {
			t.Fatalf("listing %v returns %d messages, %v", q, len(page.GetMessages()), err)
		}
		all, pages, q.After = append(all, page.GetMessages()...), pages+1, page.GetNext()
	}
	return all, pages
}

func refsOf(messages []*quernv1.StuckMessage) (refs []*quernv1.MessageRef) {
	for _, m := range messages {
		refs = append(refs, m.GetRef())
	}
	return refs
}

// TestStuckMessages lists, drops and retries the messages of a whole cluster through one node.
func TestStuckMessages(t *testing.T) {
	t.Parallel()
	for _, store := range []string{node.StoreReplicated, node.StoreMemory} {
		inMembers(t, store, func(w *members) {
			d := &depots{got: make(map[string][]int)}
			w.kinds = []*grains.Kind{d.kind()}
			all := w.openAll("", "", "")
			n, ctx, want := all[0].Node, w.Context(), make(map[string][]int)
			send := func(key string, o order) {
				if _, err := post.Call(ctx, n, key, o); err != nil {
					w.Fatal(err)
				}
			}
			for owner := 1; owner <= 3; owner++ {
				kept := keyAt(w, all[0], owner, "kept")
				send(kept, order{To: "far", Number: 7})
				send(keyAt(w, all[0], owner, "lost"), order{To: "far", Number: 2})
				want[kept] = []int{0, 1, 2, 3, 4, 5, 6}
			}
			send("failing", order{Number: 1, After: time.Millisecond})
			send("later", order{Number: 1, After: time.Hour})
			want["failing"] = []int{0}
			w.pass(400 * time.Millisecond)
			if found, _ := listStuck(w.T, n, &quernv1.MessageServiceListRequest{Status: "failed"}); len(found) > 0 {
				w.Errorf("%s: a message that has failed only once is listed: %v", store, found)
			}
			w.pass(4 * time.Second)
			checkStuckFilters(w.T, n)

			lost, _ := listStuck(w.T, n, &quernv1.MessageServiceListRequest{Prefix: "lost"})
			unknown := &quernv1.MessageRef{Kind: "Depot", Key: "", Id: "0-1"}
			for _, want := range [][2]uint32{{6, 0}, {0, 6}} { // the second call finds nothing to drop
				out, err := n.DropMessages(ctx, &quernv1.MessageServiceDropRequest{Messages: append(refsOf(lost), unknown)})
				if r := out.GetResults(); err != nil || [2]uint32{r.GetDone(), r.GetGone()} != want || len(r.GetFailures()) != 1 || r.GetFailures()[0].GetReason() != "INVALID_KEY" {
					w.Errorf("%s: dropping returns %v, %v; want %v done and gone, and one invalid key", store, r, err, want)
				}
			}

			rest, _ := listStuck(w.T, n, new(quernv1.MessageServiceListRequest))
			d.mu.Lock()
			d.open = true
			d.mu.Unlock()
			for range 2 { // a repeated call must not apply a message again
				if out, err := n.RetryMessages(ctx, &quernv1.MessageServiceRetryRequest{Messages: refsOf(rest)}); err != nil || len(out.GetResults().GetFailures()) > 0 {
					w.Errorf("%s: retrying returns %v, %v", store, out, err)
				}
			}
			w.pass(400 * time.Millisecond)
			d.mu.Lock()
			defer d.mu.Unlock()
			if left, _ := listStuck(w.T, n, new(quernv1.MessageServiceListRequest)); len(left) > 0 || fmt.Sprint(d.got) != fmt.Sprint(want) {
				w.Errorf("%s: the applied messages are %v, want %v; still stuck: %v", store, d.got, want, left)
			}
		})
	}
}

func checkStuckFilters(t *testing.T, n *node.Node) {
	t.Helper()
	for q, want := range map[*quernv1.MessageServiceListRequest]int{
		{}: 28, {Limit: 5}: 28, {Kind: "Depot", Limit: 1}: 28, {Kind: "Shed"}: 28, {Kind: "counter"}: 0, {Prefix: "kept", Limit: 4}: 21,
		{Status: "refused"}: 27, {Status: "failed"}: 1, {Method: "DropOff"}: 1, {Error: "CLOSED", Prefix: "lost"}: 6, {Error: "CLOSED", Status: "failed"}: 0,
	} {
		found, _ := listStuck(t, n, q)
		ids := make(map[string]bool)
		for _, m := range found {
			ids[m.GetRef().GetId()] = true
		}
		if len(found) != want || len(ids) != want {
			t.Errorf("the filter {%v} selects %d messages with %d IDs, want %d", q, len(found), len(ids), want)
		}
		if at := slices.IndexFunc(found, func(m *quernv1.StuckMessage) bool { return m.GetStatus() == "failed" }); at >= 0 {
			if m := found[at]; m.GetRef().GetKind() != "Depot" || m.GetRequest() != `{"From":"failing","Number":0}` || !strings.Contains(m.GetError(), "out of order") {
				t.Errorf("the failing message is %v", m)
			}
		}
	}
	page, err := n.ListStuck(t.Context(), &quernv1.MessageServiceListRequest{Kind: "Depot", Limit: 1})
	if err != nil {
		t.Fatal(err)
	}
	for q, want := range map[*quernv1.MessageServiceListRequest]failure.Reason{
		{Kind: "Nothing"}: failure.UnknownKind, {Status: "stuck"}: failure.InvalidField, {Limit: contents.MaxPage + 1}: failure.InvalidField,
		{After: "?"}: failure.InvalidField, {After: "_____20"}: failure.InvalidField, {Kind: "counter", After: page.GetNext()}: failure.InvalidField,
	} {
		if _, err := n.ListStuck(t.Context(), q); !errors.Is(err, want) {
			t.Errorf("listing {%v} returns %v, want %v", q, err, want)
		}
	}
	for _, count := range []int{0, 1001} {
		if _, err := n.DropMessages(t.Context(), &quernv1.MessageServiceDropRequest{Messages: make([]*quernv1.MessageRef, count)}); !errors.Is(err, failure.InvalidField) {
			t.Errorf("dropping %d messages returns %v", count, err)
		}
	}
}

// TestListingSkipsShardsWithoutStuckMessages lists more shards than one page may read.
func TestListingSkipsShardsWithoutStuckMessages(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory, Shards: 1024, Kinds: []*grains.Kind{faults()}, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close(t.Context())
		if _, err := sends.Call(t.Context(), n, "sender", "receiver"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // a shard that has just started may leave a message to its next sweep
		if found, pages := listStuck(t, n, new(quernv1.MessageServiceListRequest)); len(found) != 1 || pages != 1 {
			t.Errorf("got %d messages on %d pages, want one of each", len(found), pages)
		}
	})
}

// withDepots runs a test on a node with one shard, in which three messages of the grain "kept" are stuck.
func withDepots(t *testing.T, test func(*testing.T, *node.Node, *depots, *faultstore.Store)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		d, store := &depots{got: make(map[string][]int)}, faultstore.Durable(1)
		n, err := node.OpenIn(t.Context(), node.Config{Store: node.StoreMemory, Shards: 1, Kinds: []*grains.Kind{d.kind()}, Logger: slog.New(slog.DiscardHandler)},
			node.Environment{Store: store})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close(t.Context())
		if _, err := post.Call(t.Context(), n, "kept", order{To: "far", Number: 3}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // a shard that has just started may leave a message to its next sweep
		test(t, n, d, store)
	})
}

func TestListingReadsNoRemindersOfOtherGrains(t *testing.T) {
	t.Parallel()
	withDepots(t, func(t *testing.T, n *node.Node, _ *depots, store *faultstore.Store) {
		t.Helper()
		send := func(key string, o order) {
			if _, err := post.Call(t.Context(), n, key, o); err != nil {
				t.Fatal(err)
			}
		}
		for _, key := range []string{"a", "kep", "kept2"} {
			send(key, order{Number: 50, After: time.Hour})
		}
		synctest.Wait()
		var scanned atomic.Int64
		store.OnScan(func(scan faultstore.Scan) error {
			yield := scan.Yield
			scan.Yield = func(key, value []byte) bool {
				scanned.Add(1)
				return yield(key, value)
			}
			return scan.Do()
		})
		if found, _ := listStuck(t, n, new(quernv1.MessageServiceListRequest)); len(found) != 3 || scanned.Load() != 3 {
			t.Errorf("the listing has found %d messages in %d records, want 3 in 3", len(found), scanned.Load())
		}
		for i := range 300 { // more grains than an owner names
			send(fmt.Sprint("many", i), order{To: "far", Number: 1})
		}
		time.Sleep(time.Second)
		if found, _ := listStuck(t, n, &quernv1.MessageServiceListRequest{Limit: 70}); len(found) != 303 {
			t.Errorf("the listing has found %d messages, want 303", len(found))
		}
	})
}

func TestFailedRetryIsNotOvertaken(t *testing.T) {
	t.Parallel()
	withDepots(t, func(t *testing.T, n *node.Node, d *depots, store *faultstore.Store) {
		t.Helper()
		found, _ := listStuck(t, n, new(quernv1.MessageServiceListRequest))
		d.mu.Lock()
		d.open = true
		d.mu.Unlock()
		store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			store.OnCommit(nil)
			return faultstore.Refuse(c)
		})
		for _, want := range []string{"[OVERLOADED CONDITION_FAILED CONDITION_FAILED]", "[]"} {
			out, err := n.RetryMessages(t.Context(), &quernv1.MessageServiceRetryRequest{Messages: refsOf(found)})
			var reasons []string
			for _, f := range out.GetResults().GetFailures() {
				reasons = append(reasons, f.GetReason())
			}
			if err != nil || fmt.Sprint(reasons) != want {
				t.Errorf("retrying returns %v, %v; want the failures %s", out, err, want)
			}
			time.Sleep(time.Second)
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		if got := d.got["kept"]; len(got) < 3 || !slices.IsSorted(got) {
			t.Errorf("the messages were applied in the order %v", got)
		}
	})
}

// TestBuiltInWritesWithIdempotencyKeys checks that a repeat of $retry or $drop gets the first result.
func TestBuiltInWritesWithIdempotencyKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory, Shards: 2, Kinds: []*grains.Kind{faults()}, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close(t.Context())
		// stuckID returns the ID of the only stuck message as JSON, or "" if no message is stuck.
		stuckID := func() string {
			time.Sleep(time.Second) // a shard that has just started may leave a message to its next sweep
			found, _ := listStuck(t, n, new(quernv1.MessageServiceListRequest))
			if len(found) == 0 {
				return ""
			}
			return `"` + found[0].GetRef().GetId() + `"`
		}
		call := func(method, request, idempotencyKey string, want error) {
			t.Helper()
			var reply quernv1.GrainReply
			err := n.Invoke(t.Context(), &handles.Operation{
				Method: invoke.GrainWrite, Key: "sender", IdempotencyKey: idempotencyKey, Reply: &reply,
				Request: &quernv1.GrainCommand{Kind: "Fault", Key: "sender", Method: method, Request: []byte(request), Encoding: quernv1.Encoding_ENCODING_JSON},
			})
			if !errors.Is(err, want) || err == nil && string(reply.GetReply()) != "{}" {
				t.Errorf("%s %s with the key %q returns %q, %v; want the error %v", method, request, idempotencyKey, reply.GetReply(), err, want)
			}
		}
		if _, err := sends.Call(t.Context(), n, "sender", "receiver"); err != nil {
			t.Fatal(err)
		}
		id := stuckID()
		call(invoke.GrainRetry, id, "first", nil)
		call(invoke.GrainRetry, id, "first", nil)
		call(invoke.GrainDrop, id, "first", failure.IDReused)
		id = stuckID() // the message has been refused again
		call(invoke.GrainDrop, id, "second", nil)
		call(invoke.GrainDrop, id, "second", nil)
		call(invoke.GrainDrop, `"0-0"`, "second", failure.IDReused)
		call(invoke.GrainDrop, id, "third", failure.InvalidField)
		call(invoke.GrainDelete, "", "fourth", failure.ConditionFailed)
		if left := stuckID(); left != "" {
			t.Errorf("the message %s is still stuck", left)
		}
	})
}
