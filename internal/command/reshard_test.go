//go:build system

package command

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/keyspace"
)

type (
	// A till records the numbers of the slips that it has applied, by their source and in order.
	till struct{ Applied map[string][]int }
	slip struct {
		Source, To string
		N          int
	}
)

var (
	tillApply  = grains.Write[slip, int]("Till", "Apply")
	tillCharge = grains.Write[slip, int]("Till", "Charge")
	tillOrder  = grains.Write[slip, int]("Till", "Order")
	tillGet    = grains.Read[struct{}, till]("Till", "Get")
	tillWork   = grains.NewTask[slip, int]("Till", "Work")

	errOutage = errors.New("outage")
)

// A shop is a program whose data moves from one cluster to the next. Until it is repaired, some of
// its handlers fail, refuse or block.
type shop struct {
	repaired atomic.Bool
	want     map[string]map[string][]int // what each till must have applied in the end
	tokens   map[string]uint64           // the latest fencing token of each lock

	mu  sync.Mutex
	ids map[slip][]string // the distinct IDs under which each slip has run; guarded by mu
}

func (s *shop) ran(in slip, id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.ids[in], id) {
		s.ids[in] = append(s.ids[in], id)
	}
}

func (s *shop) hasRun(in slip) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ids[in] != nil
}

func (l *till) apply(in slip) {
	if l.Applied == nil {
		l.Applied = make(map[string][]int)
	}
	l.Applied[in.Source] = append(l.Applied[in.Source], in.N)
}

// tills returns a kind that has been renamed, so that messages and states use different names.
func (s *shop) tills() *grains.Kind {
	return grains.New("Till",
		grains.OnWrite(tillOrder, func(_ *till, t *grains.Turn, in slip) (int, error) {
			switch in.Source {
			case "charge":
				tillCharge.Send(t, in.To, in)
			case "running task", "ended task":
				tillWork.Start(t, in)
			case "reminder":
				tillApply.Send(t, in.To, in, grains.After(time.Millisecond))
			case "far reminder":
				tillApply.Send(t, in.To, in, grains.After(24*time.Hour))
			case "tick":
				tillApply.Send(t, in.To, in, grains.Named("tick"), grains.Every(time.Millisecond))
			default:
				tillApply.Send(t, in.To, in)
			}
			return 0, nil
		}),
		grains.OnWrite(tillApply, func(l *till, t *grains.Turn, in slip) (int, error) {
			if in.Source == "tick" {
				in.N = len(l.Applied["tick"])
				if in.N == 2 {
					t.Cancel("tick")
				}
			}
			s.ran(in, t.ID())
			switch {
			case s.repaired.Load():
			case in.To == "jammed":
				return 0, errOutage
			case in.To == "closed":
				return 0, failure.Refusal("CLOSED")
			}
			l.apply(in)
			return 0, nil
		}),
		grains.OnWrite(tillCharge, func(l *till, t *grains.SlowTurn, in slip) (int, error) {
			_, err := handles.NewCounter(t, in.Source).Add(t, 1)
			s.ran(in, t.ID())
			if err != nil || !s.repaired.Load() {
				return 0, errors.Join(err, errOutage)
			}
			l.apply(in)
			return 0, nil
		}),
		grains.OnTask(tillWork, func(t *grains.TaskTurn, in slip) (int, error) {
			_, err := handles.NewCounter(t, in.Source).Add(t, 1)
			s.ran(in, t.ID())
			if in.Source == "running task" && !s.repaired.Load() {
				<-t.Done()
				return 0, t.Err()
			}
			return 0, err
		}, func(l *till, _ *grains.Turn, r grains.Result[slip, int]) error {
			s.ran(r.Request, r.ID)
			if !s.repaired.Load() {
				return errOutage
			}
			l.apply(r.Request)
			return r.Err
		}),
		grains.OnRead(tillGet, func(l *till, _ *grains.View, _ struct{}) (till, error) { return *l, nil }),
	).StoredAs("Drawer")
}

func (s *shop) open(t *testing.T, config quern.Config) *quern.Node {
	t.Helper()
	config.Kinds = append(stations(func(key string) error {
		if key == "deaf" && !s.repaired.Load() {
			return errOutage
		}
		return nil
	}), rooms(), s.tills())
	config.TaskGrace = -1 // one task runs until it is interrupted
	return openPurses(t, config)
}

// order makes the till with the given key send the next slip of a source to another till.
func (s *shop) order(t *testing.T, n *quern.Node, key, source, to string) slip {
	t.Helper()
	if s.want[to] == nil {
		s.want[to] = make(map[string][]int)
	}
	in := slip{source, to, len(s.want[to][source])}
	s.want[to][source] = append(s.want[to][source], in.N)
	if _, err := tillOrder.IdempotencyKey(fmt.Sprint(in)).Call(t.Context(), n, key, in); err != nil {
		t.Fatal(err)
	}
	return in
}

// trade sends messages between many tills, and to the tills that fail or refuse.
func (s *shop) trade(t *testing.T, n *quern.Node) {
	t.Helper()
	for i := range 8 {
		key := fmt.Sprint("t", i)
		for _, to := range []string{"t0", fmt.Sprint("t", (i+3)%8), "jammed"} {
			s.order(t, n, key, key, to)
		}
	}
}

// wantTokensToRise acquires and releases enough locks to reach most shards.
func (s *shop) wantTokensToRise(t *testing.T, n *quern.Node) {
	t.Helper()
	for i := range 24 {
		lock := n.Lock(fmt.Sprint("free", i))
		g, err := lock.Grant(t.Context(), handles.LockOptions{})
		if err = errors.Join(err, lock.Release(t.Context(), g.Token)); err != nil || g.Token <= s.tokens[lock.Key()] {
			t.Fatalf("%s: token %d follows %d, %v", lock.Key(), g.Token, s.tokens[lock.Key()], err)
		}
		s.tokens[lock.Key()] = g.Token
	}
}

// moveKeys copies all keys of a quiet cluster, and verifies the copy as the manual describes.
func moveKeys(t *testing.T, from, to *quern.Node) {
	t.Helper()
	keys := func(n *quern.Node) []string {
		return slices.DeleteFunc(keysOf(t, n, ""), func(line string) bool { return strings.HasPrefix(line, `{"quern_export"`) })
	}
	file, want := exportFile(t, from), keys(from)
	for range 2 { // repeating an import must not add anything
		command(t, 0, to, "import", file)
		equalKeys(t, keys(to), want)
	}
}

func closeNodes(t *testing.T, nodes ...*quern.Node) {
	t.Helper()
	for _, n := range nodes {
		if err := n.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

var shopListeners = []string{"deaf", "l1", "l2", "l3", "l4", "l5"}

// begin returns a paused node that has unfinished work of every type.
func (s *shop) begin(t *testing.T, shards uint32) *quern.Node {
	t.Helper()
	config := quern.Config{DataDir: t.TempDir(), Shards: shards}
	n := s.open(t, config)
	// With an epoch that is ahead of the clock, a newer store does not have higher tokens by itself.
	command(t, 0, n, "import", emptyExport(t, time.Now().Add(50*24*time.Hour).Unix()))
	s.wantTokensToRise(t, n)
	held, err := n.Lock("held").Grant(t.Context(), handles.LockOptions{TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	s.tokens["held"] = held.Token
	if s.tokens["entry"], err = n.Map("entry").Guarded(handles.Guard{Lock: "held", Token: held.Token}).Put(t.Context(), nil, handles.PutOptions{}); err != nil {
		t.Fatal(err)
	}
	post(t, n, "room", posting{Topic: "tea", N: 5, Bytes: 3, Keep: 2})
	send(t, n, broadcast{Listeners: shopListeners, N: 300})
	awaitListeners(t, n, shopListeners[1:], 300)
	s.trade(t, n)
	s.order(t, n, "t1", "far reminder", "t2")
	delete(s.want["t2"], "far reminder")
	for _, in := range []slip{
		s.order(t, n, "t1", "t1", "closed"), s.order(t, n, "t1", "charge", "t2"), s.order(t, n, "t3", "running task", "t3"), s.order(t, n, "t4", "ended task", "t4"),
	} {
		poll.Within(t, time.Minute, in.Source+" has run", func() bool { return s.hasRun(in) })
	}
	// A shard deletes a delivered message from its outbox only with its next commit. If the node stops
	// before that commit, the message is both applied and still stored at its sender.
	last := "z"
	for keyspace.Shard(last, shards) == keyspace.Shard("t0", shards) {
		last += "z"
	}
	in := s.order(t, n, last, last, "t0")
	poll.Within(t, time.Minute, "the last message has run", func() bool { return s.hasRun(in) })
	closeNodes(t, n)

	config.Paused = true
	return s.open(t, config)
}

// addWaitingWork adds work that cannot begin because the node is paused.
func (s *shop) addWaitingWork(t *testing.T, n *quern.Node) {
	t.Helper()
	s.trade(t, n)
	s.order(t, n, "t5", "reminder", "t6")
	send(t, n, broadcast{N: 3})
}

// finish repairs the shop, resumes the node, and checks that everything has happened exactly once.
func (s *shop) finish(t *testing.T, n *quern.Node) {
	t.Helper()
	first := slip{"t1", "t0", 0}
	if _, err := tillOrder.IdempotencyKey(fmt.Sprint(first)).Call(t.Context(), n, "t1", first); err != nil { // a retry, which must send nothing
		t.Fatal(err)
	}
	s.repaired.Store(true)
	command(t, 0, n, "grain", "resume")
	s.trade(t, n)
	send(t, n, broadcast{N: 1})
	applied := func() map[string]map[string][]int {
		all := make(map[string]map[string][]int)
		for key := range s.want {
			l, err := tillGet.Call(t.Context(), n, key, struct{}{})
			if err != nil {
				t.Fatal(err)
			}
			all[key] = l.Applied
		}
		return all
	}
	defer func() {
		if got := applied(); !reflect.DeepEqual(got, s.want) {
			t.Errorf("the tills have applied\n%v\nwant\n%v", got, s.want)
		}
	}()
	poll.Within(t, time.Minute, "only the far reminder is pending", func() bool {
		command(t, 0, n, "grain", "retry", "--all")
		keys := strings.Join(keysOf(t, n, ""), "\n")
		return strings.Count(keys, `"sent_at"`) == 1 && strings.Contains(keys, "far reminder") && reflect.DeepEqual(applied(), s.want)
	})
	awaitListeners(t, n, shopListeners, 307)
	wantRoom(t, n, "room", roomSummary{Topic: "tea", Lines: 2, Seats: 5, Bytes: 6, Last: 5})
	for _, key := range []string{"charge", "running task", "ended task"} {
		if v, err := n.Counter(key).Get(t.Context()); v != 1 || err != nil {
			t.Errorf("the write of the %s was applied %d times, %v", key, v, err)
		}
	}
	s.wantStableIDs(t)
	s.wantLockHeld(t, n)
}

// wantStableIDs checks that each slip has run under one ID, which no other slip has.
func (s *shop) wantStableIDs(t *testing.T) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for in, ids := range s.ids {
		if len(ids) != 1 {
			t.Errorf("%v has run with the IDs %v", in, ids)
		}
	}
	all := slices.Concat(slices.Collect(maps.Values(s.ids))...)
	slices.Sort(all)
	if len(slices.Compact(slices.Clone(all))) != len(all) {
		t.Errorf("two slips have the same ID: %v", s.ids)
	}
}

func (s *shop) wantLockHeld(t *testing.T, n *quern.Node) {
	t.Helper()
	lock, token := n.Lock("held"), s.tokens["held"]
	if g, err := lock.Grant(t.Context(), handles.LockOptions{Wait: -1}); g.Held || err != nil {
		t.Errorf("a second owner got the held lock: %+v, %v", g, err)
	}
	if _, err := n.Map("entry").Guarded(handles.Guard{Lock: "held", Token: token - 1}).Put(t.Context(), nil, handles.PutOptions{}); !errors.Is(err, failure.FencedToken) {
		t.Errorf("a write with a stale token returned %v", err)
	}
	if err := lock.Release(t.Context(), token); err != nil {
		t.Errorf("the holder cannot release its lock: %v", err)
	}
	next, err := lock.Grant(t.Context(), handles.LockOptions{Wait: -1})
	if next.Token <= token || err != nil {
		t.Fatalf("token %d follows %d, %v", next.Token, token, err)
	}
	version, err := n.Map("entry").Guarded(handles.Guard{Lock: "held", Token: next.Token}).Put(t.Context(), nil, handles.PutOptions{ExpectedVersion: new(s.tokens["entry"])})
	if version <= s.tokens["entry"] || err != nil {
		t.Errorf("version %d follows %d, %v", version, s.tokens["entry"], err)
	}
}

// changeShards moves a shop from a node with the given number of shards to two more clusters. It
// calls the first function twice, because it restarts that cluster.
func changeShards(t *testing.T, shards uint32, middle, last func(*shop) []*quern.Node) {
	t.Helper()
	s := &shop{want: make(map[string]map[string][]int), tokens: make(map[string]uint64), ids: make(map[slip][]string)}
	from := s.begin(t, shards)
	nodes := middle(s)
	moveKeys(t, from, nodes[0])
	closeNodes(t, from)
	s.wantTokensToRise(t, nodes[0])

	s.addWaitingWork(t, nodes[0])
	command(t, 0, nodes[0], "grain", "resume")
	s.trade(t, nodes[0])
	command(t, 0, nodes[0], "grain", "pause")
	closeNodes(t, nodes...)
	from = middle(s)[0]
	s.addWaitingWork(t, from)
	s.order(t, from, "t7", "tick", "t7")
	s.want["t7"]["tick"] = []int{0, 1, 2}

	to := last(s)[0]
	moveKeys(t, from, to)
	s.wantTokensToRise(t, to)
	s.finish(t, to)
}

// TestChangeOfShards moves unfinished work of every type to more shards, and then to fewer.
func TestChangeOfShards(t *testing.T) {
	t.Parallel()
	standalone := func(shards uint32) func(*shop) []*quern.Node {
		config := quern.Config{DataDir: t.TempDir(), Shards: shards}
		return func(s *shop) []*quern.Node { return []*quern.Node{s.open(t, config)} }
	}
	changeShards(t, 4, standalone(16), standalone(2))
}

// TestChangeOfShardsInClusters is like TestChangeOfShards, but moves to fewer shards first, and
// uses clusters of two nodes.
func TestChangeOfShardsInClusters(t *testing.T) {
	t.Parallel()
	consul := testservice.Consul(t, consulproc.Options{}).Addr()
	cluster := func(name string, shards uint32) func(*shop) []*quern.Node {
		config := quern.Config{Consul: consul, Cluster: name, Store: testservice.Postgres(t).URL(), Shards: shards}
		return func(s *shop) (nodes []*quern.Node) {
			for i := range 2 {
				config.Node = fmt.Sprint(name, i)
				nodes = append(nodes, s.open(t, config))
			}
			return nodes
		}
	}
	changeShards(t, 16, cluster("fewer", 4), cluster("more", 32))
}

// TestImportedMessagesStayInOrder imports a message from a cluster whose clock is an hour ahead.
// It also checks that a message with an invalid store ID is rejected.
func TestImportedMessagesStayInOrder(t *testing.T) {
	t.Parallel()
	s := &shop{want: map[string]map[string][]int{"b": {"a": {0}}}, ids: make(map[slip][]string)}
	n := s.open(t, quern.Config{Store: quern.StoreMemory, Shards: 1})
	lines := func(more string) string {
		return fmt.Sprintf(`{"kind":"Drawer","key":"b","messages":[{"id":"0-1","from":"Drawer/a","to":"Till/b","method":"Apply",`+
			`"request":{"Source":"a","To":"b","N":0},"sent_at":%[1]d,"next_at":%[1]d%s}]}`+"\n"+`{"quern_export":"end"}`, time.Now().Add(time.Hour).UnixMilli(), more)
	}
	wantOutput(t, importLines(t, 1, n, lines(`,"store_id":"AAAA"`)), "its store ID has 3 bytes, but must have 16")
	importLines(t, 0, n, lines(""))
	in := s.order(t, n, "a", "a", "b")
	command(t, 0, n, "grain", "resume")
	poll.Within(t, time.Minute, "the newer message has run", func() bool { return s.hasRun(in) })
	if l, err := tillGet.Call(t.Context(), n, "b", struct{}{}); !reflect.DeepEqual(l.Applied, s.want["b"]) || err != nil {
		t.Errorf("the till has applied %v, %v; want %v", l.Applied, err, s.want["b"])
	}
}
