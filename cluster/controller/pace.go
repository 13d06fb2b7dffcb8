package controller

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// All nodes react to the same events, and one authority answers them all. This file decides how
// long a node waits before it sends a request, so that the authority's load stays bounded as the
// cluster grows. No pause here applies to the renewal of a valid lease.

const (
	// minBackoff and maxBackoff bound the pause after a failed call.
	minBackoff = 50 * time.Millisecond
	maxBackoff = time.Second
	// maxJoinPause bounds the pause after an attempt to join has timed out at an overloaded agent.
	maxJoinPause = 30 * time.Second
	// largeFrom is the number of nodes from which a cluster is large. The nodes of a smaller cluster
	// read every change in full and without a pause.
	largeFrom = 8
	// pausePerNode is how much each node of a large cluster adds to the longest pause before a read.
	pausePerNode = 8 * time.Millisecond
)

// retryPause is a pause that doubles each time. Each pause is shortened by up to half at random, so
// that nodes whose calls failed together do not retry together.
type retryPause struct{ last time.Duration }

// wait pauses. It returns false if ctx has ended.
func (p *retryPause) wait(ctx context.Context, j *jitter) bool { return p.waitOr(ctx, j, nil) }

// waitOr is like wait, but returns early if the given channel is signaled. The channel may be nil.
func (p *retryPause) waitOr(ctx context.Context, j *jitter, now <-chan struct{}) bool {
	p.last = backoff.Grow(p.last, minBackoff, maxBackoff)
	return wake.AfterOrSignal(j.between(p.last/2, p.last), now, ctx.Done())
}

// jitter is the source of all random pauses. It is safe for concurrent use.
type jitter struct {
	mu     sync.Mutex
	random *rand.Rand
}

// newJitter returns a source that repeats its pauses for the same seed, unless the seed is 0.
func newJitter(seed uint64) *jitter {
	return &jitter{random: rand.New(rand.NewPCG(cmp.Or(seed, rand.Uint64()), 0))}
}

// between returns a random duration from least to most.
func (j *jitter) between(least, most time.Duration) time.Duration {
	j.mu.Lock()
	defer j.mu.Unlock()
	return least + time.Duration(j.random.Int64N(int64(most-least)+1))
}

// measureCluster records the number of nodes, and which members are passing their health checks.
// The placement counts too, because a wiped authority lists no members.
func (c *core) measureCluster() {
	nodes := currentProcesses(c.members.List)
	c.ctl.nodes.Store(int64(max(len(nodes), c.placement.known.Nodes())))
	c.passing = make(map[cluster.Incarnation]string, len(nodes))
	for i := range nodes {
		if nodes[i].Passing {
			c.passing[nodes[i].Incarnation] = nodes[i].Name
		}
	}
}

// large reports whether the cluster is large.
func (ctl *Controller) large() bool { return ctl.nodes.Load() >= ctl.largeFrom }

// stretch lengthens an interval in a large cluster, so that all nodes together send as many
// requests as four nodes would send at the given interval.
func (ctl *Controller) stretch(every time.Duration) time.Duration {
	if !ctl.large() {
		return every
	}
	return max(every, every*time.Duration(ctl.nodes.Load())/4)
}

// maxReadPause returns the upper limit of readPause. The limit is at most a quarter of the
// lock-delay, so that a pause does not interrupt the wait for a free lock.
func (ctl *Controller) maxReadPause() time.Duration {
	if !ctl.large() {
		return 0
	}
	return min(time.Duration(ctl.nodes.Load())*pausePerNode, ctl.record.LockDelay/4, maxBackoff/2)
}

// readPause returns a random pause before a request that all nodes send after the same event. One
// read then covers all the changes that occur during the pause.
func (ctl *Controller) readPause() time.Duration { return ctl.jitter.between(0, ctl.maxReadPause()) }

// campaignPause returns the pause between two attempts to become the leader. In a large cluster,
// the tries of all nodes are spread evenly, so some node tries soon after the lock is available.
func (ctl *Controller) campaignPause() time.Duration {
	if !ctl.large() {
		return campaignEvery
	}
	return ctl.jitter.between(0, 2*ctl.stretch(campaignEvery))
}

// patience chooses the timeouts of the tries of a call that changes the membership. The try after a timeout gets more
// time, in case writes are slow. If that try times out too, the next is short again, in case requests hang on a former leader.
type patience struct{ long bool }

func (p *patience) timeout() time.Duration {
	if p.long {
		return membershipTimeout
	}
	return callTimeout
}

// note records the result of a try.
func (p *patience) note(err error) { p.long = !p.long && errors.Is(err, context.DeadlineExceeded) }

// joinBackoff is the pause between attempts to join.
type joinBackoff struct {
	retryPause
	patience

	overloaded time.Duration // the upper limit of the last pause after a timeout
}

// after pauses after a try has failed with err. It returns false if ctx has ended.
//
// If the try timed out although the authority answers other calls, the agent is overloaded. The
// agent still makes the health check pass, and later lets it expire. Both steps are writes that
// delay the health checks of all other members, so in a large cluster the pause grows much longer.
func (p *joinBackoff) after(ctx context.Context, ctl *Controller, err error) bool {
	p.note(err)
	if !ctl.large() || !errors.Is(err, context.DeadlineExceeded) || ctl.unanswered.Load() {
		return p.wait(ctx, ctl.jitter)
	}
	p.overloaded = backoff.Grow(p.overloaded, ctl.stretch(maxBackoff), maxJoinPause)
	return wake.After(ctl.jitter.between(0, p.overloaded), ctx.Done())
}

// keepAliveTimeout returns the timeout of the next KeepAlive, given the timeout of the last one and
// whether the agent failed to answer within it. An agent still handles a request that its caller has
// abandoned, so in a large cluster, prompt retries would only lengthen the queue of a slow agent. If
// only the servers are slow, the timeout must stay short, or the health check would expire.
func (ctl *Controller) keepAliveTimeout(last time.Duration, expired bool) time.Duration {
	least := ctl.cfg.CheckTTL / 3
	if !expired {
		return least
	}
	return max(least, min(2*last, ctl.stretch(least), callTimeout))
}
