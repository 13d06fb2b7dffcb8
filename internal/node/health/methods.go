package health

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/quern-io/quern/actors"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// These thresholds are those of the alerts QuernMethodFails and QuernHandlerSlow.
const (
	failingShare   = 0.05 // of a method's runs
	failingRate    = 0.1  // failed runs per second
	slowHandlerP99 = 0.1  // seconds
)

// methodFindings returns the problems that show in the activity of a node's methods.
func (f *Facts) methodFindings() (found []*quernv1.Finding) {
	for _, m := range f.Activity.GetMethods() {
		name := fmt.Sprintf("%s/%s (%s)", m.GetKind(), m.GetMethod(), m.GetSource())
		if m.GetFailedRate() > max(failingRate, failingShare*m.GetRate()) {
			found = append(found, &quernv1.Finding{
				Alert: "QuernMethodFails", What: fmt.Sprintf("more than %.0f%% of the runs of %s fail", 100*failingShare, name),
				Remedy: "Callers get the handler's error, and the log has the errors of messages and tasks. If the handler means to decline a request, return a failure.Refusal.",
			})
		}
		if !m.GetSlow() && m.GetHandler().GetSlowest() > slowHandlerP99 {
			found = append(found, &quernv1.Finding{
				Alert: "QuernHandlerSlow", What: fmt.Sprintf("the p99 time in the handler of %s is over %.0f ms", name, 1000*slowHandlerP99),
				Remedy: f.slownessRemedy("The other grains of a shard wait while a handler runs. If it does long work, move that to a slow handler or a task."),
			})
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
		for _, l := range []*quernv1.Latency{m.GetHandler(), m.GetReply()} {
			if l != nil {
				l.Median = actors.Quantile(l.GetCounts(), 0.5)
				l.Slowest = actors.Quantile(l.GetCounts(), 0.99)
				l.Counts = nil
			}
		}
	}
	return sums
}

func addMethod(sum, m *quernv1.MethodActivity) {
	sum.Rate += m.GetRate()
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
