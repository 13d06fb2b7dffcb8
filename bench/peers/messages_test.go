//go:build long

package peers

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	pactor "github.com/asynkron/protoactor-go/actor"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

// A topology says how players pass a ball. Each round begins with a call to every starter, and ends when all
// messages have been handled.
type topology struct {
	name    string
	players int
	// The players with the lowest numbers are the starters.
	starters int
	// hops is the length of each chain of messages, and messages is their number in a round.
	hops, messages int
	// next returns the players to which a player sends.
	next func(player int) []int
}

func topologies() []topology {
	ring := func(size int) func(int) []int {
		return func(player int) []int { return []int{(player + 1) % size} }
	}
	everybody := func(int) (all []int) {
		for i := range 500 {
			all = append(all, 1+i)
		}
		return all
	}
	last := func(int) []int { return slices.Repeat([]int{100}, 10) }
	return []topology{
		{name: "ping-pong", players: 2, starters: 1, hops: 1000, messages: 1000, next: ring(2)},
		{name: "ring", players: 1000, starters: 1, hops: 1000, messages: 1000, next: ring(1000)},
		{name: "fan-out", players: 501, starters: 1, hops: 1, messages: 500, next: everybody},
		{name: "many-to-one", players: 101, starters: 100, hops: 1, messages: 1000, next: last},
	}
}

// A ball is the request of a call or a message.
type ball struct{ Player, Hops int }

// A game has the logic that the players of all systems share.
type game struct {
	topology

	targets [][]int // the results of next
	left    atomic.Int64
	ended   chan struct{}
}

func newGame(of topology) *game {
	g := &game{topology: of, ended: make(chan struct{}, 1)}
	for player := range g.players {
		g.targets = append(g.targets, g.next(player))
	}
	return g
}

// hit is the handler of a player.
func (g *game) hit(hits *int, in ball, send func(ball)) {
	*hits++
	if in.Hops > 0 {
		for _, to := range g.targets[in.Player] {
			send(ball{to, in.Hops - 1})
		}
	} else if g.left.Add(-int64(g.hops)) == 0 {
		g.ended <- struct{}{}
	}
}

// measure plays rounds, and checks that each message was handled once.
func (g *game) measure(b *testing.B, start func(ball) error, hitsOf func(player int) (int, error)) {
	b.Helper()
	started := make(chan error, g.starters)
	round := func() {
		g.left.Store(int64(g.messages))
		for player := range g.starters {
			go func() { started <- start(ball{player, g.hops}) }()
		}
		for range g.starters {
			if err := <-started; err != nil {
				b.Fatal(err)
			}
		}
		select {
		case <-g.ended:
		case <-time.After(time.Minute):
			b.Fatalf("%d messages are missing", g.left.Load())
		}
	}
	round() // loads the grains
	b.ResetTimer()
	for range b.N {
		round()
	}
	sum := 0
	for player := range g.players { // a read waits until the grain is durable
		hits, err := hitsOf(player)
		if err != nil {
			b.Fatal(err)
		}
		sum += hits
	}
	b.StopTimer()
	if want := (b.N + 1) * (g.starters + g.messages); sum != want {
		b.Fatalf("the players have %d hits, want %d", sum, want)
	}
	b.ReportMetric(float64(b.N*g.messages)/b.Elapsed().Seconds(), "messages/s")
}

// BenchmarkMessages runs the classic benchmarks of actor systems. An operation is one round.
func BenchmarkMessages(b *testing.B) {
	for _, of := range topologies() {
		b.Run(of.name+"/durable", func(b *testing.B) { playOnQuern(b, newGame(of), quern.Config{DataDir: b.TempDir()}) })
		b.Run(of.name+"/memory", func(b *testing.B) { playOnQuern(b, newGame(of), quern.Config{Store: quern.StoreMemory}) })
		b.Run(of.name+"/protoactor", func(b *testing.B) { playOnProtoActor(b, newGame(of)) })
	}
}

var (
	hitBall   = grains.Write[ball, struct{}]("Player", "Hit")
	countHits = grains.Read[struct{}, int]("Player", "Hits")
)

func playOnQuern(b *testing.B, g *game, cfg quern.Config) {
	b.Helper()
	keys := make([]string, g.players)
	for i := range keys {
		keys[i] = "p" + strconv.Itoa(i)
	}
	cfg.Kinds = []*grains.Kind{grains.New("Player",
		grains.OnWrite(hitBall, func(hits *int, t *grains.Turn, in ball) (struct{}, error) {
			g.hit(hits, in, func(out ball) { hitBall.Send(t, keys[out.Player], out) })
			return struct{}{}, nil
		}),
		grains.OnRead(countHits, func(hits *int, _ *grains.View, _ struct{}) (int, error) { return *hits, nil }))}
	ctx := b.Context()
	node, err := quern.Open(ctx, cfg)
	if err != nil {
		b.Fatal(err)
	}
	defer func() {
		if err := node.Close(context.WithoutCancel(ctx)); err != nil {
			b.Error(err)
		}
	}()
	start := func(in ball) error {
		_, err := hitBall.Call(ctx, node, keys[in.Player], in)
		return err
	}
	g.measure(b, start, func(player int) (int, error) { return countHits.Call(ctx, node, keys[player], struct{}{}) })
}

func playOnProtoActor(b *testing.B, g *game) {
	b.Helper()
	system := pactor.NewActorSystem(quiet())
	defer system.Shutdown()
	pids := make([]*pactor.PID, g.players)
	for i := range pids {
		hits := 0
		pids[i] = system.Root.Spawn(pactor.PropsFromFunc(func(c pactor.Context) {
			switch in := c.Message().(type) {
			case ball:
				g.hit(&hits, in, func(out ball) { c.Send(pids[out.Player], out) })
			case chan int:
				in <- hits
			}
		}))
	}
	start := func(in ball) error {
		system.Root.Send(pids[in.Player], in)
		return nil
	}
	reply := make(chan int)
	g.measure(b, start, func(player int) (int, error) {
		system.Root.Send(pids[player], reply)
		return <-reply, nil
	})
}
