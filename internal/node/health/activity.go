// Package health tells operators what a cluster is doing, and what is wrong with it.
//
// Each node finds its own problems with [Facts.Findings]. A [Monitor] combines the reports of all nodes
// for the console and for "quern top". [Diagnose] collects the files for a bug report.
//
// This package only detects conditions. Their thresholds, remedies and alerts are in package problem.
package health

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// An activity response is cached for the duration activityKept, plus the duration
	// activityKeptNode for each node that had to be queried.
	activityKept     = 2 * time.Second
	activityKeptNode = 5 * time.Millisecond
	// activityTimeout limits the time spent querying nodes, shards and locks.
	activityTimeout = 2 * time.Second
	// pointsKept is how long data points are retained.
	pointsKept = time.Hour
	// listedKeys limits the length of each list in a response. shownLocks limits how many of the
	// listed locks include their holders and waiters, and shownOwners limits how many holders and
	// waiters are shown per lock.
	listedKeys, shownLocks, shownOwners = 50, 20, 20
	listedRanges                        = 100
)

// Survey holds the answers of all nodes to one query each.
type Survey struct {
	Asker    string // the node that has made the queries
	Status   *quernv1.ClusterServiceStatusResponse
	Reports  []Report            // of two reports with the same name, the later one counts
	Consoles map[string]string   // HTTP addresses, by node
	Shards   map[string][]uint32 // owned shards in ascending order, by node
}

// Report is one node's activity, or the error of the query for it.
type Report struct {
	Node     string
	Activity *quernv1.NodeActivity
	Err      error
}

// Monitor caches the last activity response for all callers. The response is rebuilt on demand
// after it has expired.
type Monitor struct {
	// Survey queries the nodes. It asks each node only for the data points that end after the time
	// given for that node, in Unix milliseconds.
	Survey func(ctx context.Context, after map[string]int64) Survey
	Locks  invoke.Batcher // reads the locks that have waiters

	mu     sync.Mutex // held while a response is built
	answer *quernv1.MaintenanceServiceActivityResponse
	until  time.Time
	// points holds the cluster-wide sums of the nodes' data points, keyed by the end time of each
	// interval. lastPoint holds the end time of the newest point received from each node.
	points    map[int64]*quernv1.ActivityPoint
	lastPoint map[string]int64
}

// Activity reports the recent activity of all nodes. The response is shared with other callers and
// must not be modified.
func (m *Monitor) Activity(ctx context.Context) *quernv1.MaintenanceServiceActivityResponse {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Now().Before(m.until) {
		return m.answer
	}
	// Other callers share the response, so this caller must not be able to cancel the queries that
	// build it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), activityTimeout)
	defer cancel()
	survey := m.Survey(ctx, m.lastPoint)
	nodes, status := survey.nodes(), survey.Status
	found := append(clusterFindings(status), logFindings(status.GetNodes())...)
	m.answer = &quernv1.MaintenanceServiceActivityResponse{Status: status, Nodes: nodes, Findings: found}
	for _, node := range nodes {
		m.take(node)
	}
	m.answer.Findings = survey.explainAbsent(m.answer.GetFindings())
	m.answer.Points = m.hour(time.Now())
	m.answer.Methods = sumMethods(nodes)
	m.answer.Indexes = sumIndexes(nodes)
	sumTroubles(m.answer)
	excuseHandlers(m.answer.GetFindings())
	sortLists(m.answer)
	m.showLocks(ctx, m.answer.GetWaits())
	m.until = time.Now().Add(activityKept + time.Duration(len(nodes))*activityKeptNode)
	return m.answer
}

// joinFindings merges identical findings from several nodes into one.
func joinFindings(all []*quernv1.Finding) (joined []*quernv1.Finding) {
	for _, f := range all {
		same := slices.IndexFunc(joined, func(j *quernv1.Finding) bool { return j.GetWhat() == f.GetWhat() })
		if same < 0 {
			joined = append(joined, f)
			continue
		}
		for _, node := range f.GetNodes() {
			if !slices.Contains(joined[same].GetNodes(), node) {
				joined[same].Nodes = append(joined[same].GetNodes(), node)
			}
		}
	}
	return joined
}

// sortLists sorts the lists of a response by importance and truncates them.
func sortLists(out *quernv1.MaintenanceServiceActivityResponse) {
	out.Findings = joinFindings(out.GetFindings())
	slices.SortStableFunc(out.GetFindings(), func(x, y *quernv1.Finding) int {
		switch {
		case x.GetUrgent() == y.GetUrgent():
			return 0
		case x.GetUrgent():
			return -1
		default:
			return 1
		}
	})
	slices.SortStableFunc(out.GetWaits(), func(x, y *quernv1.KeyWaits) int {
		return cmp.Or(cmp.Compare(y.GetLongest(), x.GetLongest()), cmp.Compare(y.GetAverage(), x.GetAverage()))
	})
	out.Findings = out.GetFindings()[:min(len(out.GetFindings()), listedKeys)]
	out.Hot, out.Written = busiest(out.GetHot()), busiest(out.GetWritten())
	out.Waits = out.GetWaits()[:min(len(out.GetWaits()), listedKeys)]
}

// busiest sorts keys by their number of operations, and keeps the busiest keys of each kind, up to
// the limit listedKeys.
func busiest(keys []*quernv1.KeyActivity) []*quernv1.KeyActivity {
	slices.SortStableFunc(keys, func(x, y *quernv1.KeyActivity) int { return cmp.Compare(y.GetOperations(), x.GetOperations()) })
	kinds := make(map[string]int)
	return slices.DeleteFunc(keys, func(k *quernv1.KeyActivity) bool {
		kinds[k.GetKind()]++
		return kinds[k.GetKind()] > listedKeys
	})
}

// nodes returns the activity of each node that the status lists.
func (s *Survey) nodes() (nodes []*quernv1.NodeActivity) {
	reports := make(map[string]Report)
	for _, r := range s.Reports {
		reports[r.Node] = r
	}
	for _, of := range s.Status.GetNodes() {
		name := of.GetNode()
		r := reports[name]
		if of.GetState() == wire.StateUnreachable { // a dead process may share its name with a live one
			r = Report{}
		}
		node := cmp.Or(r.Activity, new(quernv1.NodeActivity))
		if r.Err != nil {
			what := fmt.Sprintf("the node is not responding to %s: %v", s.Asker, r.Err)
			node.Findings = append(node.Findings, NewFinding(problem.PeerUnreachable, what))
		}
		node.Node = name
		node.Http = s.Consoles[name]
		node.Shards = rangesOf(s.Shards[name])
		nodes = append(nodes, node)
	}
	return nodes
}

// lists reports whether the status lists a node as running.
func (s *Survey) lists(node string) bool {
	return slices.ContainsFunc(s.Status.GetNodes(), func(n *quernv1.ClusterNode) bool {
		return n.GetNode() == node && n.GetState() != wire.StateUnreachable
	})
}

// Absent returns the other nodes that the status lists only as unreachable.
func (s *Survey) Absent() (absent []*quernv1.ClusterNode) {
	for _, n := range s.Status.GetNodes() {
		if n.GetNode() != s.Asker && !s.lists(n.GetNode()) {
			absent = append(absent, n)
		}
	}
	return absent
}

// explainAbsent adds the findings of the nodes that have reported although the status does not list them as
// running. A node that has not joined the cluster, or has left it, is the only one that knows why, so its
// findings replace the guess that it is down.
func (s *Survey) explainAbsent(found []*quernv1.Finding) []*quernv1.Finding {
	for _, r := range s.Reports {
		own := r.Activity.GetFindings()
		if len(own) == 0 || s.lists(r.Node) {
			continue
		}
		found = slices.DeleteFunc(found, func(f *quernv1.Finding) bool {
			return f.GetAlert() == problem.NodeDown.Alert.Name && slices.Contains(f.GetNodes(), r.Node)
		})
		for _, f := range own {
			f.Nodes = []string{r.Node}
		}
		found = append(found, own...)
	}
	return found
}

// rangesOf formats sorted numbers as ranges, such as "0-21 64". The number of ranges is limited to
// listedRanges.
func rangesOf(numbers []uint32) string {
	var text strings.Builder
	for i, ranges := 0, 0; i < len(numbers) && ranges < listedRanges; ranges++ {
		last := i
		for last+1 < len(numbers) && numbers[last+1] == numbers[last]+1 {
			last++
		}
		fmt.Fprintf(&text, " %d", numbers[i])
		if last > i {
			fmt.Fprintf(&text, "-%d", numbers[last])
		}
		i = last + 1
	}
	return strings.TrimPrefix(text.String(), " ")
}

// take moves a node's lists into the cluster-wide response.
func (m *Monitor) take(node *quernv1.NodeActivity) {
	out, name := m.answer, node.GetNode()
	for _, k := range slices.Concat(node.GetHot(), node.GetWritten()) {
		k.Node = name
	}
	for _, k := range node.GetWaits() {
		k.Node = name
	}
	for _, f := range node.GetFindings() {
		f.Nodes = []string{name}
	}
	out.Hot, out.Waits = append(out.GetHot(), node.GetHot()...), append(out.GetWaits(), node.GetWaits()...)
	out.Findings = append(out.GetFindings(), node.GetFindings()...)
	out.Written = append(out.GetWritten(), node.GetWritten()...)
	if m.points == nil {
		m.points, m.lastPoint = make(map[int64]*quernv1.ActivityPoint), make(map[string]int64)
	}
	for _, p := range node.GetPoints() {
		m.lastPoint[name] = p.GetAtMs()
		addPoint(m.points, p)
	}
	node.Hot = nil
	node.Written = nil
	node.Waits = nil
	node.Findings, node.Points = nil, nil
}

// addPoint adds a node's data point to the cluster-wide sum for the same interval.
func addPoint(sums map[int64]*quernv1.ActivityPoint, p *quernv1.ActivityPoint) {
	sum := sums[p.GetAtMs()]
	if sum == nil {
		sum = &quernv1.ActivityPoint{AtMs: p.GetAtMs(), Failed: make(map[string]uint64)}
		sums[p.GetAtMs()] = sum
	}
	sum.Operations += p.GetOperations()
	for reason, n := range p.GetFailed() {
		sum.Failed[reason] += n
	}
	sum.Took = addCounts(sum.GetTook(), p.GetTook())
}

// hour returns the summed data points of the last hour in chronological order, and drops older
// points.
func (m *Monitor) hour(now time.Time) []*quernv1.ActivityPoint {
	maps.DeleteFunc(m.points, func(at int64, _ *quernv1.ActivityPoint) bool { return at <= now.Add(-pointsKept).UnixMilli() })
	points := make([]*quernv1.ActivityPoint, 0, len(m.points))
	for _, at := range slices.Sorted(maps.Keys(m.points)) {
		p := m.points[at]
		points = append(points, &quernv1.ActivityPoint{
			AtMs: at, Operations: p.GetOperations(), Failed: maps.Clone(p.GetFailed()),
			Median: actors.Quantile(p.GetTook(), 0.5), Slowest: actors.Quantile(p.GetTook(), 0.99),
		})
	}
	return points
}

// showLocks fills in the holders and waiters of the locks with the longest waits.
func (m *Monitor) showLocks(ctx context.Context, waits []*quernv1.KeyWaits) {
	var ops []*handles.Operation
	var of []*quernv1.KeyWaits
	for _, w := range waits {
		if w.GetKind() == handles.KindLock && len(ops) < shownLocks {
			request := &quernv1.LockServiceGetRequest{Key: w.GetKey()}
			ops = append(ops, &handles.Operation{Method: invoke.LockGet, Key: w.GetKey(), Request: request, Reply: new(quernv1.LockServiceGetResponse)})
			of = append(of, w)
		}
	}
	if len(ops) == 0 {
		return
	}
	m.Locks.InvokeAll(ctx, ops)
	for i, op := range ops {
		if lock, ok := op.Reply.(*quernv1.LockServiceGetResponse); ok && op.Err == nil {
			lock.Holders = lock.GetHolders()[:min(len(lock.GetHolders()), shownOwners)]
			lock.Queue = lock.GetQueue()[:min(len(lock.GetQueue()), shownOwners)]
			of[i].Lock = lock
		}
	}
}
