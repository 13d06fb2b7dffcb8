package op

import (
	"strconv"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// CheckMany validates a bulk add and returns its request and reply messages.
func CheckMany(op *handles.Operation) (*quernv1.CounterServiceAddManyRequest, *quernv1.CounterServiceAddManyResponse, error) {
	in, ok := op.Request.(*quernv1.CounterServiceAddManyRequest)
	out, okay := op.Reply.(*quernv1.CounterServiceAddManyResponse)
	if !ok || !okay {
		return nil, nil, failure.New(failure.UnknownMethod, "%T and %T are not the request and reply types of a bulk add", op.Request, op.Reply)
	}
	keys, deltas := in.GetKeys(), in.GetDeltas()
	switch {
	case op.Session.ID != "":
		return nil, nil, failure.New(failure.InvalidField, "AddMany cannot have a sequence number: upgrade the client, or send a batch of Add calls")
	case len(keys) > handles.MaxManyKeys:
		return nil, nil, failure.New(failure.InvalidField, "too many keys: %d, limit %d", len(keys), handles.MaxManyKeys)
	case len(deltas) != 0 && len(deltas) != len(keys):
		return nil, nil, failure.New(failure.InvalidField, "got %d deltas for %d keys; pass one delta per key, or none", len(deltas), len(keys))
	}
	return in, out, nil
}

// KeysOfAdds returns a function that gives the idempotency key for each add of a bulk add, in their order. The first add to a
// counter has the key of the request, and each further one has a number before that.
func KeysOfAdds(in *quernv1.CounterServiceAddManyRequest) func(counter string) string {
	key := in.GetIdempotencyKey()
	if key == "" {
		return func(string) string { return "" }
	}
	adds := make(map[string]int, len(in.GetKeys()))
	return func(counter string) string {
		adds[counter]++
		if n := adds[counter]; n > 1 {
			return strconv.Itoa(n) + "*" + key
		}
		return key
	}
}

// SubmitEach runs a bulk add. It splits the bulk add into one add per key, and
// passes each add to the given function.
func SubmitEach(op *handles.Operation, submit func(*handles.Operation, time.Time, Completer), deadline time.Time, done Completer) {
	in, out, err := CheckMany(op)
	if err != nil || len(in.GetKeys()) == 0 {
		done.Completed(0, err)
		return
	}
	all := &eachAdd{op: op, adds: make([]oneAdd, len(in.GetKeys())), out: out, done: done}
	all.remaining.Store(int32(len(all.adds)))
	keyOfAdd := KeysOfAdds(in)
	for i, key := range in.GetKeys() {
		a, once := &all.adds[i], keyOfAdd(key)
		a.all = all
		a.request = quernv1.CounterServiceAddRequest{Key: key, IdempotencyKey: once, Guard: in.GetGuard()}
		if len(in.GetDeltas()) > 0 {
			a.request.Delta = &in.GetDeltas()[i]
		}
		a.op = handles.Operation{Method: invoke.CounterAdd, Key: key, IdempotencyKey: once, KeptFor: op.KeptFor, Info: op.Info, Request: &a.request, Reply: &a.reply}
		submit(&a.op, deadline, a)
	}
}

// eachAdd is a bulk add in progress.
type eachAdd struct {
	op        *handles.Operation
	adds      []oneAdd
	out       *quernv1.CounterServiceAddManyResponse
	done      Completer
	remaining atomic.Int32 // number of adds that have not completed
}

type oneAdd struct {
	all     *eachAdd
	op      handles.Operation
	request quernv1.CounterServiceAddRequest
	reply   quernv1.CounterServiceAddResponse
}

// Completed implements Completer.
func (a *oneAdd) Completed(epoch uint64, err error) {
	a.op.Origin.Epoch, a.op.Err = epoch, err
	all := a.all
	if all.remaining.Add(-1) != 0 {
		return
	}
	all.out.Values = make([]int64, len(all.adds))
	all.op.Origin = all.adds[0].op.Origin
	for i := range all.adds {
		if all.adds[i].op.Origin != all.op.Origin { // the keys span several shards
			all.op.Origin = handles.Origin{Node: all.op.Origin.Node}
		}
		if err := all.adds[i].op.Err; err != nil {
			all.out.Failures = append(all.out.Failures, invoke.AddFailure(i, err))
			continue
		}
		all.out.Values[i] = all.adds[i].reply.GetValue()
	}
	all.done.Completed(all.op.Origin.Epoch, nil)
}
