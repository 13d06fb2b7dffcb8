package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/handles"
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

// activity caches the last activity response for all callers. The response is rebuilt on demand
// after it has expired.
type activity struct {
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
func (n *Node) Activity(ctx context.Context, _ *quernv1.MaintenanceServiceActivityRequest) (*quernv1.MaintenanceServiceActivityResponse, error) {
	a := &n.activity
	a.mu.Lock()
	defer a.mu.Unlock()
	if time.Now().Before(a.until) {
		return a.answer, nil
	}
	// Other callers share the response, so this caller must not be able to cancel the queries that
	// build it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), activityTimeout)
	defer cancel()
	nodes, status, err := n.askActivity(ctx)
	if err != nil {
		return nil, err
	}
	a.answer = &quernv1.MaintenanceServiceActivityResponse{Status: status, Nodes: nodes, Findings: clusterFindings(status)}
	for _, node := range nodes {
		a.take(node)
	}
	a.answer.Points = a.hour(time.Now())
	a.answer.Methods = sumMethods(nodes)
	sumTroubles(a.answer)
	sortLists(a.answer)
	n.showLocks(ctx, a.answer.GetWaits())
	a.until = time.Now().Add(activityKept + time.Duration(len(nodes))*activityKeptNode)
	return a.answer, nil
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

// Activity implements server.Backend.
func (b memberBackend) Activity(ctx context.Context, in *quernv1.MaintenanceServiceActivityRequest) (*quernv1.MaintenanceServiceActivityResponse, error) {
	return b.member.node.Activity(ctx, in)
}

// names returns the host names under which the node is advertised.
func (c Config) names() []string {
	host, _, err := net.SplitHostPort(c.Advertise)
	if err != nil {
		host = c.Advertise
	}
	return []string{host}
}

// askActivity fetches the activity of each node, and the status of the cluster.
func (n *Node) askActivity(ctx context.Context) (nodes []*quernv1.NodeActivity, status *quernv1.ClusterServiceStatusResponse, err error) {
	var (
		all     sync.WaitGroup
		members []cluster.Member
	)
	if n.member != nil {
		members = n.member.seen().Members
	}
	answers := make(map[string]*quernv1.NodeActivity)
	var mu sync.Mutex // guards the variable answers
	for _, to := range members {
		if to.Passing && to.Incarnation != n.incarnation {
			after := n.activity.lastPoint[to.Name]
			all.Go(func() {
				reported, failed := n.member.router.AskActivity(ctx, to.Name, to.Addr, after)
				if reported == nil {
					reported = new(quernv1.NodeActivity)
				}
				if failed != nil {
					reported.Findings = append(reported.Findings, notAnswering(to.Name, n.cfg.Node, failed))
				}
				mu.Lock()
				answers[to.Name] = reported
				mu.Unlock()
			})
		}
	}
	self := n.activityHere(ctx, n.activity.lastPoint[n.cfg.Node])
	status, err = n.Status(ctx)
	all.Wait()
	answers[n.cfg.Node] = self
	for _, of := range status.GetNodes() {
		reported := answers[of.GetNode()]
		if reported == nil || of.GetState() == "unreachable" { // a dead process may share its name with a live one
			reported = new(quernv1.NodeActivity)
		}
		reported.Node = of.GetNode()
		nodes = append(nodes, reported)
	}
	n.showOwners(nodes, members)
	return nodes, status, err
}

// showOwners fills in each node's console address and the shards that the node owns.
func (n *Node) showOwners(nodes []*quernv1.NodeActivity, members []cluster.Member) {
	owned, consoles := make(map[string][]uint32), make(map[string]string)
	for _, m := range members {
		if m.Passing {
			consoles[m.Name] = m.HTTP
		}
	}
	if n.member == nil {
		consoles[n.cfg.Node] = n.HTTPAddr()
	}
	for shard := range n.info.Shards {
		if n.member != nil {
			if owner, _, ok := n.member.seen().Owner(shard); ok {
				owned[owner.Name] = append(owned[owner.Name], shard)
			}
		} else if _, serving := n.runtime.Epoch(shard); serving {
			owned[n.cfg.Node] = append(owned[n.cfg.Node], shard)
		}
	}
	for _, node := range nodes {
		node.Http, node.Shards = consoles[node.GetNode()], rangesOf(owned[node.GetNode()])
	}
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

// activityHere returns this node's activity, with only the data points that are newer than the
// given time.
func (n *Node) activityHere(ctx context.Context, after int64) *quernv1.NodeActivity {
	out := n.runtime.Activity(ctx)
	out.Node = n.cfg.Node
	out.Findings = n.findings(out)
	out.Points = slices.DeleteFunc(out.GetPoints(), func(p *quernv1.ActivityPoint) bool { return p.GetAtMs() <= after })
	return out
}

// take moves a node's lists into the cluster-wide response.
func (a *activity) take(node *quernv1.NodeActivity) {
	out, name := a.answer, node.GetNode()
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
	if a.points == nil {
		a.points, a.lastPoint = make(map[int64]*quernv1.ActivityPoint), make(map[string]int64)
	}
	for _, p := range node.GetPoints() {
		a.lastPoint[name] = p.GetAtMs()
		addPoint(a.points, p)
	}
	node.Hot, node.Written, node.Waits, node.Findings, node.Points = nil, nil, nil, nil, nil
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
func (a *activity) hour(now time.Time) []*quernv1.ActivityPoint {
	maps.DeleteFunc(a.points, func(at int64, _ *quernv1.ActivityPoint) bool { return at <= now.Add(-pointsKept).UnixMilli() })
	points := make([]*quernv1.ActivityPoint, 0, len(a.points))
	for _, at := range slices.Sorted(maps.Keys(a.points)) {
		p := a.points[at]
		points = append(points, &quernv1.ActivityPoint{
			AtMs: at, Operations: p.GetOperations(), Failed: maps.Clone(p.GetFailed()),
			Median: actors.Quantile(p.GetTook(), 0.5), Slowest: actors.Quantile(p.GetTook(), 0.99),
		})
	}
	return points
}

// showLocks fills in the holders and waiters of the locks with the longest waits.
func (n *Node) showLocks(ctx context.Context, waits []*quernv1.KeyWaits) {
	var ops []*handles.Operation
	var of []*quernv1.KeyWaits
	for _, w := range waits {
		if w.GetKind() == handles.KindLock && len(ops) < shownLocks {
			ops, of = append(ops, getOf(w.GetKind(), w.GetKey())), append(of, w)
		}
	}
	if len(ops) == 0 {
		return
	}
	n.InvokeAll(ctx, ops)
	for i, op := range ops {
		if lock, ok := op.Reply.(*quernv1.LockServiceGetResponse); ok && op.Err == nil {
			lock.Holders = lock.GetHolders()[:min(len(lock.GetHolders()), shownOwners)]
			lock.Queue = lock.GetQueue()[:min(len(lock.GetQueue()), shownOwners)]
			of[i].Lock = lock
		}
	}
}
