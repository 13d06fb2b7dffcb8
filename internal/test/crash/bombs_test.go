//go:build system || long

package crash

import (
	"os"
	"runtime/debug"
	"sync"
	"time"

	"github.com/quern-io/quern/grains"
	program "github.com/quern-io/quern/serve"
)

const (
	// bombRole is the role of a program that runs the kind Bomb.
	bombRole = "bomb"
	// defusedEnv names a file. Once it exists, the handlers behave, as after a fix.
	defusedEnv = "QUERN_TEST_CRASH_DEFUSED"
)

// The request of each method but Add and Count names a way to end the process.
var (
	explode       = grains.Write[string, int]("Bomb", "Explode")
	explodeSlowly = grains.Write[string, int]("Bomb", "ExplodeSlowly")
	sendBomb      = grains.Write[string, int]("Bomb", "Send")
	remindBomb    = grains.Write[string, int]("Bomb", "Remind")
	lightBomb     = grains.Write[string, int]("Bomb", "Light")
	explodeLater  = grains.NewTask[string, int]("Bomb", "ExplodeLater")
	addToBomb     = grains.Write[int, int]("Bomb", "Add")
	countOfBomb   = grains.Read[struct{}, int]("Bomb", "Count")
)

func recurse(depth int) int { return recurse(depth+1) + 1 } //nolint:staticcheck // overflows the stack on purpose

func endProcess(way string) {
	if _, err := os.Stat(os.Getenv(defusedEnv)); err == nil {
		return
	}
	switch way {
	case "exit":
		os.Exit(3)
	case "stack":
		debug.SetMaxStack(16 << 20)
		os.Exit(recurse(0))
	case "fatal":
		new(sync.Mutex).Unlock()
	case "memory": // the process is killed as by the kernel, after the shard has abandoned the handler
		var leak [][]byte
		for len(leak) < 70 {
			leak = append(leak, make([]byte, 1<<20))
			time.Sleep(100 * time.Millisecond)
		}
		self, _ := os.FindProcess(os.Getpid())
		_ = self.Kill()
		select {}
	}
}

func bombMain() {
	run := func(n *int, way string) (int, error) {
		endProcess(way)
		*n++
		return *n, nil
	}
	program.Main(grains.New("Bomb",
		grains.OnWrite(explode, func(n *int, _ *grains.Turn, way string) (int, error) { return run(n, way) }),
		grains.OnWrite(explodeSlowly, func(n *int, _ *grains.SlowTurn, way string) (int, error) { return run(n, way) }),
		grains.OnWrite(sendBomb, func(_ *int, t *grains.Turn, way string) (int, error) {
			explode.Send(t, "culprit", way)
			return 0, nil
		}),
		grains.OnWrite(remindBomb, func(_ *int, t *grains.Turn, way string) (int, error) {
			explode.Send(t, t.Key(), way, grains.After(200*time.Millisecond))
			return 0, nil
		}),
		grains.OnWrite(lightBomb, func(_ *int, t *grains.Turn, way string) (int, error) {
			explodeLater.Start(t, way)
			return 0, nil
		}),
		grains.OnTask(explodeLater, func(_ *grains.TaskTurn, way string) (int, error) { return run(new(int), way) },
			func(n *int, _ *grains.Turn, r grains.Result[string, int]) error {
				*n += r.Reply
				return nil
			}),
		grains.OnWrite(addToBomb, func(n *int, t *grains.Turn, relay int) (int, error) {
			if relay > 0 {
				addToBomb.Send(t, t.Key()+"+", relay-1)
			}
			*n++
			return *n, nil
		}),
		grains.OnRead(countOfBomb, func(n *int, _ *grains.View, _ struct{}) (int, error) { return *n, nil }),
	))
}
