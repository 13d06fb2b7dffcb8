//go:build long

package crash

import (
	"bytes"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains/transaction"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// TestGroupHistoriesAreNoticed injects bugs that break the atomicity of transactions, and checks
// that each bug makes a history non-linearizable.
func TestGroupHistoriesAreNoticed(t *testing.T) {
	t.Parallel()
	noticed(t, map[string]breaks{
		"the second half is lost":      {transaction: brokenTransaction{change: loseHalf}},
		"a condition is not checked":   {transaction: brokenTransaction{change: uncheck}},
		"the commit is split over two": {store: splitting},
		"a part of a commit is lost":   {store: halving},
	}, func(t *testing.T, seed uint64, b breaks) []string {
		t.Helper()
		_, wrong := groupHistory(t, seed, b)
		return wrong
	})
}

// brokenTransaction is a transaction kind that runs different steps from the requested ones.
type brokenTransaction struct {
	transaction.Kind

	change func([]actors.Step) []actors.Step
}

func (k brokenTransaction) Compose(command, reply proto.Message) ([]actors.Step, error) {
	steps, err := k.Kind.Compose(command, reply)
	if err == nil {
		steps = k.change(steps)
	}
	return steps, err
}

// uncheck removes a transaction's conditions.
func uncheck(steps []actors.Step) []actors.Step {
	return slices.DeleteFunc(steps, func(s actors.Step) bool { return s.Reply == nil })
}

// loseHalf redirects the puts and sets in the second half of a transaction to keys that are never
// read. The results of these operations still look correct.
func loseHalf(steps []actors.Step) []actors.Step {
	for i := len(steps) / 2; i < len(steps); i++ {
		switch steps[i].Command.(type) {
		case *quernv1.MapServicePutRequest, *quernv1.CounterServiceSetRequest:
			steps[i].Key += "lost"
		}
	}
	return steps
}

// This helper splits a commit into two halves. One half has the records of each group's second
// counter and second map entry, and is returned as the second result. The other half has all other
// records. The last result is true if some batch has records in both halves.
func apart(batches []storage.Batch) (first, rest []storage.Batch, both bool) {
	first, rest = slices.Clone(batches), slices.Clone(batches)
	for i, b := range batches {
		first[i].Records, rest[i].Records = nil, nil
		for _, r := range b.Records {
			to := &first[i].Records
			if bytes.HasSuffix(r.Key, []byte("}counter1")) || bytes.HasSuffix(r.Key, []byte("}map1")) {
				to = &rest[i].Records
			}
			*to = append(*to, r)
		}
		both = both || len(first[i].Records) > 0 && len(rest[i].Records) > 0
	}
	return first, rest, both
}

// splitting returns a store that writes a commit in two halves, with enough time between the halves
// for a power cut.
func splitting(inner storage.Store) storage.Store {
	s := faultstore.Wrap(inner)
	s.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		first, rest, both := apart(c.Batches)
		if !both {
			return c.Do()
		}
		verdicts := c.Write(first...)
		for _, v := range verdicts {
			if v.Status != storage.Done {
				return verdicts
			}
		}
		pauseFor(100 * time.Millisecond)
		return c.Write(rest...)
	})
	return s
}

// halving returns a store that occasionally drops half of a commit and still reports success. The
// loss becomes visible when the state is reloaded.
func halving(inner storage.Store) storage.Store {
	var commits atomic.Int64
	s := faultstore.Wrap(inner)
	s.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		if first, _, both := apart(c.Batches); both && commits.Add(1)%10 == 0 {
			return c.Write(first...)
		}
		return c.Do()
	})
	return s
}
