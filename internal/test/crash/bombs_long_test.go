//go:build long

package crash

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// minefield is a node or a cluster that runs the kind Bomb, under a supervisor that restarts each process.
type minefield struct {
	t       testing.TB
	addrs   []string
	defused string
	client  *client.Client
	deaths  atomic.Int32

	mu      sync.Mutex
	all     []*nodeproc.Process
	running map[int]*nodeproc.Process
}

// newMinefield starts one node on the embedded store, or several on PostgreSQL.
func newMinefield(tb testing.TB, nodes int) *minefield {
	tb.Helper()
	m := &minefield{t: tb, defused: filepath.Join(tb.TempDir(), "defused"), running: make(map[int]*nodeproc.Process)}
	shared := []string{"--shards", "8", "--http", "127.0.0.1:0"}
	if nodes > 1 {
		consul := testservice.Consul(tb, consulproc.Options{})
		shared = append(shared, "--store", testservice.Postgres(tb).URL(), "--consul", consul.Addr(), "--cluster", "c")
	}
	var supervisors sync.WaitGroup
	folder := tb.TempDir()
	tb.Cleanup(supervisors.Wait)
	for i := range nodes {
		listen := addr(tb)
		m.addrs = append(m.addrs, listen)
		supervisors.Go(func() {
			for tb.Context().Err() == nil {
				data := filepath.Join(folder, strconv.Itoa(i))
				m.supervise(i, data, append([]string{"--data", data, "--node", fmt.Sprint("n", i), "--listen", listen}, shared...))
			}
		})
	}
	tb.Cleanup(func() {
		if tb.Failed() {
			tb.Log(m.logs())
		}
	})
	m.until("the first node accepts calls", func() bool { _, err := m.command("grain", "kinds"); return err == nil })
	m.client = dialWith(tb, strings.Join(m.addrs, ","), client.Options{Patience: patience})
	return m
}

func (m *minefield) supervise(node int, data string, args []string) {
	cmd := exec.CommandContext(m.t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), roleEnv+"="+bombRole, defusedEnv+"="+m.defused, "GOMAXPROCS=1")
	p, err := nodeproc.Run(cmd, data)
	if err != nil {
		return // the test has ended
	}
	m.mu.Lock()
	m.all = append(m.all, p)
	m.running[node] = p
	m.mu.Unlock()
	<-p.Exited()
	m.deaths.Add(1)
	time.Sleep(200 * time.Millisecond)
}

func (m *minefield) logs() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var all strings.Builder
	for _, p := range m.all {
		fmt.Fprintf(&all, "process %d:\n%s\n", p.PID(), withoutStacks(p.Stderr()))
	}
	return all.String()
}

// withoutStacks returns the lines of a process's log that the node has written.
func withoutStacks(log string) string {
	lines := slices.DeleteFunc(strings.Split(log, "\n"), func(line string) bool { return !strings.HasPrefix(line, "time=") })
	return strings.Join(lines, "\n")
}

func (m *minefield) command(args ...string) (string, error) {
	cmd := exec.CommandContext(m.t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), roleEnv+"="+bombRole, "QUERN_ADDR="+strings.Join(m.addrs, ","))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (m *minefield) until(what string, done func() bool) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), patience)
	defer cancel()
	err := poll.Until(ctx, func() bool {
		time.Sleep(300 * time.Millisecond)
		return done()
	})
	if err != nil {
		m.t.Fatalf("timed out after %d deaths, waiting until %s", m.deaths.Load(), what)
	}
}

// checkDeaths checks that at most three processes have died. A single node reads its evidence before it runs a
// handler. In a cluster, the restart races with the next owner's delay, so only BenchmarkLimits is that strict.
// After the fifth death, that delay is over two minutes.
func (m *minefield) checkDeaths() {
	m.t.Helper()
	deaths := m.deaths.Load()
	limit := int32(3)
	figure.AtMost(m.t, "deaths", float64(deaths), float64(limit))
	if len(m.addrs) > 1 {
		limit = 5
	}
	if deaths > limit {
		m.t.Errorf("%d processes died, want at most %d", deaths, limit)
	}
}

// count waits until a grain has counted to n.
func (m *minefield) count(key string, n int) {
	m.t.Helper()
	m.until(fmt.Sprint(key, " has counted to ", n), func() bool {
		got, err := countOfBomb.Call(m.t.Context(), m.client, key, struct{}{})
		return err == nil && got == n
	})
}

// load runs innocent calls, each of which sends a message. One caller uses the culprit's shard. The
// returned function ends the load, and checks that each call and each message was applied once.
func (m *minefield) load() (check func()) {
	var stop atomic.Bool
	var callers sync.WaitGroup
	keys := []string{"{culprit}", "a", "b", "c", "d", "e", "f", "g"}
	calls := make([]int, len(keys))
	for i, key := range keys {
		callers.Go(func() {
			for ; !stop.Load(); time.Sleep(20 * time.Millisecond) {
				if _, err := addToBomb.Call(m.t.Context(), m.client, key, 1); err != nil {
					m.t.Errorf("an innocent call failed: %v", err)
					return
				}
				calls[i]++
			}
		})
	}
	m.t.Cleanup(callers.Wait)
	m.until("the load has reached all shards", func() bool {
		n, err := countOfBomb.Call(m.t.Context(), m.client, "a+", struct{}{})
		return err == nil && n > 40
	})
	return func() {
		m.t.Helper()
		stop.Store(true)
		callers.Wait()
		for i, key := range keys {
			m.count(key, calls[i])
			m.count(key+"+", calls[i])
		}
	}
}

// bombs are the ways to reach a handler that ends the process. A call returns its error.
var bombs = []struct {
	name   string
	isCall bool
	plant  func(ctx context.Context, c *client.Client) error
}{
	{"call", true, func(ctx context.Context, c *client.Client) error {
		_, err := explode.Call(ctx, c, "culprit", "stack")
		return err
	}},
	{"slow call", true, func(ctx context.Context, c *client.Client) error {
		_, err := explodeSlowly.Call(ctx, c, "culprit", "fatal")
		return err
	}},
	{"transaction", true, func(ctx context.Context, c *client.Client) error {
		txn := handles.NewTxn(c, "home")
		addToBomb.In(txn, "home", 0)
		explode.In(txn, "culprit", "fatal")
		return txn.Commit(ctx)
	}},
	{"message in the shard", false, func(ctx context.Context, c *client.Client) error {
		_, err := sendBomb.Call(ctx, c, "{culprit}sender", "stack")
		return err
	}},
	{"message between shards", false, func(ctx context.Context, c *client.Client) error {
		_, err := sendBomb.Call(ctx, c, "home", "fatal")
		return err
	}},
	{"reminder", false, func(ctx context.Context, c *client.Client) error {
		_, err := remindBomb.Call(ctx, c, "culprit", "fatal")
		return err
	}},
	{"task", false, func(ctx context.Context, c *client.Client) error {
		_, err := lightBomb.Call(ctx, c, "culprit", "stack")
		return err
	}},
}

func TestBadHandlerKillsFewProcesses(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		for _, bomb := range bombs {
			t.Run(strconv.Itoa(nodes)+"/"+bomb.name, func(t *testing.T) {
				t.Parallel()
				m := newMinefield(t, nodes)
				check := m.load()
				began := time.Now()
				err := bomb.plant(t.Context(), m.client)
				if bomb.isCall != (err != nil) || (err != nil && !strings.Contains(err.Error(), "has crashed nodes")) {
					t.Fatalf("after %d deaths, the call returned %v", m.deaths.Load(), err)
				}
				m.until("top names the handler", func() bool {
					out, err := m.command("top", "--check")
					return err != nil && strings.Contains(out, "crashes the node") && strings.Contains(out, "culprit") && strings.Contains(out, "Bomb/Explode")
				})
				took := time.Since(began)
				remedy := []string{"grain", "retry", "--all", "--error", "CRASHES_NODE"}
				if bomb.isCall {
					remedy = []string{"grain", "retry", "Bomb", "culprit", "calls"}
					if bomb.plant(t.Context(), m.client) == nil {
						t.Error("an equal call was not refused")
					}
				}
				check()
				if !strings.Contains(m.logs(), "key=culprit") {
					t.Error("no log names the grain")
				}
				m.fix(remedy)
				if bomb.isCall {
					if err := bomb.plant(t.Context(), m.client); err != nil {
						t.Fatal(err)
					}
				}
				m.count("culprit", 1)
				t.Logf("top named the handler after %v", took.Round(time.Second))
				m.checkDeaths()
			})
		}
	}
}

// TestRepeatedCommandKillsFewProcesses repeats a command in a busy shard. The command does not wait for the
// next owner, so no try says that it is resent.
func TestRepeatedCommandKillsFewProcesses(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		t.Run(strconv.Itoa(nodes), func(t *testing.T) {
			t.Parallel()
			m := newMinefield(t, nodes)
			check := m.load()
			m.until("the call is refused", func() bool {
				before, _ := countOfBomb.Call(t.Context(), m.client, "{culprit}", struct{}{})
				m.until("the shard has been busy", func() bool {
					n, _ := countOfBomb.Call(t.Context(), m.client, "{culprit}", struct{}{})
					return n > before+50
				})
				out, _ := m.command("grain", "call", "Bomb/Explode", "culprit", `"stack"`, "--timeout", "200ms")
				return strings.Contains(out, "has crashed nodes")
			})
			check()
			m.checkDeaths()
			out, err := m.command("top", "--check")
			if err == nil || !strings.Contains(out, "Bomb/Explode on Bomb/culprit crashes the node") {
				t.Errorf("%d processes died, and top says:\n%s", m.deaths.Load(), out)
			}
		})
	}
}

// BenchmarkCallsAfterAKill compares the rates of 64 callers at first, after a restart and after a kill.
func BenchmarkCallsAfterAKill(b *testing.B) {
	m := newMinefield(b, 1)
	rate := func() int32 {
		m.count("nobody", 0)
		var calls atomic.Int32
		var callers sync.WaitGroup
		end := time.Now().Add(2 * time.Second)
		for i := range 64 {
			callers.Go(func() {
				for ; time.Now().Before(end); calls.Add(1) {
					if _, err := addToBomb.Call(b.Context(), m.client, strconv.Itoa(i), 0); err != nil {
						b.Error(err)
						return
					}
				}
			})
		}
		callers.Wait()
		return calls.Load() / 2
	}
	usual := rate()
	m.end(0, os.Interrupt)
	restarted := rate()
	m.end(0, os.Kill)
	killed := rate()
	b.ReportMetric(float64(usual), "calls/s")
	figure.AtLeast(b, "restarted/usual", float64(restarted)/float64(usual), 2.0/3)
	figure.AtLeast(b, "killed/usual", float64(killed)/float64(usual), 2.0/3)
}

func TestMessageThatLeavesNoEvidenceIsDelayed(t *testing.T) {
	t.Parallel()
	for way, nodes := range map[string]int{"exit": 3, "memory": 1} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			m := newMinefield(t, nodes)
			check := m.load()
			if _, err := sendBomb.Call(t.Context(), m.client, "home", way); err != nil {
				t.Fatal(err)
			}
			m.until("top names the suspect", func() bool {
				out, _ := m.command("top", "--check")
				return strings.Contains(out, "Bomb/Explode on Bomb/culprit is a suspect")
			})
			m.fix([]string{"grain", "kinds"})
			m.count("culprit", 1)
			check()
		})
	}
}

// end sends a signal to a node, and waits until the next process of that node is ready.
func (m *minefield) end(node int, signal os.Signal) {
	m.t.Helper()
	old := m.process(node)
	if err := old.Signal(signal); err != nil {
		m.t.Fatal(err)
	}
	m.until("the process has been replaced", func() bool { return m.process(node) != old })
	if _, err := m.process(node).Ready(m.t.Context()); err != nil {
		m.t.Fatal(err)
	}
}

func (m *minefield) process(node int) *nodeproc.Process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.running[node]
}

// fix makes the handlers behave, and runs a command until it succeeds.
func (m *minefield) fix(command []string) {
	m.t.Helper()
	if err := os.WriteFile(m.defused, nil, 0o600); err != nil {
		m.t.Fatal(err)
	}
	m.until("the remedy works", func() bool { _, err := m.command(command...); return err == nil })
}

func TestKillsStopNoHandler(t *testing.T) {
	t.Parallel()
	for nodes, pause := range map[int]time.Duration{1: 150 * time.Millisecond, 3: time.Second} {
		t.Run(strconv.Itoa(nodes), func(t *testing.T) {
			t.Parallel()
			m := newMinefield(t, nodes)
			check := m.load()
			for i := range 12 / nodes {
				time.Sleep(pause * time.Duration(i+3))
				m.process(i % nodes).Kill()
			}
			check()
			if strings.Contains(m.logs(), "crashes the node") {
				t.Error("a harmless handler was stopped")
			}
			t.Logf("%d kills, %d suspects", m.deaths.Load(), strings.Count(m.logs(), "delaying a handler"))
		})
	}
}
