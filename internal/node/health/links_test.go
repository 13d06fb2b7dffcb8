package health

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// never is the delay of a link that is cut.
const never = time.Hour

// delays maps links to what they add to a round trip. The key "ab" stands for the probes from a to b. A star
// stands for any node, and a dollar for the database.
type delays map[string]time.Duration

// A scene describes machines with two processors, whose names are letters. Its faults begin at faultsAt.
type scene struct {
	nodes  int // zero means three
	delays delays
	// If lasts is set, the delays apply only for that part of each period.
	lasts, period time.Duration
	// If oneIn is set, they apply only to random probes.
	oneIn int
	// These fields list names.
	busy, dead, withoutConsul, withoutShards string
}

const faultsAt = 20 * time.Second

// A stage runs a scene. Its nodes step aside as soon as they are sick.
type stage struct {
	scene

	began   time.Time
	probers map[string]*Prober

	mu     sync.Mutex
	aside  map[string]bool
	probes int
	chance map[string]*rand.PCG // by link, so that the order of the probes does not matter
}

// hits reports whether the delays apply to a probe at the given time since faultsAt.
func (s *stage) hits(from, to string, at time.Duration) bool {
	if at < 0 || s.oneIn == 0 {
		return at >= 0 && (s.lasts == 0 || at%s.period < s.lasts)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.chance[from+to] == nil {
		s.chance[from+to] = rand.NewPCG(uint64(from[0]), uint64(to[0]))
	}
	return s.chance[from+to].Uint64()%uint64(s.oneIn) == 0
}

func (s *stage) travel(ctx context.Context, from, to string) error {
	delay, at := time.Millisecond, time.Since(s.began)-faultsAt
	if s.hits(from, to, at) {
		delay += s.delays[from+to] + s.delays["*"+to]
		if to != "$" {
			delay += s.delays[from+"*"] + s.delays["**"]
		}
		if strings.Contains(s.dead, to) {
			delay = never
		}
	}
	wake.After(delay, ctx.Done())
	return ctx.Err()
}

func (s *stage) running(name string) (self Node, others []Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, of := range slices.Sorted(maps.Keys(s.probers)) {
		n := Node{Name: of, Incarnation: cluster.Incarnation{of[0]}, Owns: !strings.Contains(s.withoutShards, of)}
		if s.aside[of] {
			n.State, n.Owns = cluster.Joining, false
		}
		if of == name {
			self = n
		} else {
			others = append(others, n)
		}
	}
	return self, others
}

func (s *stage) newProber(name string) *Prober {
	return &Prober{
		Nodes: func() (Node, []Node) { return s.running(name) },
		Ask: func(ctx context.Context, to cluster.Member) (*quernv1.PeerServiceDescribeResponse, error) {
			s.mu.Lock()
			s.probes++
			s.mu.Unlock()
			return s.probers[to.Name].Answer(), s.travel(ctx, name, to.Name)
		},
		Database: func(ctx context.Context) error { return s.travel(ctx, name, "$") },
		Lacks:    func() (bool, bool) { return strings.Contains(s.withoutConsul, name), false },
		Usage: func() (time.Duration, float64) {
			if strings.Contains(s.busy, name) {
				return time.Since(s.began) * 3 / 2, 2
			}
			return time.Since(s.began) / 4, 2
		},
	}
}

// play returns the name of a node for each time that it has stepped aside or returned within a minute of the
// faults, and the time of the last such change.
func (s *stage) play(ctx context.Context) (changes string, last time.Duration) {
	s.began = time.Now()
	s.chance = make(map[string]*rand.PCG)
	s.probers, s.aside = make(map[string]*Prober), make(map[string]bool)
	names := strings.Split("abcdefghijklmnopqrstuvwx"[:s.nodes], "")
	for _, name := range names {
		s.probers[name] = s.newProber(name)
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, name := range names {
		running.Go(func() { s.probers[name].Run(ctx) })
		time.Sleep(317 * time.Millisecond)
	}
	for ; time.Since(s.began) < faultsAt+time.Minute; time.Sleep(250 * time.Millisecond) {
		for _, name := range names {
			sick := s.probers[name].Sick() != nil && !strings.Contains(s.dead, name)
			s.mu.Lock()
			if sick != s.aside[name] {
				s.aside[name] = sick
				changes += name
				last = time.Since(s.began) - faultsAt
			}
			s.mu.Unlock()
		}
	}
	return changes, last
}

// TestWhoStepsAside checks that the right node steps aside in time and stays aside, and that no other ever does.
func TestWhoStepsAside(t *testing.T) {
	t.Parallel()
	const ms, s = time.Millisecond, time.Second
	cut := delays{"ab": never, "ba": never}
	for name, test := range map[string]struct {
		scene  scene
		aside  string // a question mark stands for any one node
		within time.Duration
	}{
		"healthy":                   {},
		"a cut":                     {scene{delays: cut}, "b", 7 * s},
		"a cut from the first":      {scene{delays: delays{"ab": never}}, "b", 8 * s},
		"a cut to the first":        {scene{delays: delays{"ba": never}}, "b", 7 * s},
		"a cut between busy nodes":  {scene{delays: cut, busy: "abc"}, "b", 9 * s},
		"a cut from all shards":     {scene{delays: cut, withoutShards: "ac"}, "a", 7 * s},
		"a cut from Consul too":     {scene{delays: cut, withoutConsul: "a"}, "a", 7 * s},
		"a cut while Consul is out": {scene: scene{delays: cut, withoutConsul: "abc"}},
		"a cut between two of two":  {scene: scene{nodes: 2, delays: cut}},
		"a cut in a large cluster":  {scene{nodes: 24, delays: delays{"cm": never, "mc": never}}, "m", 17 * s},
		"deaf":                      {scene{delays: delays{"*a": never}}, "a", 8 * s},
		"deaf in a large cluster":   {scene{nodes: 24, delays: delays{"*a": never}}, "a", 8 * s},
		"mute":                      {scene{delays: delays{"a*": never}}, "a", 7 * s},
		"isolated":                  {scene{delays: delays{"a*": never, "*a": never}}, "a", 7 * s},
		"isolated among many":       {scene{nodes: 24, delays: delays{"a*": never, "*a": never}}, "a", 11 * s},
		"all links are cut":         {scene{delays: delays{"**": never}}, "?", 7 * s},
		"a dead node":               {scene: scene{dead: "a"}},
		"two dead nodes of five":    {scene: scene{nodes: 5, dead: "ab"}},
		"a brief cut":               {scene: scene{delays: cut, lasts: 3 * s, period: never}},
		"a link that flaps":         {scene{delays: cut, lasts: 3 * s, period: 6 * s}, "b", 20 * s},
		"a node that flaps":         {scene{delays: delays{"a*": never, "*a": never}, lasts: 3 * s, period: 6 * s}, "a", 20 * s},
		"a lossy node":              {scene{delays: delays{"a*": never, "*a": never}, oneIn: 3}, "a", 40 * s},
		"all machines are crowded":  {scene: scene{delays: delays{"**": never}, oneIn: 4}},
		"a slow link":               {scene{delays: delays{"ab": 300 * ms, "ba": 300 * ms}}, "b", 10 * s},
		"slow links":                {scene{delays: delays{"a*": 300 * ms, "*a": 300 * ms}}, "a", 10 * s},
		"the busiest grains":        {scene: scene{delays: delays{"a*": 300 * ms, "*a": 300 * ms}, busy: "a"}},
		"a distant node":            {scene: scene{delays: delays{"a*": 160 * ms, "*a": 160 * ms, "a$": 160 * ms}}},
		"one that is a bit too far": {scene: scene{delays: delays{"a*": 180 * ms, "*a": 180 * ms, "ab": 30 * ms, "ba": 30 * ms}}},
		"all are distant":           {scene: scene{delays: delays{"**": 300 * ms}}},
		"cut from the store":        {scene{delays: delays{"a$": never}}, "a", 7 * s},
		"a slow link to the store":  {scene{nodes: 2, delays: delays{"a$": 300 * ms}}, "a", 6 * s},
		"the store's link flaps":    {scene{delays: delays{"a$": never}, lasts: 3 * s, period: 7 * s}, "a", 25 * s},
		"the store flaps":           {scene: scene{delays: delays{"*$": never}, lasts: 3 * s, period: 9 * s}},
		"the store restarts":        {scene: scene{delays: delays{"*$": never}, lasts: 10 * s, period: 23 * s}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				st := &stage{scene: test.scene}
				if st.nodes == 0 {
					st.nodes = 3
				}
				changes, last := st.play(t.Context())
				if test.aside == "?" && len(changes) == 1 {
					changes = "?"
				}
				if changes != test.aside || last > test.within {
					t.Errorf("the nodes %q stepped aside or returned within %v, want %q within %v", changes, last, test.aside, test.within)
				}
				if rate := float64(st.probes) / float64(st.nodes) / time.Since(st.began).Seconds(); rate > 7 {
					t.Errorf("each node sent %.1f probes a second", rate)
				}
			})
		})
	}
}

// TestMajorityReturns checks that only one of three nodes stays aside if all have stepped aside at once.
func TestMajorityReturns(t *testing.T) {
	t.Parallel()
	var nodes []Node
	for _, name := range []string{"a", "b", "c"} {
		nodes = append(nodes, Node{Name: name, State: cluster.Joining})
	}
	for i, self := range nodes {
		if spared := canBeSpared(self, slices.Concat(nodes[:i], nodes[i+1:])); spared != (self.Name == "c") {
			t.Errorf("%s stays aside: %t", self.Name, spared)
		}
	}
}

// TestNoNodeSuspectsAMajority covers a machine with bad links that leads Consul. Its healthy peers could not answer a challenge.
func TestNoNodeSuspectsAMajority(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stage{nodes: 3, delays: delays{"a*": never, "*a": never}, withoutConsul: "bc"}
		s.play(t.Context())
		for name, want := range map[string]int{"a": 0, "b": 1, "c": 1} {
			if got := s.probers[name].Suspects(); len(got) != want {
				t.Errorf("%s suspects %d nodes, want %d", name, len(got), want)
			}
		}
	})
}
