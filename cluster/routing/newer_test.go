package routing_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestCounterTTLWaitsForTheUpgrade(t *testing.T) {
	t.Parallel()
	w, a, _, _ := three(t)
	ways := map[string]func(context.Context, *handles.Operation) error{
		"Invoke": a.Invoke,
		"InvokeAll": func(ctx context.Context, o *handles.Operation) error {
			a.InvokeAll(ctx, []*handles.Operation{o})
			return o.Err
		},
		"Submit": func(_ context.Context, o *handles.Operation) error {
			ended := make(ending, 1)
			a.Submit(o, time.Time{}, ended)
			return <-ended
		},
	}
	add := &quernv1.CounterServiceAddRequest{Key: keyOf(1, 0), Ttl: durationpb.New(time.Minute)}
	for name, call := range ways {
		for _, rolling := range []bool{true, false} {
			w.rolling.Store(rolling)
			o := addOf(add.GetKey())
			if err := call(t.Context(), o); err != nil {
				t.Errorf("%s without a TTL: %v", name, err)
			}
			o = addOf(add.GetKey())
			o.Request = add
			if err := call(t.Context(), o); rolling != errors.Is(err, failure.StateTooNew) || rolling != (err != nil) {
				t.Errorf("%s, rolling %t: got %v", name, rolling, err)
			}
		}
	}

	w.rolling.Store(true)
	encoded, err := proto.Marshal(add)
	if err != nil {
		t.Fatal(err)
	}
	batch := &op.Commands{List: []op.Command{{Method: invoke.CounterAdd, Request: encoded, Shard: 1}}, Done: nothing{}}
	a.SubmitCommands(batch, []uint32{0})
	if !batch.List[0].Left {
		t.Error("the add was forwarded in a batch")
	}
}
