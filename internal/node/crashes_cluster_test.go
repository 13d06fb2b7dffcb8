package node_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

// supervised is a cluster of three nodes on a shared store, each of which is restarted a second after it has ended.
type supervised struct {
	*members

	db       *database
	evidence bool // a crash leaves Go's crash output
	deaths   atomic.Int32
	nodes    [3]atomic.Pointer[life]
	ended    chan *life
}

// life is one process of a supervised node.
type life struct {
	*testnode.Process

	number       int
	link         *faultstore.Store
	dir, nextDir string
	dead         atomic.Bool
}

func inSupervised(t *testing.T, evidence bool, test func(*supervised)) {
	t.Helper()
	inMembers(t, databaseURL, func(w *members) {
		s := &supervised{members: w, db: newDatabase(), evidence: evidence, ended: make(chan *life, 3)}
		for i := range s.nodes {
			s.start(i, "")
		}
		w.pass(10 * time.Second)
		stop := make(chan struct{})
		defer func() { stop <- struct{}{} }()
		go func() {
			for {
				select {
				case l := <-s.ended:
					l.Kill()
					w.pass(time.Second)
					s.start(l.number, l.nextDir)
				case <-stop:
					return
				}
			}
		}()
		test(s)
	})
}

func (s *supervised) start(number int, dir string) {
	l := &life{number: number, link: faultstore.Wrap(s.db.Store), dir: dir}
	if s.evidence {
		l.dir, l.nextDir = cmp.Or(dir, s.TempDir()), s.TempDir()
	}
	l.link.KeepOpen()
	s.shared = &database{Store: l.link}
	s.kinds = []*grains.Kind{s.program(l)}
	s.runtime = func(c *actors.Config) { c.CountsCrashes, c.CrashFiles = true, node.CrashFilesIn(l.dir) }
	var err error
	l.Process, err = s.open(number+1, "")
	if err != nil {
		s.Error(err)
		return
	}
	s.nodes[number].Store(l)
}

func (s *supervised) end(l *life) {
	if !l.dead.Swap(true) {
		l.link.OnCommit(faultstore.Refuse)
		l.link.OnRaise(func(faultstore.Raise) ([]storage.Raised, error) { return nil, faultstore.ErrInjected })
		s.deaths.Add(1)
		s.ended <- l
	}
}

// program has the message Detonate, which ends the process. Its other handlers are harmless, but take long.
func (s *supervised) program(l *life) *grains.Kind {
	work := func(ctx context.Context, d time.Duration) (int, error) {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
		return 1, ctx.Err()
	}
	return grains.New("Mine",
		grains.OnWrite(detonate, func(*int, *grains.Turn, bool) (int, error) {
			if s.evidence && !l.dead.Load() {
				leaveEvidence(s.T, l.dir, l.nextDir, true)
			}
			s.end(l)
			return 0, errors.New("the process has ended")
		}),
		grains.OnWrite(detonateSlowly, func(n *int, t *grains.SlowTurn, _ bool) (int, error) {
			*n++
			return work(t, 8*time.Second)
		}),
		grains.OnTask(fuse, func(t *grains.TaskTurn, _ bool) (int, error) { return work(t, 20*time.Second) },
			func(n *int, _ *grains.Turn, r grains.Result[bool, int]) error {
				*n += r.Reply
				return nil
			}),
		grains.OnWrite(layMine, func(_ *int, t *grains.Turn, how string) (int, error) {
			if how == "fatal" {
				detonate.Send(t, "culprit", true)
			} else {
				detonateSlowly.Send(t, t.Key(), false)
				fuse.Start(t, false, grains.Attempts(1))
			}
			return 0, nil
		}),
		grains.OnRead(readMine, func(n *int, _ *grains.View, _ int) (int, error) { return *n, nil }))
}

// live returns a running node, if there is one.
func (s *supervised) live() *life {
	l := s.nodes[0].Load()
	for i := 1; i < len(s.nodes) && l.dead.Load(); i++ {
		l = s.nodes[i].Load()
	}
	return l
}

func (s *supervised) lay(key, how string) {
	s.Helper()
	if _, err := layMine.Call(s.Context(), s.live(), key, how); err != nil {
		s.Fatal(err)
	}
}

// keyOfEachShard has keys for the four shards of a cluster.
var keyOfEachShard = func() (keys [4]string) {
	for i := range 100 {
		keys[keyspace.Shard(fmt.Sprint(i), 4)] = fmt.Sprint(i)
	}
	return keys
}()

func TestEvidenceReachesTheNextOwner(t *testing.T) {
	t.Parallel()
	inSupervised(t, true, func(s *supervised) {
		s.lay(elsewhere, "fatal")
		s.pass(30 * time.Second)
		if found := problemsOf(s.T, s.live().Node); s.deaths.Load() != 2 || !strings.Contains(found, "Mine/culprit crashes the node") {
			s.Errorf("after %d crashes, the findings are: %s", s.deaths.Load(), found)
		}
	})
}

// pause cuts a node off for long enough that it loses its leases.
func (s *supervised) pause(l *life) {
	l.Consul.Stall()
	resume := l.Host.Pause()
	s.pass(8 * time.Second)
	resume()
	l.Consul.Resume()
}

func TestFaultsStopNoHarmlessHandler(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(2, 200)) {
		inSupervised(t, true, func(s *supervised) {
			random := rand.New(rand.NewPCG(seed, 0))
			ctx, cancel := context.WithTimeout(callinfo.With(s.Context(), &callinfo.Info{Resent: true}), 2*time.Hour)
			defer cancel()
			var callers sync.WaitGroup
			for _, key := range keyOfEachShard {
				s.lay(key, "harmless")
				callers.Go(func() {
					var err error
					for count := 0; count != 3; s.pass(time.Second) { // the message, the task and the call
						if ctx.Err() != nil {
							s.Errorf("%s has counted to %d: %v", key, count, err)
							return
						}
						try, cancel := context.WithTimeout(ctx, 30*time.Second)
						if _, err = detonateSlowly.IdempotencyKey("call").Call(try, s.live(), key, false); err == nil {
							count, err = readMine.Call(try, s.live(), key, 0)
						}
						cancel()
					}
				})
			}
			for range 10 {
				s.pass(time.Duration(random.IntN(8000)) * time.Millisecond)
				l := s.nodes[random.IntN(3)].Load()
				switch random.IntN(5) {
				case 0:
					s.pause(l)
				case 1: // the store restarts
					s.db.OnCommit(func(c faultstore.Commit) []storage.Verdict {
						s.pass(300 * time.Millisecond)
						return c.Fail(storage.Unclear)
					})
					s.pass(2 * time.Second)
					s.db.OnCommit(nil)
				default:
					if !l.dead.Load() {
						leaveEvidence(s.T, l.dir, l.nextDir, false)
						s.end(l)
					}
				}
			}
			callers.Wait()
		})
	}
}
