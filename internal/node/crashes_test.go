package node_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/reach"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

var (
	detonate       = grains.Write[bool, int]("Mine", "Detonate")
	detonateSlowly = grains.Write[bool, int]("Mine", "DetonateSlowly")
	layMine        = grains.Write[string, int]("Mine", "Lay")
	layMineSlowly  = grains.Write[string, int]("Mine", "LaySlowly")
	fuse           = grains.NewTask[bool, int]("Mine", "DetonateLater")
	readMine       = grains.Read[int, int]("Mine", "Count")
)

// minefield runs a node whose handlers can crash it. After such a crash, the store takes no commit until
// the node has been replaced.
type minefield struct {
	t       *testing.T
	n       *node.Node
	store   *faultstore.Store
	program *grains.Kind // replaces the usual handlers, unless it is nil
	crashed atomic.Bool
	defused atomic.Bool
	crashes int
	exits   bool // a crash leaves no crash output
	// unmarked is the number of further crashes that may happen before the handler gets a mark.
	unmarked int

	evidence     sync.Mutex // a goroutine that outlives its handler can read the directories
	dir, nextDir string     // for the evidence of the current and the next process
}

// leaveEvidence copies the files that a process leaves if it ends now, either silently or with a panic of this goroutine.
func leaveEvidence(t *testing.T, from, to string, panics bool) {
	t.Helper()
	traces, _ := os.ReadFile(filepath.Join(from, "traces")) // missing before the first loss
	err := os.WriteFile(filepath.Join(to, "traces"), traces, 0o600)
	if err == nil && panics {
		err = os.WriteFile(filepath.Join(to, "output"), append([]byte("panic: boom\n\n"), debug.Stack()...), 0o600)
	}
	if err != nil {
		t.Error(err)
	}
}

func (m *minefield) detonate(n *int, live bool) (int, error) {
	if live && !m.defused.Load() {
		m.store.OnCommit(faultstore.Refuse)
		if !m.crashed.Swap(true) {
			m.evidence.Lock()
			defer m.evidence.Unlock()
			leaveEvidence(m.t, m.dir, m.nextDir, !m.exits)
		}
		return 0, errors.New("the process has ended")
	}
	*n++
	return *n, nil
}

func (m *minefield) open() {
	lay := func(t *grains.Turn, how string) (int, error) {
		switch how {
		case "reminder":
			detonate.Send(t, t.Key(), true, grains.After(time.Minute))
		case "nothing":
			return 1, nil
		case "harmless":
			layMine.Send(t, "culprit", "nothing")
		case "task":
			fuse.Start(t, true, grains.Attempts(1))
		case "backlog", "harmless backlog":
			for i := range 100 {
				detonate.Send(t, "culprit", i == 70 && how == "backlog")
			}
		default:
			detonate.Send(t, "culprit", true)
		}
		return 0, nil
	}
	mines := grains.New("Mine",
		grains.OnWrite(detonate, func(n *int, _ *grains.Turn, live bool) (int, error) { return m.detonate(n, live) }),
		grains.OnWrite(detonateSlowly, func(n *int, _ *grains.SlowTurn, live bool) (int, error) { return m.detonate(n, live) }),
		grains.OnWrite(layMine, func(_ *int, t *grains.Turn, how string) (int, error) { return lay(t, how) }),
		grains.OnWrite(layMineSlowly, func(_ *int, t *grains.SlowTurn, _ string) (int, error) {
			detonate.Send(t, "culprit", true)
			return 0, nil
		}),
		grains.OnTask(fuse, func(_ *grains.TaskTurn, live bool) (int, error) { return m.detonate(new(int), live) },
			func(n *int, _ *grains.Turn, r grains.Result[bool, int]) error {
				*n += r.Reply
				return nil
			}),
		grains.OnRead(readMine, func(n *int, _ *grains.View, _ int) (int, error) { return *n, nil }))
	cfg := node.Config{Store: node.StoreMemory, Shards: 2, Kinds: []*grains.Kind{cmp.Or(m.program, mines)}, Logger: slog.New(slog.DiscardHandler)}
	m.evidence.Lock()
	m.dir, m.nextDir = m.nextDir, m.t.TempDir()
	m.evidence.Unlock()
	env := node.Environment{Store: lastingStore{m.store}, Runtime: func(c *actors.Config) { c.CountsCrashes, c.CrashFiles = true, node.CrashFilesIn(m.dir) }}
	if m.program != nil {
		m.store.OnCommit(m.commitSlowly)
	}
	var err error
	m.n, err = node.OpenIn(m.t.Context(), cfg, env)
	if err != nil {
		m.t.Fatal(err)
	}
}

// offerJoints replaces the node by one whose store writes joints, or does not.
func (m *minefield) offerJoints(offer bool) {
	if err := m.n.Close(m.t.Context()); err != nil {
		m.t.Fatal(err)
	}
	m.store.OfferJoints(offer)
	m.open()
}

// restart waits, and replaces the node if it has crashed by then.
func (m *minefield) restart(after time.Duration) bool {
	for end := time.Now().Add(after); time.Now().Before(end) && !m.crashed.Load(); {
		time.Sleep(time.Second)
	}
	if !m.crashed.Load() {
		return false
	}
	m.crashes++
	if m.crashes > 7 || (m.crashes > 2+m.unmarked && !m.exits) {
		m.t.Fatalf("the node has crashed %d times", m.crashes)
	}
	_ = m.n.Close(m.t.Context()) // the store refuses its commits
	m.crashed.Store(false)
	m.store.OnCommit(nil)
	m.open()
	return true
}

// call sends a call again after each crash that has left it without a result, as a client does.
func (m *minefield) call(try func(context.Context, *node.Node) error) error {
	resent := callinfo.With(m.t.Context(), &callinfo.Info{Resent: true})
	err := try(m.t.Context(), m.n)
	for m.restart(time.Second) && err != nil {
		err = try(resent, m.n)
	}
	return err
}

func (m *minefield) retry(id string) {
	m.t.Helper()
	m.defused.Store(true)
	command := &quernv1.GrainCommand{Kind: "Mine", Key: "culprit", Method: invoke.GrainRetry, Request: []byte(`"` + id + `"`), Encoding: quernv1.Encoding_ENCODING_JSON}
	if err := m.n.Invoke(m.t.Context(), &handles.Operation{Method: invoke.GrainWrite, Key: "culprit", Request: command, Reply: new(quernv1.GrainReply)}); err != nil {
		m.t.Fatal(err)
	}
}

func (m *minefield) wantCount(want int) {
	m.t.Helper()
	m.restart(5 * time.Second)
	if got, err := readMine.Call(m.t.Context(), m.n, "culprit", 0); got != want || err != nil {
		m.t.Fatalf("the grain has counted %d, %v; want %d", got, err, want)
	}
}

func inMinefield(t *testing.T, name string, test func(*testing.T, *minefield)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			m := &minefield{t: t, store: faultstore.Durable(2)}
			m.open()
			defer func() { _ = m.n.Close(t.Context()) }()
			test(t, m)
		})
	})
}

func TestCallThatCrashesTheNodeIsRefused(t *testing.T) {
	t.Parallel()
	inTxn := func(home string) func(context.Context, *node.Node) error {
		return func(ctx context.Context, n *node.Node) error {
			txn := handles.NewTxn(n, home)
			detonate.In(txn, "culprit", true)
			return txn.Commit(ctx)
		}
	}
	besideOthers := func(home string) func(context.Context, *node.Node) error {
		return func(ctx context.Context, n *node.Node) error {
			txn := handles.NewTxn(n, home)
			detonate.In(txn, "culprit", true)
			detonate.In(txn, "{culprit}neighbor", false)
			detonate.In(txn, elsewhere, false)
			return txn.Commit(ctx)
		}
	}
	for name, try := range map[string]func(context.Context, *node.Node) error{
		"ordinary": func(ctx context.Context, n *node.Node) error {
			_, err := detonate.Call(ctx, n, "culprit", true)
			return err
		},
		"slow": func(ctx context.Context, n *node.Node) error {
			_, err := detonateSlowly.Call(ctx, n, "culprit", true)
			return err
		},
		"retried by the program": func(_ context.Context, n *node.Node) error {
			_, err := detonate.Call(context.Background(), n, "culprit", true)
			return err
		},
		"in the home": inTxn("culprit"),
		"in a hold":   inTxn(elsewhere),

		"in a joint":                inTxn(elsewhere),
		"in a joint, beside others": besideOthers(elsewhere),
		"in a joint, in the home":   besideOthers("culprit"),
		"in a joint, retried by the program": func(_ context.Context, n *node.Node) error {
			return besideOthers(elsewhere)(context.Background(), n)
		},
	} {
		inMinefield(t, name, func(t *testing.T, m *minefield) {
			m.offerJoints(strings.HasPrefix(name, "in a joint"))
			err := m.call(try)
			if !errors.Is(err, failure.HandlerFailed) || m.crashes != 2 || !strings.Contains(err.Error(), "has crashed nodes") {
				t.Fatalf("after %d crashes, the call returned %v", m.crashes, err)
			}
			time.Sleep(40 * time.Second)
			if _, err := detonate.Call(t.Context(), m.n, "culprit", false); err != nil {
				t.Errorf("another request to the same method: %v", err)
			}
			if err := m.call(try); !errors.Is(err, failure.HandlerFailed) {
				t.Errorf("an equal call returned %v", err)
			}
			if found := problemsOf(t, m.n); !strings.Contains(found, "Mine/Detonate") || !strings.Contains(found, "culprit") {
				t.Errorf("the findings do not name the call: %s", found)
			}
			m.retry("calls")
			if err := m.call(try); err != nil || strings.Contains(problemsOf(t, m.n), "crashes") {
				t.Errorf("after the release, the call returned %v, or is still reported", err)
			}
			m.wantCount(2)
		})
	}
}

func TestMessageThatCrashesTheNodeIsParked(t *testing.T) {
	t.Parallel()
	lays := func(key, how string) func(context.Context, *node.Node) error {
		return func(ctx context.Context, n *node.Node) error {
			_, err := layMine.Call(ctx, n, key, how)
			return err
		}
	}
	// Such a call does not say that it was resent, so it gets no mark.
	retries := func(key string) func(context.Context, *node.Node) error {
		return func(_ context.Context, n *node.Node) error {
			ctx := context.Background()
			if err := lays(elsewhere, "harmless")(ctx, n); err != nil { // loads the receiver and its inbox
				return err
			}
			time.Sleep(50 * time.Millisecond)
			return lays(key, "")(ctx, n)
		}
	}
	for name, row := range map[string]struct {
		lay           func(context.Context, *node.Node) error
		before, after int // the harmless messages around the bad one
	}{
		"in the shard":   {lay: lays("culprit", "")},
		"between shards": {lay: lays(elsewhere, "")},
		"reminder":       {lay: lays("culprit", "reminder")},
		"task":           {lay: lays("culprit", "task")},
		"in a backlog":   {lay: lays(elsewhere, "backlog"), before: 70, after: 29},

		"in the shard, retried by the program":  {lay: retries("culprit")},
		"running ahead, retried by the program": {lay: retries(elsewhere)},

		"from a slow handler": {lay: func(ctx context.Context, n *node.Node) error {
			_, err := layMineSlowly.Call(ctx, n, "culprit", "")
			return err
		}},
		"from a hold": {lay: func(ctx context.Context, n *node.Node) error {
			txn := handles.NewTxn(n, elsewhere).IdempotencyKey("once")
			layMine.In(txn, "culprit", "")
			return txn.Commit(ctx)
		}},
	} {
		inMinefield(t, name, func(t *testing.T, m *minefield) {
			m.offerJoints(strings.HasPrefix(name, "running ahead"))
			if strings.HasSuffix(name, "retried by the program") {
				m.unmarked = 1
			}
			if err := m.call(row.lay); err != nil {
				t.Fatal(err)
			}
			for restarted := true; restarted; {
				restarted = m.restart(70 * time.Second)
			}
			m.wantCount(row.before)
			m.restart(5 * time.Minute)
			m.wantCount(row.before) // the later messages wait
			stuck, err := m.n.ListStuck(t.Context(), new(quernv1.MessageServiceListRequest))
			if err != nil || len(stuck.GetMessages()) != 1 || !strings.Contains(stuck.GetMessages()[0].GetError(), "CRASHES_NODE: Mine/Detonate") {
				t.Fatalf("after %d crashes, the stuck messages are %v, %v", m.crashes, stuck, err)
			}
			if found := problemsOf(t, m.n); !strings.Contains(found, "Mine/culprit crashes the node: Mine/Detonate") {
				t.Errorf("the findings do not name the message: %s", found)
			}
			m.retry(stuck.GetMessages()[0].GetRef().GetId())
			m.wantCount(row.before + row.after + 1)
		})
	}
}

func TestHandlerThatExitsIsOnlyDelayed(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"call", "transaction", "message", "reminder", "task"} {
		inMinefield(t, how, func(t *testing.T, m *minefield) {
			m.exits = true
			m.offerJoints(true)
			ctx, err := t.Context(), errors.New("not sent")
			try := func() {
				switch {
				case err == nil:
				case how == "call":
					_, err = detonate.Call(ctx, m.n, "culprit", true)
				case how == "transaction":
					txn := handles.NewTxn(m.n, elsewhere)
					detonate.In(txn, "culprit", true)
					err = txn.Commit(ctx)
				default:
					_, err = layMine.IdempotencyKey("once").Call(ctx, m.n, "culprit", how)
				}
				ctx = callinfo.With(t.Context(), &callinfo.Info{Resent: true}) //nolint:fatcontext // it does not nest
				m.restart(time.Second)
			}
			for m.crashes < 4 {
				try()
			}
			for range 20 {
				try()
			}
			if found := problemsOf(t, m.n); m.crashes != 4 || !strings.Contains(found, "on Mine/culprit is a suspect") {
				t.Errorf("after %d crashes, the findings are: %s", m.crashes, found)
			}
			m.defused.Store(true)
			for range 40 {
				try()
			}
			m.wantCount(1)
			if found := problemsOf(t, m.n); strings.Contains(found, "suspect") {
				t.Errorf("after a success, the findings are: %s", found)
			}
		})
	}
}

// TestMessagesWaitBehindASuspect sends more messages than an inbox accepts while its handler is failing.
func TestMessagesWaitBehindASuspect(t *testing.T) {
	t.Parallel()
	inMinefield(t, "exits", func(t *testing.T, m *minefield) {
		m.exits = true
		lay := func(id, how string) {
			err := m.call(func(ctx context.Context, n *node.Node) error {
				_, err := layMine.IdempotencyKey(id).Call(ctx, n, elsewhere, how)
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		lay("suspect", "message")
		for m.crashes < 4 && m.restart(time.Minute) {
		}
		m.defused.Store(true)
		for i := range 12 {
			lay(strconv.Itoa(i), "harmless backlog")
		}
		m.wantCount(0)
		m.restart(time.Minute)
		m.wantCount(1201)
	})
}

func TestMethodThatAScriptRepeatsIsNamed(t *testing.T) {
	t.Parallel()
	inMinefield(t, "exit", func(t *testing.T, m *minefield) {
		m.exits = true
		for range 2 {
			m.wantCount(0)
			_, _ = detonate.Call(t.Context(), m.n, "culprit", true)
			m.restart(0)
		}
		if found := problemsOf(t, m.n); strings.Count(found, "suspect") != 1 || !strings.Contains(found, "Mine/Detonate on") {
			t.Errorf("the findings are: %s", found)
		}
	})
}

func TestKillsCostCallsNoCommit(t *testing.T) {
	t.Parallel()
	inMinefield(t, "five", func(t *testing.T, m *minefield) {
		m.exits = true
		m.wantCount(0)
		for range 5 {
			_ = m.blowUp(true)
			m.restart(0)
			m.quiesce()
			var commits atomic.Int32
			m.store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
				commits.Add(1)
				return c.Do()
			})
			cost := func(call func() (int, error)) int32 {
				for range 100 {
					if _, err := call(); err != nil {
						t.Fatal(err)
					}
				}
				m.quiesce()
				return commits.Swap(0)
			}
			reads := cost(func() (int, error) { return readMine.Call(t.Context(), m.n, "culprit", 0) })
			writes := cost(func() (int, error) { return detonate.Call(t.Context(), m.n, "culprit", false) })
			if reads != 0 || writes != 100 {
				t.Errorf("after %d kills, 100 reads cost %d commits, and 100 writes %d", m.crashes, reads, writes)
			}
		}
	})
}

func TestOneKillCostsMessagesNoCommit(t *testing.T) {
	t.Parallel()
	inMinefield(t, "one", func(t *testing.T, m *minefield) {
		m.exits = true
		m.offerJoints(true)
		m.wantCount(0)
		_ = m.blowUp(true)
		m.restart(0)
		for range 10 {
			if _, err := layMine.Call(t.Context(), m.n, elsewhere, "harmless"); err != nil {
				t.Fatal(err)
			}
			m.quiesce()
		}
		if n := m.n.Metrics().GetOrCreateGauge(string(reach.MessageAhead), nil).Get(); m.crashes != 1 || n != 10 {
			t.Errorf("after %d kills, %v of 10 messages have run ahead", m.crashes, n)
		}
	})
}

func TestOnlyANodeReportsALoss(t *testing.T) {
	t.Parallel()
	inMinefield(t, "caller", func(t *testing.T, m *minefield) {
		command := &quernv1.GrainCommand{Kind: "Mine", Key: "k", Method: "$loss", Request: []byte("{}")}
		err := m.n.Invoke(t.Context(), &handles.Operation{Method: invoke.GrainRead, Key: "k", Request: command, Reply: new(quernv1.GrainReply)})
		if !errors.Is(err, failure.UnknownMethod) {
			t.Errorf("the call returned %v", err)
		}
	})
}

func TestOrderlyRestartCostsCallsNoCommit(t *testing.T) {
	t.Parallel()
	inMinefield(t, "read", func(t *testing.T, m *minefield) {
		m.wantCount(0)
		if err := m.n.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		m.open()
		synctest.Wait()
		defer m.store.HoldCommits()()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := readMine.Call(ctx, m.n, "culprit", 0); err != nil {
			t.Errorf("a read waits for a commit: %v", err)
		}
	})
}

// elsewhere is a key that is not in the shard of the key "culprit".
var elsewhere = func() string {
	key := "a"
	for keyspace.Shard(key, 2) == keyspace.Shard("culprit", 2) {
		key += "a"
	}
	return key
}()
