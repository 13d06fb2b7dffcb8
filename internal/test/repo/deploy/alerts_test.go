//go:build system

package deploy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	engine "github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/internal/wire/op"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This is the timeout for events that take only seconds on an idle machine.
const patience = 3 * time.Minute

var (
	alertName = regexp.MustCompile(`- alert: (\w+)`)
	waits     = regexp.MustCompile(`(?m)^ +for: \w+\n`)
	window    = regexp.MustCompile(`\[\w+\]`)
)

// rules returns the rules in deploy/alerts.yaml and their names. To make the alerts fire
// quickly, the function removes the "for" clauses and shortens all ranges to 10 seconds.
func rules(t *testing.T) (text []byte, names map[string]bool) {
	t.Helper()
	text = []byte(read(t, "../../../../deploy/alerts.yaml"))
	names = map[string]bool{}
	for _, found := range alertName.FindAllSubmatch(text, -1) {
		names[string(found[1])] = true
	}
	return window.ReplaceAll(waits.ReplaceAll(text, nil), []byte("[10s]")), names
}

var (
	breaks  = grains.Write[int, int]("Fault", "Break")
	refuses = grains.Write[int, int]("Fault", "Refuse")
	sends   = grains.Write[int, int]("Fault", "Send")
	dawdles = grains.Write[int, int]("Fault", "Dawdle")
)

// faults returns a kind whose handlers panic, refuse messages, or block their shard until the given
// function returns.
func faults(block func()) *grains.Kind {
	return grains.New("Fault",
		grains.OnWrite(breaks, func(*int, *grains.Turn, int) (int, error) { panic("a defect") }),
		grains.OnWrite(refuses, func(*int, *grains.Turn, int) (int, error) { return 0, failure.Refusal("NO") }),
		grains.OnWrite(sends, func(_ *int, t *grains.Turn, _ int) (int, error) { refuses.Send(t, "other", 0); return 0, nil }),
		grains.OnWrite(dawdles, func(n *int, _ *grains.Turn, _ int) (int, error) {
			block()
			*n++
			return 0, nil
		}),
	)
}

func open(t *testing.T, c quern.Config) *quern.Node {
	t.Helper()
	c.Listen, c.HTTP = "127.0.0.1:0", "127.0.0.1:0"
	node, err := quern.Open(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.Background()) }) // fails if the node has lost its store
	return node
}

// openDamaged returns a node whose backup has found a damaged table.
func openDamaged(t *testing.T) *quern.Node {
	t.Helper()
	dir := t.TempDir()
	n := open(t, quern.Config{DataDir: dir, Shards: 8})
	tables, err := filepath.Glob(filepath.Join(dir, "states", "*.sst"))
	for _, table := range tables {
		err = errors.Join(err, os.Truncate(table, 10))
	}
	if _, failed := n.Backup(t.Context(), t.TempDir()); err != nil || failed == nil {
		t.Fatalf("the tables %v are not damaged: %v", tables, err)
	}
	return n
}

// holdForever holds a counter for an attempt of a future epoch, about which no home gives an answer.
func holdForever(t *testing.T, n *quern.Node) {
	t.Helper()
	get := &quernv1.TransactionOperation_CounterGet{CounterGet: &quernv1.CounterServiceGetRequest{Key: "held"}}
	txn, _ := proto.Marshal(&quernv1.TransactionServiceCommitRequest{Operations: []*quernv1.TransactionOperation{{Operation: get}}})
	step := &quernv1.HoldPrepare{Attempt: &storev1.Attempt{Home: "home", Number: 1 << 63}, Transaction: txn, Steps: []uint32{0}}
	in := &quernv1.HoldRequest{Kind: handles.KindCounter, Key: "held", Step: &quernv1.HoldRequest_Prepare{Prepare: step}}
	if err := n.Invoke(t.Context(), &handles.Operation{Method: op.Hold, Key: "held", Request: in, Reply: new(quernv1.HoldResponse)}); err != nil {
		t.Fatal(err)
	}
}

// room returns the free disk space in bytes.
func room(t *testing.T) int64 {
	t.Helper()
	var disk unix.Statfs_t
	if err := unix.Statfs(t.TempDir(), &disk); err != nil {
		t.Fatal(err)
	}
	return int64(disk.Bavail) * disk.Bsize
}

// openLone opens a single node with a low resident limit. The node's certificate and the user in
// the node's access file both expire soon. The handler of Fault/Dawdle blocks from one scrape of the
// node's metrics to the next. The node's backup directory cannot be created.
func openLone(t *testing.T) (node *quern.Node, access string) {
	t.Helper()
	var scrapes atomic.Int64
	block := func() {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		before := scrapes.Load()
		_ = poll.Until(ctx, func() bool { return scrapes.Load() >= before+2 }) // after an error, the alert does not fire
	}
	folder := t.TempDir()
	cert, key := testcert.New(t, "test").Ending(t, "localhost").Write(t, folder, "node")
	access = testcert.Replace(t, filepath.Join(folder, "access.yaml"), fmt.Appendf(nil,
		"enforce: false\nusers: {ann: {certificate: ann, until: %s, rights: [operate]}}", time.Now().Add(48*time.Hour).Format(time.DateOnly)))
	data := t.TempDir() // a node whose target for backups is unusable starts only if its store exists
	created, err := quern.Open(t.Context(), quern.Config{DataDir: data, Shards: 8})
	if err == nil {
		err = created.Close(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	node = open(t, quern.Config{
		DataDir: data, Shards: 8, ResidentLimit: 1000, Kinds: []*grains.Kind{faults(block)},
		TLSCert: cert, TLSKey: key, AllowPlaintext: true, Access: access, BackupDir: filepath.Join(cert, "backups"), BackupEvery: time.Minute,
		BackupContinuous: true,
	})
	node.Metrics().RegisterMetricsWriter(func(io.Writer) { scrapes.Add(1) })
	return node, access
}

// openAhead opens a node whose store has been written while the clock was a day ahead.
func openAhead(t *testing.T) *quern.Node {
	t.Helper()
	cfg := quern.Config{DataDir: t.TempDir(), Shards: 1}
	tomorrow := func() time.Time { return time.Now().Add(24 * time.Hour) }
	wrong, err := engine.OpenIn(t.Context(), engine.Config{DataDir: cfg.DataDir, Shards: 1}, engine.Environment{TimeOfDay: tomorrow})
	if err != nil {
		t.Fatal(err)
	}
	_, err = handles.NewCounter(wrong, "k").Add(t.Context(), 1)
	if err := errors.Join(err, wrong.Close(t.Context())); err != nil {
		t.Fatal(err)
	}
	return open(t, cfg)
}

// A member is a single-node cluster and its services.
type member struct {
	node     *quern.Node
	consul   *consulproc.Process
	postgres *pgproc.Server
}

// openMember opens a member whose database commits slowly.
func openMember(t *testing.T) member {
	t.Helper()
	m := member{consul: testservice.Consul(t, consulproc.Options{}), postgres: testservice.Postgres(t, "commit_delay=100000", "commit_siblings=0")}
	m.node = open(t, quern.Config{Store: m.postgres.URL(), Consul: m.consul.Addr(), Cluster: "test", Shards: 8})
	return m
}

// openReplicas opens a replicated cluster of three nodes, closes one node, and returns one of the
// two running nodes.
func openReplicas(t *testing.T, consul string) *quern.Node {
	t.Helper()
	var nodes [3]*quern.Node
	var opening sync.WaitGroup
	for i := range nodes {
		opening.Go(func() {
			nodes[i] = open(t, quern.Config{Consul: consul, Cluster: "replicas", Node: strconv.Itoa(i), DataDir: t.TempDir(), Shards: 8})
		})
	}
	opening.Wait()
	if t.Failed() {
		t.FailNow()
	}
	if err := nodes[2].Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	return nodes[0]
}

// turnClock sets the database's clock an hour ahead.
func (m member) turnClock(t *testing.T) {
	t.Helper()
	c, err := pgx.Connect(t.Context(), m.postgres.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())
	_, err = c.Exec(t.Context(), `CREATE OR REPLACE FUNCTION pg_catalog.clock_timestamp() RETURNS timestamptz
		LANGUAGE sql AS $$ SELECT statement_timestamp() + interval '1 hour' $$`)
	if err != nil {
		t.Fatal(err)
	}
}

// overload makes more calls for a second than the node can answer in time, and returns the error of one of them.
func overload(ctx context.Context, n *quern.Node) error {
	errs := make([]error, 200)
	var callers sync.WaitGroup
	for i := range errs {
		callers.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
			defer cancel()
			_, errs[i] = dawdles.Call(ctx, n, "k", 0)
		})
		time.Sleep(5 * time.Millisecond)
	}
	callers.Wait()
	return errs[len(errs)/2]
}

// TestAlertsFire causes the condition of each alert and checks that the alert fires.
func TestAlertsFire(t *testing.T) {
	t.Parallel()
	text, missing := rules(t)
	lone, access := openLone(t)
	full := open(t, quern.Config{DataDir: t.TempDir(), Shards: 8, MinFreeBytes: 2 * room(t)})
	m := openMember(t)
	busy := open(t, quern.Config{Store: quern.StoreMemory, Shards: 1, Kinds: []*grains.Kind{faults(func() { time.Sleep(20 * time.Millisecond) })}})
	gone := open(t, quern.Config{Store: quern.StoreMemory, Shards: 8})
	forgetful := open(t, quern.Config{Store: quern.StoreMemory, Consul: m.consul.Addr(), Cluster: "forgetful", Shards: 8})
	crowded := openCrowded(t)
	nodes := []string{openCrashed(t).HTTPAddr(), openHanging(t).HTTPAddr(), openSick(t, m.consul.Addr()), crowded.HTTPAddr(), openStalled(t).HTTPAddr()}
	for _, n := range []*quern.Node{lone, full, m.node, gone, forgetful, openAhead(t), openReplicas(t, m.consul.Addr())} {
		nodes = append(nodes, n.HTTPAddr())
	}
	nodes = append(nodes, busy.HTTPAddr(), openDamaged(t).HTTPAddr())
	if err := gone.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	p := start(t, text, nodes...)
	p.await(t, func() bool { return p.has(t, "quern_placement_shards") })

	if err := forgetful.PauseGrains(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := forgetful.SetReadOnly(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	testcert.Replace(t, access, []byte("users: nobody knows"))
	m.turnClock(t)
	holdForever(t, lone)
	// The following faults are repeated until their alerts fire. The conditions of the other
	// alerts persist by themselves.
	keys := 0
	causes := map[string]func(context.Context) error{
		"QuernDefect":      func(ctx context.Context) error { _, err := breaks.Call(ctx, lone, "k", 0); return err },
		"QuernHandlerSlow": func(ctx context.Context) error { _, err := dawdles.Call(ctx, lone, "k", 0); return err },
		"QuernMethodFails": func(ctx context.Context) (err error) {
			for range 10 {
				_, err = breaks.Call(ctx, lone, "k", 0)
			}
			return err
		},
		"QuernMessagesKept":     func(ctx context.Context) error { _, err := sends.Call(ctx, lone, "k", 0); return err },
		"QuernCommitsSlow":      func(ctx context.Context) error { _, err := m.node.Counter("k").Add(ctx, 1); return err },
		"QuernCallsFail":        func(ctx context.Context) error { return post(ctx, full.HTTPAddr()) },
		"QuernClientMemoryFull": func(ctx context.Context) error { return stallUploads(ctx, t, crowded.HTTPAddr()) },
		"QuernOverloaded":       func(ctx context.Context) error { return overload(ctx, busy) },
		"QuernMemoryTight": func(ctx context.Context) error {
			names := make([]string, 10_000)
			for i := range names {
				keys++
				names[i] = strconv.Itoa(keys)
			}
			_, err := handles.AddMany(ctx, lone, names, nil)
			return err
		},
	}
	// The console must show every alert too, except QuernNodeDown, because a single node that is
	// down has no console.
	unshown, fired := maps.Clone(missing), map[string]bool{}
	delete(unshown, "QuernNodeDown")
	answers := map[string]error{}
	until := func(left ...string) {
		t.Helper()
		p.await(t, func() bool {
			for _, addr := range nodes {
				for _, name := range findings(t, addr) {
					delete(unshown, name)
				}
			}
			for _, name := range p.firing(t) {
				fired[name] = true
			}
			maps.DeleteFunc(missing, func(name string, _ bool) bool { return fired[name] && !unshown[name] })
			waiting := false
			for name := range missing {
				if cause := causes[name]; cause != nil {
					answers[name] = cause(t.Context())
				}
				waiting = waiting || !slices.Contains(left, name)
			}
			return !waiting
		})
	}
	defer func() {
		for name := range missing {
			t.Errorf("%s: fired %t, in the console %t; the last call: %v", name, fired[name], !unshown[name], answers[name])
		}
	}()
	until("QuernStoreAway", "QuernConsulAway", "QuernShardsWithoutNode")
	m.consul.Kill()
	if err := m.postgres.Stop(); err != nil {
		t.Fatal(err)
	}
	until()
	checkDashboard(t, p) // runs while one store is still unavailable
}

// findings returns the names of the alerts that a node's console shows, or nil if the node does
// not respond.
func findings(t *testing.T, addr string) (alerts []string) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+"/console/activity", nil)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	var shown struct{ Findings []struct{ Alert string } }
	_ = json.NewDecoder(response.Body).Decode(&shown) // an error leaves the list empty
	for _, f := range shown.Findings {
		alerts = append(alerts, f.Alert)
	}
	return alerts
}

// post increments a counter several times over HTTP, and returns the last status as an error.
func post(ctx context.Context, addr string) error {
	var last error
	for range 20 {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/quern.v1.CounterService/Add", strings.NewReader(`{"key":"k"}`))
		if err != nil {
			return err
		}
		request.Header.Set("Content-Type", "application/json")
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		last = errors.New(response.Status)
		_ = response.Body.Close()
	}
	return last
}

// TestAlertCases uses promtool to evaluate the alert rules against the series in
// testdata/alerts.yaml.
func TestAlertCases(t *testing.T) {
	t.Parallel()
	server, err := nodeproc.Find("prometheus", "prometheus")
	if err != nil {
		testservice.Lacking(t, "prometheus", err.Error()+"; run make prometheus to download it")
	}
	tool := filepath.Join(filepath.Dir(server), "promtool")
	if _, err := os.Stat(tool); err != nil {
		testservice.Lacking(t, "prometheus", err.Error())
	}
	run(t, tool, "test", "rules", "testdata/alerts.yaml")
}
