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
	host := func(_ string, actors []savina.Actor) (func(int, *savina.Message), func()) {
		var pids []*actor.PID
		for _, receive := range actors {
			pids = append(pids, engine.SpawnFunc(func(c *actor.Context) {
				if m, ok := c.Message().(*savina.Message); ok {
					receive(m)
				}
			}, "player"))
		}
		send := func(to int, m *savina.Message) { engine.Send(pids[to], m) }
		return send, func() {
			for _, pid := range pids {
				engine.Stop(pid)
			}
		}
	}
	log.Fatal(savina.Host(host).Serve(os.Args[1]))
}
