// Command savina-protoactor-go plays the games on Proto.Actor. Its first argument is the address to listen on. If several
// processes share the actors, the others are the number of this one, and the addresses of all for remote actors.
package main

import (
	"log"
	"math/rand/v2"
	"net/netip"
	"os"
	"strconv"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"savina"
)

// A dispatcher reuses its goroutines. The library's default starts one whenever an idle actor gets a message, and then
// spends most of its time on growing their stacks, which would flatter Quern.
type dispatcher struct{ idle chan func() }

// Throughput returns the library's default.
func (dispatcher) Throughput() int { return 300 }

func (d dispatcher) Schedule(mailbox func()) {
	select {
	case d.idle <- mailbox:
	default:
		go d.work(mailbox)
	}
}

func (d dispatcher) work(first func()) {
	first()
	for mailbox := range d.idle {
		mailbox()
	}
}

// A process is one of those that share the actors.
type process struct {
	root    *actor.RootContext
	reusing actor.PropsOption
	number  int
	addrs   []string // of all processes; empty if this is the only one
}

func main() {
	system := actor.NewActorSystem()
	p := process{root: system.Root, reusing: actor.WithDispatcher(dispatcher{make(chan func())})}
	if len(os.Args) > 2 {
		var err error
		if p.number, err = strconv.Atoi(os.Args[2]); err != nil {
			log.Fatal(err)
		}
		p.addrs = os.Args[3:]
		own := netip.MustParseAddrPort(p.addrs[p.number])
		remote.NewRemote(system, remote.Configure(own.Addr().String(), int(own.Port()))).Start()
	}
	log.Fatal(savina.Host(p.seat).Serve(os.Args[1]))
}

// owner places the actors as a cluster of Quern does: the first two on different nodes, and the others at random.
func (p process) owner(index, actors int) int {
	switch {
	case len(p.addrs) == 0 || index == actors-1:
		return 0
	case index < 2:
		return index
	default:
		return rand.New(rand.NewPCG(uint64(index), 0)).IntN(len(p.addrs))
	}
}

func (p process) seat(game string, actors []savina.Actor) (send func(int, *savina.Message), stop func()) {
	pids, local := make([]*actor.PID, len(actors)), make([]bool, len(actors))
	for i, receive := range actors {
		name, owner := game+"/"+strconv.Itoa(i), p.owner(i, len(actors))
		local[i] = owner == p.number
		if !local[i] {
			pids[i] = actor.NewPID(p.addrs[owner], name)
			continue
		}
		pid, err := p.root.SpawnNamed(actor.PropsFromFunc(func(c actor.Context) {
			switch m := c.Message().(type) {
			case *savina.Message:
				receive(m)
			case *wrapperspb.BytesValue:
				receive(savina.Decode(m.GetValue()))
			}
		}, p.reusing), name)
		if err != nil {
			log.Fatal(err)
		}
		pids[i] = pid
	}
	send = func(to int, m *savina.Message) {
		if local[to] {
			p.root.Send(pids[to], m)
		} else { // a remote message must be protobuf
			p.root.Send(pids[to], wrapperspb.Bytes(m.Append(nil)))
		}
	}
	return send, func() {
		for i, pid := range pids {
			if local[i] {
				p.root.Stop(pid)
			}
		}
	}
}
