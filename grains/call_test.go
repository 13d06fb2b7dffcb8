package grains_test

import (
	"context"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/permit"
	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// distant is an invoker that delivers replies as if they came from another node.
type distant struct{ handles.Invoker }

func (d distant) Invoke(ctx context.Context, op *handles.Operation) error {
	sent := *op
	sent.Reply = new(quernv1.GrainReply)
	if err := d.Invoker.Invoke(ctx, &sent); err != nil {
		return err
	}
	encoded, err := proto.Marshal(sent.Reply)
	if err != nil {
		return err
	}
	return codec.Unmarshal(encoded, op.Reply)
}

// A reply from another node is decoded at once, and encoded again for an invoker that looks at it, as a rule's invoker does.
func TestInspectedReplyKeepsItsEncoding(t *testing.T) {
	t.Parallel()
	role := grains.Read[string, *wrapperspb.StringValue]("Team", "Role")
	w := grainstest.New(t, grains.New("Team", grains.OnRead(role, func(*int, *grains.View, string) (*wrapperspb.StringValue, error) {
		return wrapperspb.String("owner"), nil
	})))
	draft := &permit.Draft{To: distant{w}}
	if out, err := role.Call(t.Context(), draft, "a", "ann"); out.GetValue() != "owner" || err != nil {
		t.Fatal(out, err)
	}
	if !permit.Confirm(t.Context(), w, draft.Attach(nil, true, 0)) {
		t.Error("the permit has lapsed, although the reply is the same")
	}
}
