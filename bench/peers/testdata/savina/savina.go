// Package savina plays the games of measureMessages on a library of actors. It is a module of its own, so that Quern
// does not depend on Hollywood. Each library has its own command, because both register the same protobuf names.
package savina

import (
	"fmt"
	"net/http"
	"runtime/debug"
)

// A Turn is the context of a library's handler. P is the address of an actor.
type Turn[P any] interface {
	Message() any
	Send(to P, message any)
}

// A Library starts and stops actors, and sends to them from outside.
type Library[T Turn[P], P any] struct {
	Spawn func(receive func(T)) P
	Send  func(to P, message any)
	Stop  func(P)
}

// ballast keeps the collections of a small heap apart, as a node of Quern does.
var ballast = make([]byte, 8<<20)

// Serve plays a game for each request. The path is the workload, and the body has the number of players and the size.
// The reply is the number of messages that the players have reported.
func (l Library[T, P]) Serve(addr string) error {
	debug.SetGCPercent(400)
	ballast[0] = 1
	return http.ListenAndServe(addr, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var players, size int
		if _, err := fmt.Fscan(r.Body, &players, &size); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		fmt.Fprint(w, l.play(r.URL.Path[1:], players, size))
	}))
}

// These are the messages. Those without fields, and pointers, are sent without an allocation.
type (
	serve     struct{}
	ping      struct{}
	pong      struct{}
	baton     struct{ left int }
	join      struct{}
	bigPing   struct{ from int }
	bigPong   struct{}
	produce   struct{}
	increment struct{}
	retrieve  struct{}
	stop      struct{}
)

// A game has channels in place of a referee.
type game[P any] struct {
	players []P
	done    chan struct{}
	reports chan int
}

func (l Library[T, P]) play(workload string, players, size int) (handled int) {
	g := &game[P]{players: make([]P, players), done: make(chan struct{}, players), reports: make(chan int, players)}
	for number := range g.players {
		p := &player[T, P]{game: g, number: number, left: size, random: uint32(number), ping: &bigPing{number}}
		g.players[number] = l.Spawn(p.receive)
	}
	starters := g.players[:1]
	if workload == "big" {
		starters = g.players
	}
	start := map[string]any{"pingpong": serve{}, "ring": &baton{size}, "big": join{}, "counting": produce{}}[workload]
	for _, to := range starters {
		l.Send(to, start)
	}
	for range starters {
		<-g.done
	}
	for _, to := range g.players {
		l.Send(to, stop{})
	}
	for range g.players {
		handled += <-g.reports
	}
	for _, to := range g.players {
		l.Stop(to)
	}
	return handled
}

type player[T Turn[P], P any] struct {
	*game[P]

	number  int
	handled int
	left    int // the number of pings or increments that it has yet to send
	random  uint32
	ping    *bigPing
}

func (p *player[T, P]) receive(t T) {
	switch m := t.Message().(type) {
	case serve:
		p.handled++
		p.left--
		t.Send(p.players[1], ping{})
	case ping:
		p.handled++
		t.Send(p.players[0], pong{})
	case pong:
		p.handled++
		if p.left == 0 {
			p.done <- struct{}{}
			return
		}
		t.Send(p.players[0], serve{})

	case *baton:
		p.handled++
		if m.left == 1 {
			p.done <- struct{}{}
			return
		}
		t.Send(p.players[(p.number+1)%len(p.players)], &baton{m.left - 1})

	case join:
		p.pingAnyone(t)
	case *bigPing:
		p.handled++
		t.Send(p.players[m.from], bigPong{})
	case bigPong:
		p.handled++
		if p.left == 0 {
			p.done <- struct{}{}
			return
		}
		p.pingAnyone(t)

	case produce:
		for range p.left {
			t.Send(p.players[1], increment{})
		}
		t.Send(p.players[1], retrieve{})
	case increment:
		p.handled++
	case retrieve:
		p.done <- struct{}{}

	case stop:
		p.reports <- p.handled
	}
}

// pingAnyone has the generator of Quern's players.
func (p *player[T, P]) pingAnyone(t T) {
	p.left--
	p.random = p.random*1664525 + 1013904223
	t.Send(p.players[int(p.random>>16)%len(p.players)], p.ping)
}
