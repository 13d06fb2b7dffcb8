package faultstore

import (
	"errors"
	"slices"
	"sync"

	"github.com/quern-io/quern/storage"
)

// ErrInjected is the reason for every failure that this package injects.
var ErrInjected = errors.New("the store is broken by the test")

func failed(status storage.Status, n int) []storage.Verdict {
	return slices.Repeat([]storage.Verdict{{Status: status, Err: ErrInjected}}, n)
}

// Fail returns the status and [ErrInjected] for every batch. It writes nothing.
func (c Commit) Fail(status storage.Status) []storage.Verdict { return failed(status, len(c.Batches)) }

// Refuse is a hook that refuses every batch, like a full disk.
func Refuse(c Commit) []storage.Verdict { return c.Fail(storage.Refused) }

// A Rule decides which status a batch gets, and whether the batch is written. The two are independent:
// an Unclear batch may be written or not, and a Done batch that is not written is a lost write.
type Rule func(storage.Batch) (status storage.Status, written bool)

// Decide applies the rule to each batch, and then writes the chosen batches in one commit. A batch that
// is Done and written gets the verdict of the wrapped store, which may still fence it.
//
// The batches of a joint share one fate. They are written only if the rule writes all of them. If any is Unclear,
// all are. Otherwise the failure of one refuses the others with [storage.ErrJoint].
func (c Commit) Decide(rule Rule) []storage.Verdict {
	verdicts := make([]storage.Verdict, len(c.Batches))
	var chosen []storage.Batch
	var indexes []int // of the chosen batches in c.Batches
	for first := 0; first < len(c.Batches); {
		end := storage.JointEnd(c.Batches, first)
		if decide(rule, c.Batches[first:end], verdicts[first:end]) {
			for i := first; i < end; i++ {
				chosen = append(chosen, c.Batches[i])
				indexes = append(indexes, i)
			}
		}
		first = end
	}
	if len(chosen) == 0 {
		return verdicts
	}
	for j, verdict := range c.Write(chosen...) {
		if i := indexes[j]; verdicts[i].Status == storage.Done {
			verdicts[i] = verdict
		}
	}
	return verdicts
}

// decide sets the verdicts of a joint or a single batch, and reports whether it is written.
func decide(rule Rule, batches []storage.Batch, verdicts []storage.Verdict) (all bool) {
	all = true
	unclear := false
	for i, batch := range batches {
		status, written := rule(batch)
		if status != storage.Done {
			verdicts[i] = storage.Verdict{Status: status, Err: ErrInjected}
		}
		all = all && written
		unclear = unclear || status == storage.Unclear
	}
	if unclear {
		copy(verdicts, failed(storage.Unclear, len(verdicts)))
	}
	storage.FailTogether(verdicts)
	return all
}

// OnBatch sets the hook of Commit to one that applies the rule, which must not be nil.
func (s *Store) OnBatch(rule Rule) {
	s.OnCommit(func(c Commit) []storage.Verdict { return c.Decide(rule) })
}

// HoldCommits blocks the commits that start from now on until release is called. They ignore their
// contexts, like a disk that hangs, and then go on to the hook that HoldCommits replaced. Calling release
// again does nothing.
func (s *Store) HoldCommits() (release func()) {
	next := s.commit.get()
	released := make(chan struct{})
	s.OnCommit(func(c Commit) []storage.Verdict {
		<-released
		return run(next, c)
	})
	return sync.OnceFunc(func() { close(released) })
}
