package bench

import (
	"errors"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// benchKind is declared like a user-defined kind, with a protobuf message as its state.
const benchKind grains.Name = "Bench"

type number = wrapperspb.Int64Value

var (
	grainAdd  = grains.Write[*number, *number](benchKind, "Add")
	grainGet  = grains.Read[*number, *number](benchKind, "Get")
	grainDrop = grains.Write[*number, *number](benchKind, "Drop")
)

// Kinds returns the kinds that the grain workload needs. Register these kinds with the target
// through quern.Config.Kinds or serve.Main(bench.Kinds()...).
func Kinds() []*grains.Kind {
	return []*grains.Kind{grains.New(benchKind,
		grains.OnWrite(grainAdd, func(sum *number, _ *grains.Turn, delta *number) (*number, error) {
			sum.Value += delta.GetValue()
			return wrapperspb.Int64(sum.GetValue()), nil
		}),
		grains.OnRead(grainGet, func(sum *number, _ *grains.View, _ *number) (*number, error) {
			return wrapperspb.Int64(sum.GetValue()), nil
		}),
		// Drop deletes the grain, unless the grain has changed since the caller read its sum.
		grains.OnWrite(grainDrop, func(sum *number, t *grains.Turn, read *number) (*number, error) {
			if sum.GetValue() == read.GetValue() {
				t.Delete()
			}
			return new(number), nil
		}))}
}

// addOne is the request of every add.
var addOne, _ = proto.Marshal(wrapperspb.Int64(1)) // cannot fail

// addGrain returns a flight that adds 1 to a grain.
func addGrain(*worker) *flight {
	q := &quernv1.GrainCommand{Kind: string(benchKind), Method: "Add", Request: addOne}
	op := handles.Operation{Method: invoke.GrainWrite, Request: q, Reply: new(quernv1.GrainReply)}
	return &flight{op: op, name: &q.Key, check: checkGrain}
}

func checkGrain(w *worker, f *flight) {
	var sum number
	a, _ := f.op.Reply.(*quernv1.GrainReply)
	f.op.Err = (proto.UnmarshalOptions{Merge: true}).Unmarshal(a.GetReply(), &sum)
	if f.op.Err != nil {
		return
	}
	w.added(f, sum.GetValue())
	a.Reset()
}

// lacksKind adds advice to the error of a target that does not serve the workload's kind.
func lacksKind(err error) error {
	f, ok := errors.AsType[*failure.Error](err)
	if !ok || (f.Reason != failure.UnknownKind && f.Reason != failure.UnknownMethod) {
		return err
	}
	return failure.Wrap(err, f.Reason, "the target lacks the kind %s, which the grain workload needs and `quern serve` does not include: "+
		"use --target embedded, or a program that calls serve.Main(bench.Kinds()...). The target replied: %s", benchKind, f.Message)
}
