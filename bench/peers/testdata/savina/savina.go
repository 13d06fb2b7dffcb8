// Package savina plays the games of measureMessages on the peers. It is a module of its own, so that Quern depends
// neither on Hollywood nor on NATS. Each peer has its own command, because two of them register the same protobuf names.
package savina

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/http"
	"runtime/debug"
	"strings"
	"sync"
	"time"
)

// An Actor handles one message at a time.
type Actor func(*Message)

// A Host starts this process's share of a game's actors. The last actor belongs to the first process. Messages name
// their recipients by index.
type Host func(game string, actors []Actor) (send func(to int, m *Message), stop func())

// ballast keeps the collections of a small heap apart, as a node of Quern does.
var ballast = make([]byte, 8<<20)

// gameTimeout ends a game that has lost a message.
const gameTimeout = time.Minute

// Serve answers two requests. /seat replaces the actors with those of the game in its body, and must be sent to all
// processes. /play then goes to the first process, and returns the number of messages that the players have reported.
func (h Host) Serve(addr string) error {
	debug.SetGCPercent(400)
	ballast[0] = 1
	var (
		mu     sync.Mutex
		seated *game
		stop   = func() {}
	)
	http.HandleFunc("/seat", func(w http.ResponseWriter, r *http.Request) {
		g := &game{result: make(chan int, 1)}
		if err := json.NewDecoder(r.Body).Decode(g); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		stop()
		g.send, stop = h(g.Name, g.actors())
		seated = g
	})
	http.HandleFunc("/play", func(w http.ResponseWriter, _ *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		seated.tellReferee(&Message{kind: begin})
		select {
		case handled := <-seated.result:
			fmt.Fprint(w, handled)
		case <-time.After(gameTimeout):
			http.Error(w, "the game has not ended", http.StatusInternalServerError)
		}
	})
	return http.ListenAndServe(addr, nil)
}

// A Message does not change once it has been sent.
type Message struct {
	kind byte
	n    int
	text string
}

// These are the kinds of messages.
const (
	begin = iota
	done
	stop
	report // n is the number of handled messages
	serve
	ping
	pong
	baton // n is the number of hops that are left
	join
	bigPing // n is the sender
	bigPong
	produce
	increment
	retrieve
	feed
	item // n is its number
)

// bare has a message of each kind without fields, which can be sent without an allocation.
var bare = func() (all [item]*Message) {
	for kind := range all {
		all[kind] = &Message{kind: byte(kind)}
	}
	return all
}()

// Append encodes the message.
func (m *Message) Append(b []byte) []byte {
	return append(binary.AppendUvarint(append(b, m.kind), uint64(m.n)), m.text...)
}

// Decode reverses Append.
func Decode(b []byte) *Message {
	n, size := binary.Uvarint(b[1:])
	return &Message{b[0], int(n), string(b[1+size:])}
}

// These are the same as for Quern's players.
const stages = 4

var itemText = strings.Repeat("0123456789", 10)

type game struct {
	Name, Workload        string
	Players, Size, Window int

	send   func(to int, m *Message)
	result chan int
}

func (g *game) tellReferee(m *Message) { g.send(g.Players, m) }

// actors returns the players, and then the referee.
func (g *game) actors() (all []Actor) {
	for number := range g.Players {
		p := &player{game: g, number: number, left: g.Size, awaited: g.Size, random: uint32(number), ping: &Message{kind: bigPing, n: number}}
		all = append(all, p.receive)
	}
	return append(all, (&referee{game: g}).receive)
}

type referee struct {
	*game

	playing, reports, handled int
}

func (r *referee) receive(m *Message) {
	switch m.kind {
	case begin:
		first, distance := r.opening()
		for number := 0; number < r.Players; number += distance {
			r.playing++
			r.send(number, first)
		}
	case done:
		r.playing--
		if r.playing > 0 {
			return
		}
		for number := range r.Players {
			r.send(number, bare[stop])
		}
	case report:
		r.reports++
		r.handled += m.n
		if r.reports == r.Players {
			r.result <- r.handled
		}
	}
}

// opening returns the message that starts the game, and the distance between the players that get it.
func (g *game) opening() (first *Message, distance int) {
	switch g.Workload {
	case "pingpong":
		return bare[serve], g.Players
	case "ring":
		return &Message{kind: baton, n: g.Size}, g.Players
	case "big":
		return bare[join], 1
	case "counting":
		return bare[produce], g.Players
	default:
		return bare[feed], stages
	}
}

type player struct {
	*game

	number  int
	handled int
	left    int // the number of pings that it has yet to send
	awaited int // the number of pongs that it has yet to get in big
	random  uint32
	ping    *Message
}

func (p *player) receive(m *Message) {
	switch m.kind {
	case serve:
		p.handled++
		p.left--
		p.send(1, bare[ping])
	case ping:
		p.handled++
		p.send(0, bare[pong])
	case pong:
		p.handled++
		if p.left == 0 {
			p.tellReferee(bare[done])
			return
		}
		p.send(0, bare[serve])

	case baton:
		p.handled++
		if m.n == 1 {
			p.tellReferee(bare[done])
			return
		}
		p.send((p.number+1)%p.Players, &Message{kind: baton, n: m.n - 1})

	case join:
		for range p.Window {
			p.pingAnyone()
		}
	case bigPing:
		p.handled++
		p.send(m.n, bare[bigPong])
	case bigPong:
		p.handled++
		p.awaited--
		if p.awaited == 0 {
			p.tellReferee(bare[done])
		}
		p.pingAnyone()

	case produce:
		for range p.Size {
			p.send(1, bare[increment])
		}
		p.send(1, bare[retrieve])
	case increment:
		p.handled++
	case retrieve:
		p.tellReferee(bare[done])

	case feed:
		for n := range p.Size {
			p.send(p.number+1, &Message{item, n, itemText})
		}
	case item:
		if m.n == p.handled && m.text == itemText {
			p.handled++
		}
		if (p.number+1)%stages != 0 {
			p.send(p.number+1, m)
		} else if m.n == p.Size-1 {
			p.tellReferee(bare[done])
		}

	case stop:
		p.tellReferee(&Message{kind: report, n: p.handled})
	}
}

// pingAnyone has the generator of Quern's players.
func (p *player) pingAnyone() {
	if p.left == 0 {
		return
	}
	p.left--
	p.random = p.random*1664525 + 1013904223
	p.send(int(p.random>>16)%p.Players, p.ping)
}
