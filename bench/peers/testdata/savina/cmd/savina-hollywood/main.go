// Command savina-hollywood plays the games on Hollywood, with its default settings. Its argument is the address to listen on.
package main

import (
	"log"
	"os"

	"github.com/anthdm/hollywood/actor"

	"savina"
)

func main() {
	engine, err := actor.NewEngine(actor.NewEngineConfig())
	if err != nil {
		log.Fatal(err)
	}
	library := savina.Library[*actor.Context, *actor.PID]{
		Spawn: func(receive func(*actor.Context)) *actor.PID { return engine.SpawnFunc(receive, "player") },
		Send:  engine.Send,
		Stop:  func(pid *actor.PID) { engine.Stop(pid) },
	}
	log.Fatal(library.Serve(os.Args[1]))
}
