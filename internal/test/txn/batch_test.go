package txn_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
)

// batch has transactions that are submitted together, as a stream does.
type batch struct {
	op.Commands

	finished []chan struct{} // by place
}

// Finished implements op.Finisher.
func (b *batch) Finished(places []uint32) {
	for _, place := range places {
		close(b.finished[place])
	}
}

// Invoke implements handles.Invoker. It only adds a transaction to the batch.
func (b *batch) Invoke(ctx context.Context, o *handles.Operation) error {
	request, err := proto.Marshal(o.Request)
	b.List = append(b.List, op.Command{Method: o.Method, Request: request, Info: callinfo.From(ctx), Shard: keyspace.Shard(o.Key, shards)})
	b.finished = append(b.finished, make(chan struct{}))
	return err
}

// add adds a transaction whose home is the given key.
func (b *batch) add(t *testing.T, home string, steps func(*handles.Txn)) {
	t.Helper()
	txn := handles.NewTxn(b, home)
	steps(txn)
	_ = txn.Commit(t.Context()) // it has no reply yet
}

func (b *batch) submit(r *rig) {
	places := make([]uint32, len(b.List))
	for i := range places {
		places[i] = uint32(i)
	}
	b.Done = b
	r.SubmitCommands(&b.Commands, places)
}

// wantReplies waits for some transactions, which must succeed in the batch.
func (b *batch) wantReplies(t *testing.T, from, to int) {
	t.Helper()
	for place := from; place < to; place++ {
		<-b.finished[place]
		if cmd := &b.List[place]; cmd.Left || cmd.Err != nil {
			t.Errorf("transaction %d: left %t, error %v", place, cmd.Left, cmd.Err)
		}
	}
}

// Invoke implements handles.Invoker. If the rig uses batches, a transaction tries to run in one first.
func (r *rig) Invoke(ctx context.Context, o *handles.Operation) error {
	if !r.batches || o.Method != handles.TransactionCommit {
		return r.Node.Invoke(ctx, o)
	}
	b := new(batch)
	b.Deadline, _ = ctx.Deadline()
	if err := b.Invoke(ctx, o); err != nil {
		return err
	}
	b.submit(r)
	<-b.finished[0]
	switch cmd := &b.List[0]; {
	case cmd.Left:
		return r.Node.Invoke(ctx, o)
	case cmd.Err != nil:
		return cmd.Err
	default:
		return proto.Unmarshal(cmd.Reply, o.Reply)
	}
}

func TestABatchRunsEverySortOfTransaction(t *testing.T) {
	bubble.Run(t, deployed(true, nil), func(t *testing.T, r *rig) {
		b := new(batch)
		for i := range 3 { // no grain is loaded
			b.add(t, ann, func(txn *handles.Txn) {
				txn.IdempotencyKey(fmt.Sprint(i)).Guarded(handles.Guard{Lock: "lock", Token: 1})
				txn.IfCounter(cat, handles.Less, 3)
				txn.CounterAdd(cat, 1)
				txn.MapPut(bob, []byte("value"), handles.PutOptions{})
				add.In(txn, bob, 2)
				add.In(txn, bob, -1)
			})
			b.add(t, bob, func(txn *handles.Txn) {
				add.In(txn, ann, 1)
				add.In(txn, amy, 1)
			})
		}
		b.submit(r)
		b.wantReplies(t, 0, len(b.List))
		r.wantHolds(0)
		r.deploy()
		r.want(balance, map[string]int{ann: 3, amy: 3, bob: 3})
	})
}

func TestCheapTransactionsPassCostlyOnesInTheirBatch(t *testing.T) {
	for _, took := range []time.Duration{100 * time.Millisecond, time.Hour} {
		t.Run(took.String(), func(t *testing.T) {
			bubble.Run(t, deployed(true, []*grains.Kind{troublemakers()}), func(t *testing.T, r *rig) {
				dan := keyIn(3, 0)
				r.want(balance, map[string]int{ann: 0, bob: 0, cat: 0, dan: 0})
				b := new(batch)
				for range 2 { // the second waits for the shards of the first
					b.add(t, ann, func(txn *handles.Txn) { stall.In(txn, bob, took) })
				}
				for range 20 {
					b.add(t, cat, func(txn *handles.Txn) { add.In(txn, dan, 1) })
				}
				began := time.Now()
				b.submit(r)
				b.wantReplies(t, 2, len(b.List))
				if waited := time.Since(began); waited > 30*time.Millisecond {
					t.Errorf("the cheap transactions have taken %v", waited)
				}
				<-b.finished[0]
				<-b.finished[1]
				bubble.Pass(3 * time.Hour)
			})
		})
	}
}

// A node lets one transaction at a time queue for busy shards.
func TestWaitForAStalledShardDelaysNoOtherWait(t *testing.T) {
	bubble.Run(t, deployed(true, []*grains.Kind{troublemakers()}), func(t *testing.T, r *rig) {
		dan := keyIn(3, 0)
		r.want(balance, map[string]int{ann: 0, bob: 0, cat: 0, dan: 0})
		submit := func(home string, steps func(*handles.Txn)) *batch {
			b := new(batch)
			b.add(t, home, steps)
			b.submit(r)
			bubble.Pass(time.Millisecond)
			return b
		}
		bubble.Pass(time.Millisecond)
		stalled := submit(ann, func(txn *handles.Txn) { stall.In(txn, bob, 150*time.Millisecond) })
		waiting := submit(ann, func(txn *handles.Txn) { add.In(txn, bob, 1) })
		submit(cat, func(txn *handles.Txn) { stall.In(txn, dan, 2*time.Millisecond) })
		began := time.Now()
		submit(cat, func(txn *handles.Txn) { add.In(txn, dan, 1) }).wantReplies(t, 0, 1)
		if waited := time.Since(began); waited > 30*time.Millisecond {
			t.Errorf("the transaction of the other shards has taken %v", waited)
		}
		stalled.wantReplies(t, 0, 1)
		<-waiting.finished[0] // it may leave its batch, because the node then knows of a costly handler
	})
}

func TestKnownCostlyTransactionsLeaveTheirBatch(t *testing.T) {
	const took = 2 * time.Millisecond
	withMills(t, took, func(r *rig) {
		b := new(batch)
		b.add(r.t, ann, func(txn *handles.Txn) { grind.In(txn, bob, took) })
		b.add(r.t, ann, func(txn *handles.Txn) { add.In(txn, bob, 1) })
		b.submit(r)
		b.wantReplies(r.t, 1, 2)
		<-b.finished[0]
		if !b.List[0].Left {
			r.t.Error("the costly transaction has stayed in its batch")
		}
	})
}

func TestABatchLimitsTheRepliesOfItsTransactions(t *testing.T) {
	statement := grains.Write[none, string]("Account", "Statement")
	kind := accounts(grains.OnWrite(statement, func(a *account, _ *grains.Turn, _ none) (string, error) {
		a.Notes++
		return strings.Repeat("x", 60<<10), nil
	}))
	bubble.Run(t, deployed(true, []*grains.Kind{kind}), func(t *testing.T, r *rig) {
		b := new(batch)
		for range 10 {
			b.add(t, ann, func(txn *handles.Txn) { statement.In(txn, bob, none{}) })
		}
		b.submit(r)
		answered := 0
		for place := range b.List {
			<-b.finished[place]
			if !b.List[place].Left {
				answered++
			}
		}
		if answered == 0 || answered > 4 {
			t.Errorf("the batch has %d replies, want 1 to 4", answered)
		}
		r.want(notes, map[string]int{bob: answered})
	})
}

// The deadline of a batch may be that of another caller, so it fails no transaction.
func TestATransactionThatMissesTheDeadlineOfItsBatchIsLeft(t *testing.T) {
	bubble.Run(t, deployed(true, nil), func(t *testing.T, r *rig) {
		r.delayReads(1, time.Second)
		b := new(batch)
		b.Deadline = time.Now().Add(100 * time.Millisecond)
		b.add(t, ann, func(txn *handles.Txn) { add.In(txn, bob, 1) })
		b.submit(r)
		<-b.finished[0]
		if cmd := &b.List[0]; !cmd.Left || cmd.MaybeApplied {
			t.Errorf("left %t, maybe applied %t, error %v", cmd.Left, cmd.MaybeApplied, cmd.Err)
		}
		r.want(balance, map[string]int{bob: 0})
	})
}
