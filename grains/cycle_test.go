package grains_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestCyclicMessages checks that a cycle in a protobuf value fails the call. Package proto would
// overflow the stack, which would crash the process.
func TestCyclicMessages(t *testing.T) {
	t.Parallel()
	t.Run("proto3", func(t *testing.T) {
		t.Parallel()
		checkCycles(t, func(m *structpb.ListValue) { m.Values = append(m.Values, structpb.NewListValue(m)) })
	})
	t.Run("proto2", func(t *testing.T) {
		t.Parallel()
		checkCycles(t, func(m *descriptorpb.DescriptorProto) { m.NestedType = append(m.NestedType, m) })
	})
}

func checkCycles[M any](t *testing.T, loop func(*M)) {
	t.Helper()
	cyclic := func() *M {
		m := new(M)
		loop(m)
		return m
	}
	method := func(name string) grains.WriteMethod[*emptypb.Empty, *M] {
		return grains.Write[*emptypb.Empty, *M]("test.Cycle", name)
	}
	take := grains.Write[*M, *M]("test.Cycle", "Take")
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{grains.New("test.Cycle",
		grains.OnWrite(method("State"), func(s *M, _ *grains.Turn, _ *emptypb.Empty) (*M, error) { loop(s); return new(M), nil }),
		grains.OnWrite(method("Slow"), func(s *M, _ *grains.SlowTurn, _ *emptypb.Empty) (*M, error) { loop(s); return new(M), nil }),
		grains.OnWrite(method("Reply"), func(*M, *grains.Turn, *emptypb.Empty) (*M, error) { return cyclic(), nil }),
		grains.OnWrite(method("Send"), func(_ *M, turn *grains.Turn, _ *emptypb.Empty) (*M, error) {
			take.Send(turn, "other", cyclic())
			return new(M), nil
		}),
		grains.OnWrite(take, func(*M, *grains.Turn, *M) (*M, error) { return new(M), nil }),
	)}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(t.Context())

	for name := range strings.FieldsSeq("State Slow Reply Send") {
		for _, as := range []quernv1.Encoding{quernv1.Encoding_ENCODING_PROTO, quernv1.Encoding_ENCODING_JSON} {
			request := &quernv1.GrainCommand{Kind: "test.Cycle", Key: "k", Method: name, Encoding: as}
			op := handles.Operation{Method: invoke.GrainWrite, Key: "k", Request: request, Reply: new(quernv1.GrainReply)}
			wantFailure(t, node.Invoke(t.Context(), &op), failure.HandlerFailed, "a cycle")
		}
	}
	_, err = take.Call(t.Context(), node, "k", cyclic())
	wantFailure(t, err, failure.InvalidField, "a cycle")
	if _, err := take.Call(t.Context(), node, "k", new(M)); err != nil {
		t.Errorf("the grain did not recover: %v", err)
	}
}
