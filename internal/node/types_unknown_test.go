package node_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/values/shape"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// jarShelf runs one program after another on a store.
type jarShelf struct {
	t      *testing.T
	store  storage.Store
	accept bool
	// fill makes the next node that starts fill the jars.
	fill bool
}

// run starts and stops a node, and returns its problems or its refusal.
func (s *jarShelf) run(kinds []*grains.Kind) string {
	s.t.Helper()
	cfg := node.Config{Node: "n", Store: node.StoreMemory, Kinds: kinds, AcceptTypes: s.accept}
	n, err := node.OpenIn(s.t.Context(), cfg, node.Environment{Store: s.store})
	if err != nil {
		return "refused: " + err.Error()
	}
	if s.fill {
		s.fill = false
		fillJars(s.t, n)
	}
	activity, err := n.Activity(s.t.Context(), new(quernv1.MaintenanceServiceActivityRequest))
	if err := errors.Join(err, n.Close(s.t.Context())); err != nil {
		s.t.Fatal(err)
	}
	outcome := "started"
	for _, f := range activity.GetFindings() {
		if f.GetAlert() == "" {
			outcome += ": " + f.GetWhat()
		}
	}
	return outcome
}

// want runs a node. The outcome is "started" or "refused", and its text must contain about.
func (s *jarShelf) want(kinds []*grains.Kind, outcome, about string) {
	s.t.Helper()
	got := s.run(kinds)
	if !strings.HasPrefix(got, outcome) || !strings.Contains(got, about) || (about == "" && got != outcome) {
		s.t.Fatalf("got %s\nwant %s: %s", got, outcome, about)
	}
}

func TestTypesOnASlowStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Durable(4)
		shelf := &jarShelf{t: t, store: lastingStore{store}, fill: true}
		shelf.want(widerJars, "started", "")
		store.OnScan(func(read faultstore.Scan) error {
			if read.From[0] == 'k' {
				time.Sleep(6 * time.Second)
			}
			return read.Do()
		})
		shelf.want(renamedJars, "refused", "state.Tips is gone")
	})
}

// storeWithServers claims to have several servers.
type storeWithServers struct{ lastingStore }

func (storeWithServers) Servers() []int { return nil }

// TestTypesWhileAServerIsDown checks that only a build that has been checked starts, whichever shard is away.
func TestTypesWhileAServerIsDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const shards = 2
		store := faultstore.Durable(shards)
		shelf := &jarShelf{t: t, store: storeWithServers{lastingStore{store}}, fill: true}
		shelf.want(widerJars, "started", "")
		var away atomic.Uint32
		store.OnScan(func(read faultstore.Scan) error {
			if read.From[0] == 'k' && read.Shard == away.Load() {
				return errors.New("unreachable")
			}
			return read.Do()
		})
		for shard := range uint32(shards) {
			away.Store(shard)
			shelf.want(widerJars, "started", "the types were not checked again")
			shelf.want(renamedJars, "refused", fmt.Sprintf("cannot read the recorded types: shard %d: unreachable", shard))
		}
		shelf.accept = true
		shelf.want(renamedJars, "started", "starting without checking the types")
		shelf.accept = false
		store.OnScan(nil)
		shelf.want(renamedJars, "refused", "state.Tips is gone")
	})
}

// rewriteTypes changes the records of shapes and builds on their way into the store.
func rewriteTypes(store *faultstore.Store, rewrite func(value []byte) []byte) {
	store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		for _, batch := range c.Batches {
			for i, r := range batch.Records {
				if r.Key[0] == 'k' {
					batch.Records[i].Value = rewrite(r.Value)
				}
			}
		}
		return c.Do()
	})
}

func TestMalformedTypes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Durable(1)
		shelf := &jarShelf{t: t, store: lastingStore{store}, fill: true}
		rewriteTypes(store, func(value []byte) []byte { return value[:len(value)-1] })
		shelf.want(widerJars, "started", "")
		store.OnCommit(nil)
		shelf.want(renamedJars, "refused", "are malformed")
		shelf.accept = true
		shelf.want(renamedJars, "started", "accepting types")
		shelf.accept = false
		shelf.want(renamedJars, "started", "")
	})
}

// outlineOf returns what release 0.4.0 records instead of a shape or a build.
func outlineOf(value []byte) []byte {
	var outline struct {
		Kind   string `json:"kind"`
		Values []struct {
			Place    string                `json:"place"`
			Name     string                `json:"name,omitempty"`
			Key      string                `json:"key,omitempty"`
			Versions map[uint32]shape.Type `json:"versions"`
		} `json:"values"`
	}
	_ = json.Unmarshal(value, &outline)
	value, _ = json.Marshal(outline)
	return value
}

// A grade is stored as a text that only its own type can read.
type grade[T any] int

func (*grade[T]) MarshalText() ([]byte, error) { return fmt.Appendf(nil, "%T", *new(T)), nil }

func (g *grade[T]) UnmarshalText(text []byte) error {
	if own, _ := g.MarshalText(); string(text) != string(own) {
		return fmt.Errorf("unknown grade %s", text)
	}
	*g = 1
	return nil
}

type gradedJar[T any] struct{ Grade grade[T] }

// TestChangesBeforeTheUpgrade checks that a change that release 0.4.0 has let through is only reported.
func TestChangesBeforeTheUpgrade(t *testing.T) {
	t.Parallel()
	pots := []*grains.Kind{grains.New("Pot", grains.OnWrite(grains.Write[int, int]("Pot", "Fill"), func(*int, *grains.Turn, int) (int, error) { return 0, nil }))}
	for _, tt := range []struct {
		problem  string
		programs [][]*grains.Kind
	}{
		{"the store has data of Jar", [][]*grains.Kind{firstJars, pots}},
		{"the store has data of Jar", [][]*grains.Kind{firstJars, {jarsOf(0)[0].StoredAs("Pot")}}},
		{"state.Tips was removed earlier", [][]*grains.Kind{widerJars, firstJars, jarsOf(struct{ Cents, Tips, Gifts int }{})}},
		{"unknown grade int", [][]*grains.Kind{jarsOf(gradedJar[int]{1}), jarsOf(gradedJar[bool]{1})}},
	} {
		synctest.Test(t, func(t *testing.T) {
			store := faultstore.Durable(1)
			shelf := &jarShelf{t: t, store: lastingStore{store}, fill: true, accept: true}
			rewriteTypes(store, outlineOf)
			for _, kinds := range tt.programs {
				shelf.want(kinds, "started", "started")
			}
			store.OnCommit(nil)
			shelf.accept = false
			last := tt.programs[len(tt.programs)-1]
			shelf.want(last, "started", tt.problem)
			shelf.want(last, "started", "started")
			more := grains.New("Mug", grains.OnWrite(grains.Write[int, int]("Mug", "Fill"), func(*int, *grains.Turn, int) (int, error) { return 0, nil }))
			shelf.want(append([]*grains.Kind{more}, last...), "started", "started")
		})
	}
}

// TestSampleOfAKnownBuild checks that a value of a later program does not keep a node from restarting.
func TestSampleOfAKnownBuild(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shelf := &jarShelf{t: t, store: lastingStore{faultstore.Durable(4)}}
		shelf.want(jarsOf(gradedJar[int]{1}), "started", "")
		shelf.fill = true
		shelf.want(jarsOf(gradedJar[bool]{1}), "started", "")
		shelf.want(jarsOf(gradedJar[int]{1}), "started", "unknown grade bool")
		shelf.want(jarsOf(gradedJar[string]{1}), "refused", "unknown grade bool")
	})
}
