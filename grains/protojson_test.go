package grains_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"google.golang.org/protobuf/types/known/typepb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestMessagesInPlainValues(t *testing.T) {
	t.Parallel()
	type value struct {
		At     *timestamppb.Timestamp
		Counts []*wrapperspb.Int64Value
		Files  map[string]*descriptorpb.FileOptions
	}
	const text = `{"At":"1970-01-01T00:00:01Z","Counts":["5",null],"Files":{"a":{"goPackage":"p","uninterpretedOption":[]}}}`
	for _, given := range []string{text, `{"Later":1, ` + text[1:], strings.Replace(text, `"goPackage"`, `"later":1,"go_package"`, 1)} {
		v, err := grains.Unmarshal[value]([]byte(given))
		again, _ := grains.Marshal(v)
		if err != nil || string(again) != text {
			t.Errorf("%s becomes %s, %v", given, again, err)
		}
	}
	cycle := &structpb.ListValue{}
	cycle.Values = append(cycle.Values, structpb.NewListValue(cycle))
	_, endless := grains.Marshal(cycle)
	_, unhashed := grains.Hash([]*structpb.ListValue{cycle})
	_, notText := grains.Marshal(wrapperspb.String("\xff"))
	if endless == nil || unhashed == nil || notText == nil {
		t.Error(endless, unhashed, notText)
	}
}

func TestUnknownNamesInStoredMessages(t *testing.T) {
	t.Parallel()
	var types grains.Codec[[]*typepb.Type]
	for text, want := range map[string]string{
		`[{"fields":[{"kind":"TYPE_LATER"}]}]`: `has no value "TYPE_LATER"`,
		`[{"sourceContext":{"path":"a"}}]`:     `unknown field "path" and lacks "fileName"`,
	} {
		if err := types.Check([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", text, err, want)
		}
	}
	added := types.Check([]byte(`[{"sourceContext":{"fileName":"a","line":1}}]`))
	reserved := grains.Codec[*descriptorpb.FileOptions]{}.Check([]byte(`{"phpGenericServices":true}`))
	if added != nil || reserved != nil {
		t.Error(added, reserved)
	}
}

func TestMethodsMixMessagesAndPlainValues(t *testing.T) {
	t.Parallel()
	five, six := wrapperspb.Int64(5), wrapperspb.Int64(6)
	useMixed(t, five, six, 7, func(n int) bool { return n == 7 })
	useMixed(t, 1, 2, five, func(m *wrapperspb.Int64Value) bool { return proto.Equal(m, five) })
	useMixed(t, []*wrapperspb.Int64Value{five}, []*wrapperspb.Int64Value{six}, nil, func(m *typepb.Type) bool { return m != nil })
}

// replyEncodings is an invoker that notes the encoding of each reply.
type replyEncodings struct {
	handles.Invoker

	last quernv1.Encoding
}

func (r *replyEncodings) Invoke(ctx context.Context, op *handles.Operation) error {
	err := r.Invoker.Invoke(ctx, op)
	reply, _ := op.Reply.ProtoReflect().Interface().(*quernv1.GrainReply)
	r.last = reply.GetEncoding()
	return err
}

func TestGoCallersReadMessagesInBinary(t *testing.T) {
	t.Parallel()
	type reply = *wrapperspb.Int64Value
	get, list := grains.Read[int64, reply]("Mixed", "Get"), grains.Read[int64, reply]("Mixed", "List")
	look, lines := grains.Read[int64, reply]("Mixed", "Look"), grains.NewTable[int64, int]("Mixed", "lines")
	set := grains.Write[int64, reply]("Mixed", "Set")
	replyTo := func(n int64) (reply, error) {
		if n == 0 {
			return nil, nil // it counts as an empty message
		}
		return wrapperspb.Int64(n), nil
	}
	w := grainstest.New(t, grains.New("Mixed",
		grains.OnRead(get, func(_ *int, _ *grains.View, n int64) (reply, error) { return replyTo(n) }),
		grains.OnQuery(list, func(_ *int, _ *grains.Query, n int64) (reply, error) { return replyTo(n) }),
		grains.OnRead(look, func(_ *int, v *grains.View, n int64) (reply, error) { // it runs again off the shard
			lines.Get(v, n)
			return replyTo(n)
		}),
		grains.OnWrite(set, func(_ *int, t *grains.Turn, n int64) (reply, error) {
			lines.Put(t, n, 1)
			return replyTo(n)
		}),
	).Keeps(lines))
	ctx, to := t.Context(), &replyEncodings{Invoker: w}
	if out, err := set.Call(ctx, to, "a", 5); out.GetValue() != 5 || to.last != 0 || err != nil {
		t.Errorf("the write returned %v in %v, %v", out, to.last, err)
	}
	for _, m := range []grains.ReadMethod[int64, reply]{get, list, look} {
		for _, n := range []int64{5, 0} {
			out, err := m.Call(ctx, to, "a", n)
			if out == nil || out.GetValue() != n || to.last != quernv1.Encoding_ENCODING_PROTO || err != nil {
				t.Errorf("a read of %d returned %v in %v, %v", n, out, to.last, err)
			}
		}
		call, _ := m.Encode("a", 5)
		if text, err := call.Call(ctx, w); string(text) != `"5"` || err != nil {
			t.Errorf("a read in JSON returned %s, %v", text, err)
		}
	}
}

// useMixed gets the reply of a method in each way, including a retry after an upgrade of the reply.
func useMixed[Q, A any](t *testing.T, in, other Q, out A, isRight func(A) bool) {
	t.Helper()
	want := func(got A, err error) {
		t.Helper()
		if err != nil || !isRight(got) {
			t.Errorf("a method that takes %T returns %v, %v", in, got, err)
		}
	}
	m, slow := grains.Write[Q, A]("Mixed", "Do"), grains.Write[Q, A]("Mixed", "Slow")
	kind := func() *grains.Kind {
		return grains.New("Mixed",
			grains.OnWrite(m, func(*int, *grains.Turn, Q) (A, error) { return out, nil }),
			grains.OnWrite(slow, func(*int, *grains.SlowTurn, Q) (A, error) { return out, nil }))
	}
	ctx, w := t.Context(), grainstest.New(t, kind())
	for range 2 {
		want(m.IdempotencyKey("1").Call(ctx, w, "a", in))
		want(slow.IdempotencyKey("2").Call(ctx, w, "a", in))
	}
	if _, err := m.IdempotencyKey("1").Call(ctx, w, "a", other); !errors.Is(err, failure.IDReused) {
		t.Errorf("another request of type %T: %v", in, err)
	}
	txn, batch := handles.NewTxn(w, "a"), handles.NewBatch(w)
	committed, batched := m.In(txn, "a", in), m.Batch(batch, "a", in)
	if err := errors.Join(txn.Commit(ctx), batch.Do(ctx)); err != nil {
		t.Fatal(err)
	}
	want(committed.Value())
	want(batched.Value())

	m = grains.Write[Q, A]("Mixed", "Do").UpgradeReply(grains.UpgradeValue(1, func(old A) (A, error) { return old, nil }))
	if err := w.Deploy(kind()); err != nil {
		t.Fatal(err)
	}
	want(m.IdempotencyKey("1").Call(ctx, w, "a", in))
}
