package bench

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A fake is an in-memory target. Its two optional hooks run before and after each operation, and
// can make the operation fail. The hooks' argument n counts the adds and puts, starting at 1.
type fake struct {
	mu      sync.Mutex
	values  map[string]int64
	removed map[string]bool
	entries map[string]handles.MapValue
	version uint64 // the latest version of any entry
	adds    int    // the number of adds and puts

	before func(n int, op *handles.Operation) error
	after  func(n int, op *handles.Operation) error
}

func newFake() *fake {
	return &fake{values: map[string]int64{}, removed: map[string]bool{}, entries: map[string]handles.MapValue{}}
}

func (f *fake) Invoke(ctx context.Context, op *handles.Operation) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	f.mu.Lock()
	n := f.adds
	if adds(op) || op.Method == invoke.MapPut {
		f.adds++
		n = f.adds
	}
	f.mu.Unlock()
	if f.before != nil {
		if err := f.before(n, op); err != nil {
			return err
		}
	}
	if err := f.apply(op); err != nil {
		return err
	}
	if f.after != nil {
		return f.after(n, op)
	}
	return nil
}

// InvokeAll runs ops in reverse, since their order is unspecified.
func (f *fake) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	for _, op := range slices.Backward(ops) {
		op.Err = f.Invoke(ctx, op)
	}
}

func (f *fake) apply(op *handles.Operation) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch q := op.Request.(type) {
	case *quernv1.CounterServiceAddRequest:
		f.values[op.Key] += q.GetDelta()
		reply[*quernv1.CounterServiceAddResponse](op).Value = f.values[op.Key]
	case *quernv1.CounterServiceGetRequest:
		reply[*quernv1.CounterServiceGetResponse](op).Value = f.values[op.Key]
	case *quernv1.CounterServiceCompareAndSetRequest:
		out := reply[*quernv1.CounterServiceCompareAndSetResponse](op)
		out.Swapped = f.values[op.Key] == q.GetExpected()
		if out.GetSwapped() {
			f.values[op.Key], f.removed[op.Key] = q.GetValue(), q.GetValue() == 0
		}
		out.Value = f.values[op.Key]
	case *quernv1.MapServiceDeleteRequest:
		if q.GetIfVersion() != f.entries[op.Key].Version {
			return failure.New(failure.ConditionFailed, "another version")
		}
		f.removed[op.Key] = true
	case *quernv1.MapServicePutRequest:
		if q.IfVersion != nil && q.GetIfVersion() != f.entries[op.Key].Version {
			return failure.New(failure.ConditionFailed, "another version")
		}
		reply[*quernv1.MapServicePutResponse](op).Version = f.set(op.Key, q.GetValue())
	case *quernv1.MapServiceGetRequest:
		e, out := f.entries[op.Key], reply[*quernv1.MapServiceGetResponse](op)
		out.Value = e.Value
		out.Version = e.Version
		out.Found = e.Found()
	default:
		return f.applyGrain(op)
	}
	return nil
}

// applyGrain requires mu to be held. The method keeps the sums of grains in the same map as
// counters.
func (f *fake) applyGrain(op *handles.Operation) error {
	q, a := grainMessages(op)
	if q == nil || a == nil {
		return failure.New(failure.UnknownKind, "no %s here", op.Method.Name)
	}
	var in number
	if err := proto.Unmarshal(q.GetRequest(), &in); err != nil {
		return failure.Wrap(err, failure.InvalidField, "not a number")
	}
	switch sum := f.values[op.Key]; q.GetMethod() {
	case "Add":
		f.values[op.Key] += in.GetValue()
	case "Drop":
		f.removed[op.Key] = sum == in.GetValue()
	}
	var err error
	a.Reply, err = proto.Marshal(wrapperspb.Int64(f.values[op.Key]))
	return err
}

// grainMessages returns the wire messages of a call to a user-defined kind, or nil for other
// calls.
func grainMessages(op *handles.Operation) (*quernv1.GrainCommand, *quernv1.GrainReply) {
	q, _ := op.Request.ProtoReflect().Interface().(*quernv1.GrainCommand)
	a, _ := op.Reply.ProtoReflect().Interface().(*quernv1.GrainReply)
	return q, a
}

// This helper reports whether an operation adds to a counter or a grain.
func adds(op *handles.Operation) bool {
	q, ok := op.Request.(interface{ GetMethod() string })
	return op.Method == invoke.CounterAdd || ok && q.GetMethod() == "Add"
}

// The caller of this method must hold mu.
func (f *fake) set(key string, value []byte) (version uint64) {
	f.version++
	f.entries[key] = handles.MapValue{Value: slices.Clone(value), Version: f.version}
	return f.version
}

// change modifies a counter as another client would.
func (f *fake) change(key string, delta int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.values[key] += delta
}

func reply[T proto.Message](op *handles.Operation) T {
	m, _ := op.Reply.(T)
	return m
}

var errLost = errors.New("connection lost")
