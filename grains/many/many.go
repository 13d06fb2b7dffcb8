// Package many provides legacy support for the bulk adds and bulk puts of 0.1.0 clients. It is
// part of Quern's engine; programs do not import it.
//
// Those clients use a single session number for an operation on many keys of a shard, and expect
// one result for all of those keys. This kind splits such an operation into independent steps.
// Later clients send batches instead, in which every command has its own number. The kind must
// remain for as long as 0.1.0 clients are supported, but new features should not build on it.
package many

import (
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/grains/mapentry"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Kind is the kind of bulk adds and bulk puts. Its grains have no state.
type Kind struct{}

// Name implements kind.Kind.
func (Kind) Name() string { return handles.KindMany }

// New implements kind.Kind.
func (Kind) New() kind.State { return kind.Stateless{} }

// Compose implements kind.Composer. The command is either a bulk add or a StreamColumn that holds
// the keys and values of a bulk put.
func (Kind) Compose(command, reply proto.Message) ([]kind.Step, error) {
	switch q := command.(type) {
	case *quernv1.CounterServiceAddManyRequest:
		if _, ok := reply.(*quernv1.CounterServiceAddManyResponse); ok {
			return adds(q)
		}
	case *quernv1.StreamColumn:
		if _, ok := reply.(*quernv1.StreamPuts); ok && len(q.GetValues()) == len(q.GetKeys()) {
			return puts(q), nil
		}
	}
	return nil, failure.New(failure.UnknownMethod, "unsupported bulk command %T with reply %T", command, reply)
}

func adds(q *quernv1.CounterServiceAddManyRequest) ([]kind.Step, error) {
	switch {
	case len(q.GetKeys()) == 0:
		return nil, failure.New(failure.InvalidField, "the request has no keys")
	case q.GetIdempotencyKey() != "":
		return nil, failure.New(failure.InvalidField, "an operation cannot have both a session and an idempotency key")
	}
	if n := len(q.GetDeltas()); n != 0 && n != len(q.GetKeys()) {
		return nil, failure.New(failure.InvalidField, "got %d deltas for %d keys; pass one delta per key, or none", n, len(q.GetKeys()))
	}
	var guard *handles.Guard
	if g := q.GetGuard(); g != nil {
		guard = &handles.Guard{Lock: g.GetLock(), Token: g.GetToken()}
	}
	steps := make([]kind.Step, len(q.GetKeys()))
	for i, key := range q.GetKeys() {
		add := &quernv1.CounterServiceAddRequest{Key: key}
		if len(q.GetDeltas()) > 0 {
			add.Delta = &q.GetDeltas()[i]
		}
		steps[i] = kind.Step{Kind: counter.Kind{}.Name(), Key: key, Guard: guard, Command: add, Reply: &quernv1.CounterServiceAddResponse{}}
	}
	return steps, nil
}

func puts(q *quernv1.StreamColumn) []kind.Step {
	steps := make([]kind.Step, len(q.GetKeys()))
	for i, key := range q.GetKeys() {
		put := &quernv1.MapServicePutRequest{Key: key, Value: q.GetValues()[i]}
		steps[i] = kind.Step{Kind: mapentry.Kind{}.Name(), Key: key, Command: put, Reply: &quernv1.MapServicePutResponse{}}
	}
	return steps
}

// Gather implements kind.Gatherer.
func (Kind) Gather(steps []kind.Step, reply proto.Message) {
	switch a := reply.(type) {
	case *quernv1.CounterServiceAddManyResponse:
		a.Values, a.Failures = make([]int64, len(steps)), nil
		for i := range steps {
			if one, _ := steps[i].Reply.(*quernv1.CounterServiceAddResponse); steps[i].Err == nil {
				a.Values[i] = one.GetValue()
			} else {
				a.Failures = append(a.Failures, handles.AddFailure(i, steps[i].Err))
			}
		}
	case *quernv1.StreamPuts:
		a.Versions = make([]uint64, len(steps))
		a.Failures = nil
		a.Created = nil
		for i := range steps {
			one, _ := steps[i].Reply.(*quernv1.MapServicePutResponse)
			if steps[i].Err != nil {
				a.Failures = append(a.Failures, handles.AddFailure(i, steps[i].Err))
				continue
			}
			a.Versions[i] = one.GetVersion()
			if !one.GetFound() {
				a.Created = append(a.Created, uint32(i))
			}
		}
	}
}
