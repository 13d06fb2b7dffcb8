//go:build long && linux

package peers

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

type none = struct{}

// A referee starts the players of the game that its key names, stops them, and adds up their reports.
type referee struct {
	Players int
	Playing int // the number of messages Done that are still to come
	Reports int
	Handled int
}

// A player is an actor of a game. Its key is the game's name, a slash and its number.
type player struct {
	Handled int
	Left    int    // the number of pings that it has yet to send
	Awaited int    // the number of pongs that it has yet to get; only in big
	Players int    // only in big
	Random  uint32 // only in big
}

// A baton is the token of the ring.
type baton struct{ At, Players, Left int }

// An item travels through a pipeline. At is the player that gets it.
type item struct {
	At, Number, Of int
	Text           string
}

// stages is the number of players in a pipeline, including its source.
const stages = 4

var itemText = strings.Repeat("0123456789", 10)

var (
	beginGame   = grains.Write[game, none]("Referee", "Begin")
	awaitGame   = grains.Write[none, int]("Referee", "Await").Waits()
	playerDone  = grains.Write[none, none]("Referee", "Done")
	reportCount = grains.Write[int, none]("Referee", "Report")

	stopPlayer = grains.Write[none, none]("Player", "Stop")

	servePing = grains.Write[int, none]("Player", "Serve")
	ping      = grains.Write[none, none]("Player", "Ping")
	pong      = grains.Write[none, none]("Player", "Pong")

	passBaton = grains.Write[baton, none]("Player", "Pass")

	joinBig = grains.Write[game, none]("Player", "Join")
	bigPing = grains.Write[none, none]("Player", "BigPing")
	bigPong = grains.Write[none, none]("Player", "BigPong")

	produce   = grains.Write[int, none]("Player", "Produce")
	increment = grains.Write[none, none]("Player", "Increment")
	retrieve  = grains.Write[none, none]("Player", "Retrieve")

	feed      = grains.Write[item, none]("Player", "Feed")
	carryItem = grains.Write[item, none]("Player", "Carry")
)

const (
	// gameTimeout ends a game that has lost a message.
	gameTimeout = time.Minute
	// messagesOfTurn is the number of messages that a producer or a source sends in one turn.
	messagesOfTurn = 500

	unfinished failure.Refusal = "UNFINISHED"
)

// playOnGrains returns the number of messages that the players have reported.
func playOnGrains(ctx context.Context, to handles.Invoker, name string, g game) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*gameTimeout)
	defer cancel()
	if _, err := beginGame.Call(ctx, to, name, g); err != nil {
		return 0, err
	}
	return awaitGame.Call(ctx, to, name, none{})
}

func playerKey(game string, number int) string { return game + "/" + strconv.Itoa(number) }

// gameOf returns the name of a player's game, which is the key of its referee.
func gameOf(t *grains.Turn) string {
	name, _, _ := strings.Cut(t.Key(), "/")
	return name
}

// onMessage binds a handler that neither replies nor fails.
func onMessage[S, Q any](m grains.WriteMethod[Q, none], handle func(*S, *grains.Turn, Q)) grains.Part[S] {
	return grains.OnWrite(m, func(state *S, t *grains.Turn, in Q) (none, error) {
		handle(state, t, in)
		return none{}, nil
	})
}

func refereeKind() *grains.Kind {
	return grains.New("Referee",
		onMessage(beginGame, (*referee).begin),
		onMessage(playerDone, (*referee).done),
		onMessage(reportCount, (*referee).report),
		grains.OnWrite(awaitGame, (*referee).await))
}

func (r *referee) begin(t *grains.Turn, g game) {
	r.Players = g.Players
	r.Playing = 1
	first := playerKey(t.Key(), 0)
	switch g.Workload {
	case pingPong:
		servePing.Send(t, first, g.Size)
	case ring:
		passBaton.Send(t, first, baton{Players: g.Players, Left: g.Size})
	case big:
		r.Playing = g.Players
		for number := range g.Players {
			joinBig.Send(t, playerKey(t.Key(), number), g)
		}
	case counting:
		produce.Send(t, first, g.Size)
	case pipeline:
		r.Playing = g.Players / stages
		for source := 0; source < g.Players; source += stages {
			feed.Send(t, playerKey(t.Key(), source), item{source + 1, 0, g.Size, itemText})
		}
	}
}

func (r *referee) done(t *grains.Turn, _ none) {
	r.Playing--
	if r.Playing > 0 {
		return
	}
	for number := range r.Players {
		stopPlayer.Send(t, playerKey(t.Key(), number), none{})
	}
}

func (r *referee) report(_ *grains.Turn, handled int) {
	r.Reports++
	r.Handled += handled
}

func (r *referee) await(t *grains.Turn, _ none) (int, error) {
	if r.Reports < r.Players {
		return 0, cmp.Or(t.Wait("", gameTimeout), error(unfinished))
	}
	return r.Handled, nil
}

func playerKind() *grains.Kind {
	return grains.New("Player",
		onMessage(stopPlayer, (*player).stop),
		onMessage(servePing, (*player).serve),
		onMessage(ping, (*player).ping),
		onMessage(pong, (*player).pong),
		onMessage(passBaton, (*player).pass),
		onMessage(joinBig, (*player).join),
		onMessage(bigPing, (*player).bigPing),
		onMessage(bigPong, (*player).bigPong),
		onMessage(produce, (*player).produce),
		onMessage(increment, (*player).increment),
		onMessage(retrieve, (*player).retrieve),
		onMessage(feed, (*player).feed),
		onMessage(carryItem, (*player).carry))
}

func (p *player) stop(t *grains.Turn, _ none) {
	reportCount.Send(t, gameOf(t), p.Handled)
	t.Delete()
}

func (p *player) serve(t *grains.Turn, left int) {
	p.Handled++
	p.Left = left - 1
	ping.Send(t, playerKey(gameOf(t), 1), none{})
}

func (p *player) ping(t *grains.Turn, _ none) {
	p.Handled++
	pong.Send(t, t.Caller().Key, none{})
}

func (p *player) pong(t *grains.Turn, _ none) {
	p.Handled++
	if p.Left == 0 {
		playerDone.Send(t, gameOf(t), none{})
		return
	}
	servePing.Send(t, t.Key(), p.Left)
}

func (p *player) pass(t *grains.Turn, b baton) {
	p.Handled++
	b.Left--
	if b.Left == 0 {
		playerDone.Send(t, gameOf(t), none{})
		return
	}
	b.At = (b.At + 1) % b.Players
	passBaton.Send(t, playerKey(gameOf(t), b.At), b)
}

func (p *player) join(t *grains.Turn, g game) {
	_, number, _ := strings.Cut(t.Key(), "/")
	seed, _ := strconv.Atoi(number) // playerKey has made the key
	p.Random = uint32(seed)
	p.Players = g.Players
	p.Left = g.Size
	p.Awaited = g.Size
	for range g.Window {
		p.pingAnyone(t)
	}
}

// pingAnyone draws from a linear congruential generator, so that every system sends the same pings.
func (p *player) pingAnyone(t *grains.Turn) {
	if p.Left == 0 {
		return
	}
	p.Left--
	p.Random = p.Random*1664525 + 1013904223
	bigPing.Send(t, playerKey(gameOf(t), int(p.Random>>16)%p.Players), none{})
}

func (p *player) bigPing(t *grains.Turn, _ none) {
	p.Handled++
	bigPong.Send(t, t.Caller().Key, none{})
}

func (p *player) bigPong(t *grains.Turn, _ none) {
	p.Handled++
	p.Awaited--
	if p.Awaited == 0 {
		playerDone.Send(t, gameOf(t), none{})
	}
	p.pingAnyone(t)
}

func (p *player) produce(t *grains.Turn, left int) {
	counter := playerKey(gameOf(t), 1)
	batch := min(left, messagesOfTurn)
	for range batch {
		increment.Send(t, counter, none{})
	}
	if left == batch {
		retrieve.Send(t, counter, none{})
		return
	}
	produce.Send(t, t.Key(), left-batch)
}

func (p *player) increment(*grains.Turn, none) { p.Handled++ }

func (p *player) retrieve(t *grains.Turn, _ none) { playerDone.Send(t, gameOf(t), none{}) }

// feed sends the items from next on.
func (*player) feed(t *grains.Turn, next item) {
	to := playerKey(gameOf(t), next.At)
	for range min(next.Of-next.Number, messagesOfTurn) {
		carryItem.Send(t, to, next)
		next.Number++
	}
	if next.Number < next.Of {
		feed.Send(t, t.Key(), next)
	}
}

// carry counts an item only if it is intact and in order.
func (p *player) carry(t *grains.Turn, it item) {
	if it.Number == p.Handled && it.Text == itemText {
		p.Handled++
	}
	it.At++
	if it.At%stages != 0 {
		carryItem.Send(t, playerKey(gameOf(t), it.At), it)
	} else if it.Number == it.Of-1 {
		playerDone.Send(t, gameOf(t), none{})
	}
}
