package commit_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// join tries to join some shards, and then writes a record in each. It returns the channels for the verdicts.
func join(bytes int, shards ...*shard) (result commit.JoinResult, verdicts []<-chan storage.Status) {
	var candidates []commit.Candidate
	for _, s := range shards {
		s.mu.Lock()
		defer s.mu.Unlock()
		candidates = append(candidates, commit.Candidate{Member: &s.member, Lane: s.lanes.Of(s.id), Behind: len(s.committing) > 0, Bytes: bytes})
	}
	if result := commit.Join(candidates); result != commit.Joined {
		return result, nil
	}
	for _, s := range shards {
		w := write{key: "joint", verdict: make(chan storage.Status, 1)}
		s.dirty = append(s.dirty, w)
		s.announce()
		verdicts = append(verdicts, w.verdict)
	}
	return commit.Joined, verdicts
}

// startRecorded starts shards on a store whose commits take a millisecond. The returned function waits for the store, and
// describes what it has received. It connects the shards of a joint with "+".
func startRecorded(t *testing.T) ([]*shard, func() string) {
	t.Helper()
	store := faultstore.Durable(1)
	var groups [][]string
	store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
		pass(time.Millisecond)
		var group []string
		for first := 0; first < len(call.Batches); {
			var joint []string
			for _, b := range call.Batches[first:storage.JointEnd(call.Batches, first)] {
				joint = append(joint, fmt.Sprint(b.Shard))
			}
			first += len(joint)
			slices.Sort(joint)
			group = append(group, strings.Join(joint, "+"))
		}
		slices.Sort(group)
		groups = append(groups, group)
		return done(call.Batches)
	})
	_, shards := start(t, store, 8)
	return shards, func() string {
		pass(time.Second)
		synctest.Wait()
		return fmt.Sprint(groups)
	}
}

func want[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestEachConnectedSetIsOneJoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		s[7].write("first")
		synctest.Wait()
		join(0, s[0], s[1])
		join(0, s[2], s[3])
		join(0, s[4], s[5])
		s[6].write("alone")
		join(0, s[3], s[0])
		want(t, groups(), "[[7] [0+1+2+3 4+5 6]]")
	})
}

func TestAJointWaitsForABusyMemberAlone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		s[1].setBusy(true)
		join(0, s[0], s[1])
		synctest.Wait()
		result, _ := join(0, s[0], s[1])
		want(t, result, commit.Closed)
		join(0, s[2], s[3])
		want(t, groups(), "[[2+3]]")
		s[1].setBusy(false)
		want(t, groups(), "[[2+3] [0+1]]")
	})
}

func TestAJointStaysOpenForAMemberThatIsBehind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		s[1].setBusy(true)
		join(0, s[0], s[1])
		for _, other := range s[2:4] {
			synctest.Wait()
			result, _ := join(0, s[0], other)
			want(t, result, commit.Joined)
		}
		s[1].setBusy(false)
		want(t, groups(), "[[0+1] [0+2+3]]")
	})
}

func TestALargeJointIsClosed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		s[7].write("first")
		synctest.Wait()
		join(1<<20, s[0], s[1])
		join(1<<20, s[0], s[1])
		join(1<<20, s[0], s[2], s[3])
		result, _ := join(0, s[0], s[4])
		want(t, result, commit.Closed)
		want(t, groups(), "[[7] [0+1+2+3]]")
	})
}

// One member has submitted its commit when another leaves, and a third submits later.
func TestNothingOfABrokenJointIsWritten(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		s[1].setBusy(true)
		s[2].setBusy(true)
		_, verdicts := join(0, s[0], s[1], s[2])
		synctest.Wait()
		s[1].member.Leave()
		want(t, <-verdicts[0], storage.Refused)
		s[2].setBusy(false)
		want(t, <-verdicts[2], storage.Refused)
		want(t, groups(), "[]")
	})
}

func TestAStuckMemberCanBeLeftBehind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		s[1].setBusy(true)
		_, verdicts := join(0, s[0], s[1])
		synctest.Wait()
		s[1].member.Break()
		want(t, <-verdicts[0], storage.Refused)
		join(0, s[0], s[2])
		want(t, groups(), "[[0+2]]")
		s[1].setBusy(false)
		want(t, <-verdicts[1], storage.Refused)
	})
}

// TestJointsBreakAtAnyMoment checks that all members get the same verdict, also if they are just submitting.
func TestJointsBreakAtAnyMoment(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, _ := startRecorded(t)
		for i := range 200 {
			_, verdicts := join(0, s[0], s[1], s[2])
			go s[i%3].member.Break()
			first := <-verdicts[0]
			want(t, <-verdicts[1], first)
			want(t, <-verdicts[2], first)
			synctest.Wait()
		}
	})
}
