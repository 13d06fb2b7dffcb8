//go:build long

package peers

import (
	"context"
	"errors"
	"fmt"
	"time"

	pactor "github.com/asynkron/protoactor-go/actor"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/quern-io/quern/bench/peers/statesv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// This file defines states that are typical of real programs. Each state has one write method,
// which runs in three forms: on a Go struct in a grain, on a protobuf message in a grain, and on
// the same struct in a Proto.Actor actor.

const (
	basketLines = 20
	wallPosts   = 200
	postText    = "What somebody had to say, in about as many letters as is usual."
)

var articles = Keys("sku-", basketLines)

type request struct {
	Item   string
	Amount int64
}

type stamped struct {
	Count int64
	Last  string
	Seen  time.Time
}

type (
	basket struct {
		Lines   map[string]line
		Changed time.Time
	}
	line struct {
		Title         string
		Pieces, Cents int64
	}
)

type (
	wall struct{ Posts []post }
	post struct {
		From, Text string
		At         int64
	}
)

// A clock provides the current time. A grain passes its turn as the clock, and a plain actor uses
// the wall clock.
type clock interface{ Now() time.Time }

type wallClock struct{}

func (wallClock) Now() time.Time { return time.Now() }

func (s *total) write(_ clock, in request) int64 {
	s.Value += in.Amount
	return s.Value
}

func writeTotal(s *statesv1.Total, _ clock, in request) int64 {
	s.Value += in.Amount
	return s.GetValue()
}

func (s *stamped) write(c clock, in request) int64 {
	s.Count = s.Count + in.Amount
	s.Last = in.Item
	s.Seen = c.Now()
	return s.Count
}

func writeStamped(s *statesv1.Stamped, c clock, in request) int64 {
	s.Count = s.GetCount() + in.Amount
	s.Last = in.Item
	s.Seen = timestamppb.New(c.Now())
	return s.GetCount()
}

func (s *basket) write(c clock, in request) int64 {
	if s.Lines == nil {
		s.Lines = make(map[string]line)
		for _, name := range articles {
			s.Lines[name] = line{Title: "An article called " + name, Cents: 1999}
		}
	}
	l := s.Lines[in.Item]
	l.Pieces += in.Amount
	s.Lines[in.Item], s.Changed = l, c.Now()
	return l.Pieces
}

func writeBasket(s *statesv1.Basket, c clock, in request) int64 {
	if s.Lines == nil {
		s.Lines = make(map[string]*statesv1.Line)
		for _, name := range articles {
			s.Lines[name] = &statesv1.Line{Title: "An article called " + name, Cents: 1999}
		}
	}
	l := s.GetLines()[in.Item]
	l.Pieces += in.Amount
	s.Changed = timestamppb.New(c.Now())
	return l.GetPieces()
}

func (s *wall) write(c clock, in request) int64 {
	for now := c.Now().UnixMilli(); len(s.Posts) <= wallPosts; now++ { // the body runs once per write, except in the first write, which fills the list
		s.Posts = append(s.Posts, post{in.Item, postText, now})
	}
	s.Posts = s.Posts[1:]
	return int64(len(s.Posts))
}

func writeWall(s *statesv1.Wall, c clock, in request) int64 {
	for now := c.Now().UnixMilli(); len(s.GetPosts()) <= wallPosts; now++ {
		s.Posts = append(s.Posts, &statesv1.Post{From: in.Item, Text: postText, At: now})
	}
	s.Posts = s.GetPosts()[1:]
	return int64(len(s.GetPosts()))
}

// writeFunc runs a workload's write on one key.
type writeFunc func(key string, in request) (int64, error)

// A workload is one type of state, implemented in all three forms.
type workload struct {
	name             string
	kinds            []*grains.Kind
	structs, message func(context.Context, handles.Invoker) writeFunc
	actor            func() pactor.Actor
}

// This refusal is the result of a write with a negative amount. The handler changes the state
// before it refuses, which makes the rollback as expensive as possible.
const refused = failure.Refusal("REFUSED")

func verdict(in request) error {
	if in.Amount < 0 {
		return refused
	}
	return nil
}

func newWorkload[S, M any](name string, kind grains.Name, write func(*S, clock, request) int64, writeMessage func(*M, clock, request) int64) workload {
	structs := grains.Write[request, int64](kind, "Write")
	message := grains.Write[*statesv1.Request, *statesv1.Reply]("states.v1."+kind, "Write")
	w := workload{name: name, actor: func() pactor.Actor { return &stateActor[S]{write: write} }}
	w.kinds = []*grains.Kind{
		grains.New(kind, grains.OnWrite(structs, func(s *S, t *grains.Turn, in request) (int64, error) {
			return write(s, t, in), verdict(in)
		})),
		grains.New("states.v1."+kind, grains.OnWrite(message, func(s *M, t *grains.Turn, q *statesv1.Request) (*statesv1.Reply, error) {
			in := request{q.GetItem(), q.GetAmount()}
			return &statesv1.Reply{Value: writeMessage(s, t, in)}, verdict(in)
		})),
	}
	w.structs = func(ctx context.Context, to handles.Invoker) writeFunc {
		return func(key string, in request) (int64, error) { return structs.Call(ctx, to, key, in) }
	}
	w.message = func(ctx context.Context, to handles.Invoker) writeFunc {
		return func(key string, in request) (int64, error) {
			reply, err := message.Call(ctx, to, key, &statesv1.Request{Item: in.Item, Amount: in.Amount})
			return reply.GetValue(), err
		}
	}
	return w
}

var workloads = []workload{
	newWorkload("one integer", "Total", (*total).write, writeTotal),
	newWorkload("stamped", "Stamped", (*stamped).write, writeStamped),
	newWorkload("basket", "Basket", (*basket).write, writeBasket),
	newWorkload("wall", "Wall", (*wall).write, writeWall),
}

func workloadKinds() (all []*grains.Kind) {
	for _, w := range workloads {
		all = append(all, w.kinds...)
	}
	return all
}

// stateActor is a plain actor with a state.
type stateActor[S any] struct {
	state S
	write func(*S, clock, request) int64
}

// Receive runs the write and replies.
func (a *stateActor[S]) Receive(c pactor.Context) {
	if in, ok := c.Message().(*request); ok {
		c.Respond(&addedMessage{a.write(&a.state, wallClock{}, *in)})
	}
}

// actors spawns an actor for each key. The second function that it returns shuts the actors
// down.
func (w workload) actors(keys []string) (write writeFunc, stop func()) {
	system, pids := pactor.NewActorSystem(quiet()), make(map[string]*pactor.PID, len(keys))
	for _, key := range keys {
		pids[key] = system.Root.Spawn(pactor.PropsFromProducer(w.actor))
	}
	return func(key string, in request) (int64, error) {
		reply, err := system.Root.RequestFuture(pids[key], &in, requestTimeout).Result()
		if added, ok := reply.(*addedMessage); ok {
			return added.value, nil
		}
		return 0, errors.Join(err, fmt.Errorf("the actor answered %T", reply))
	}, system.Shutdown
}
