package health

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/internal/observe/problem"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// methodFindings returns the problems that show in the activity of a node's methods.
func (f *Facts) methodFindings() (found findings) {
	for _, m := range f.Activity.GetMethods() {
		name := fmt.Sprintf("%s/%s (%s)", m.GetKind(), m.GetMethod(), m.GetSource())
		if c := problem.MethodFails; m.GetFailedRate() > max(c.Limit, c.Share*m.GetRate()) {
			found.add(c, "more than %.0f%% of the runs of %s fail", 100*c.Share, name)
		}
		if c := problem.HandlerSlow; !m.GetSlow() && m.GetHandler().GetSlowest() > c.Limit {
			slow := found.add(c, "the p99 time in the handler of %s is over %.0f ms", name, 1000*c.Limit)
			slow.Remedy = f.slownessRemedy(c.Remedy)
		}
	}
	return found
}

// sumMethods moves the activity of methods out of the nodes' reports, and returns the sums for the
// cluster.
func sumMethods(nodes []*quernv1.NodeActivity) (sums []*quernv1.MethodActivity) {
	var all []*quernv1.MethodActivity
	for _, node := range nodes {
		all, node.Methods = append(all, node.GetMethods()...), nil
	}
	compare := func(x, y *quernv1.MethodActivity) int {
		return cmp.Or(cmp.Compare(x.GetKind(), y.GetKind()), cmp.Compare(x.GetMethod(), y.GetMethod()), cmp.Compare(x.GetSource(), y.GetSource()))
	}
	slices.SortFunc(all, compare)
	stateBytes := meanStateBytes(all)
	for _, m := range all {
		if n := len(sums); n > 0 && compare(sums[n-1], m) == 0 {
			addMethod(sums[n-1], m)
		} else {
			sums = append(sums, m)
		}
	}
	for _, m := range sums {
		m.StateBytes = stateBytes[m.GetKind()]
		summarize(m.GetHandler())
		summarize(m.GetReply())
	}
	return sums
}

// summarize replaces the counts of a latency, which may be nil, with its quantiles.
func summarize(l *quernv1.Latency) {
	if l != nil {
		l.Median = actors.Quantile(l.GetCounts(), 0.5)
		l.Slowest = actors.Quantile(l.GetCounts(), 0.99)
		l.Counts = nil
	}
}

func addMethod(sum, m *quernv1.MethodActivity) {
	sum.Rate += m.GetRate()
	sum.CurrentRate += m.GetCurrentRate()
	sum.RefusedRate += m.GetRefusedRate()
	sum.FailedRate += m.GetFailedRate()
	sum.Runs += m.GetRuns()
	sum.Refused += m.GetRefused()
	sum.Failed += m.GetFailed()
	sum.Handler, sum.Reply = addLatency(sum.GetHandler(), m.GetHandler()), addLatency(sum.GetReply(), m.GetReply())
}

// addLatency combines the counts and the means of two latencies, either of which may be nil.
func addLatency(sum, more *quernv1.Latency) *quernv1.Latency {
	if sum == nil || more == nil {
		return cmp.Or(sum, more)
	}
	total := func(l *quernv1.Latency) (n float64) {
		for _, count := range l.GetCounts() {
			n += float64(count)
		}
		return n
	}
	sum.Mean = (sum.GetMean()*total(sum) + more.GetMean()*total(more)) / max(1, total(sum)+total(more))
	sum.Counts = addCounts(sum.GetCounts(), more.GetCounts())
	return sum
}

// meanStateBytes returns the mean state size of each kind. Each node's figure counts in proportion to
// the node's recent runs of the kind.
func meanStateBytes(all []*quernv1.MethodActivity) map[string]float64 {
	means, weights := make(map[string]float64), make(map[string]float64)
	for _, m := range all {
		if m.GetStateBytes() > 0 && m.GetRate() > 0 {
			weights[m.GetKind()] += m.GetRate()
			means[m.GetKind()] += (m.GetStateBytes() - means[m.GetKind()]) * m.GetRate() / weights[m.GetKind()]
		}
	}
	return means
}
