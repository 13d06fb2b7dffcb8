// Command savina-protoactor-go plays the games on Proto.Actor. Its argument is the address to listen on.
package main

import (
	"log"
	"os"

	"github.com/asynkron/protoactor-go/actor"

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

func main() {
	root := actor.NewActorSystem().Root
	reusing := actor.WithDispatcher(dispatcher{make(chan func())})
	library := savina.Library[actor.Context, *actor.PID]{
		Spawn: func(receive func(actor.Context)) *actor.PID { return root.Spawn(actor.PropsFromFunc(receive, reusing)) },
		Send:  root.Send,
		Stop:  root.Stop,
	}
	log.Fatal(library.Serve(os.Args[1]))
}
