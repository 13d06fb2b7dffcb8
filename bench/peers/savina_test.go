//go:build long && linux

package peers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/admin"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// A game is one run of a workload. It has new actors, and ends when each of them has reported how many messages it has
// handled. players_test.go has the games for Quern, and testdata/savina those for the peers.
type game struct {
	Workload string
	Players  int
	Size     int
	Window   int // only in big
}

// These are the workloads. All but the pipeline are from Savina (Imam and Sarkar, AGERE 2014).
const (
	// In pingPong, a player pings another one Size times. After each pong, it tells itself to send the next ping.
	pingPong = "pingpong"
	// In ring, a token makes Size hops from each player to the next.
	ring = "ring"
	// In big, each player pings a random one Size times, and has up to Window pings without a pong. Savina's window is 1.
	big = "big"
	// In counting, a player sends Size messages to another one.
	counting = "counting"
	// In pipeline, the players form lines of four. The first of each sends Size items, which the others pass on in order.
	pipeline = "pipeline"
)

// messages returns the number of messages that the players must report.
func (g game) messages() int {
	switch g.Workload {
	case pingPong:
		return 3 * g.Size
	case big:
		return 2 * g.Players * g.Size
	case pipeline:
		return g.Players / stages * (stages - 1) * g.Size
	default:
		return g.Size
	}
}

const (
	bigLoad   = "messages among 120 actors"
	swarmLoad = "10,000 messages in flight"
)

type messageLoad struct {
	name string
	game game
	// smallSize replaces the size if messages travel between processes.
	smallSize int
}

// These are the loads of the three tables.
var (
	chains = []messageLoad{{"ping-pong", game{pingPong, 2, 40_000, 0}, 400}, {"ring", game{ring, 100, 100_000, 0}, 1000}}
	crowds = []messageLoad{{bigLoad, game{big, 120, 1000, 1}, 50}, {swarmLoad, game{big, 1000, 200, 10}, 50}}
	floods = []messageLoad{{"counting", game{counting, 2, 1_000_000, 0}, 100_000}, {"pipelines", game{pipeline, 16 * stages, 10_000, 0}, 2000}}
)

// An arena is a system that plays games.
type arena struct {
	system

	// distributed is set if messages travel between processes.
	distributed bool
	// play returns the number of messages that the players have reported.
	play func(ctx context.Context, g game) (int, error)
}

// measureMessages plays one game after another on each system. These are the departures from Savina's versions for Akka:
//
//   - In big, a player sends 1,000 pings instead of 20,000, so that a game fits into a turn. Between processes, every
//     workload is smaller. The side that this favors is not known.
//   - Quern's producers send 500 messages in a turn, and continue with a message to themselves, which is not counted.
//     A million messages do not fit into one commit. That favors the peers, which send all in one turn.
//   - A referee starts and stops the players, instead of each workload's own last messages. Those are not counted either.
//   - Players find each other by their numbers, instead of being sent their neighbors.
func measureMessages(loads []messageLoad) func(*trial) {
	return func(t *trial) {
		arenas := t.startArenas()
		for _, load := range loads {
			var contenders []figures.Contender
			for _, a := range arenas {
				g := load.game
				if a.distributed {
					g.Size = load.smallSize
				}
				g.Size = t.scaled(g.Size)
				contenders = append(contenders, a.doing(func(int, *rand.Rand) (int, error) {
					handled, err := a.play(t.Context(), g)
					if err == nil && handled != g.messages() {
						return 0, fmt.Errorf("the players have handled %d messages, want %d", handled, g.messages())
					}
					return handled, err
				}))
			}
			t.compare(figures.Load{Name: load.name, Callers: 1, WarmUp: 1}, contenders...)
		}
	}
}

func (t *trial) startArenas() (arenas []arena) {
	if *commit != "" { // only "make figures" builds the peers
		t.usesModule("Proto.Actor", "protoactor-go")
		t.usesModule("Hollywood", "hollywood")
		remotes := []string{freeport.Addr(t), freeport.Addr(t), freeport.Addr(t)}
		sharing := func(number string) []string { return append([]string{number}, remotes...) }
		arenas = append(arenas,
			t.startActors("Proto.Actor"+figures.NotDurable, "savina-protoactor-go", nil),
			t.startActors("Hollywood"+figures.NotDurable, "savina-hollywood", nil),
			t.startActors("Proto.Actor, three processes"+figures.NotDurable, "savina-protoactor-go", sharing("0"), sharing("1"), sharing("2")),
			t.startJetStream())
	}
	for _, d := range append([]deployment{t.startInMemory()}, t.startDeployments()...) {
		spread := d.name == figures.Spread
		arenas = append(arenas, arena{d.system, spread, func(ctx context.Context, g game) (int, error) {
			name, err := nameGame(ctx, d.client, spread)
			if err != nil {
				return 0, err
			}
			return playOnGrains(ctx, d.client, name, g)
		}})
	}
	return arenas
}

// nameGame returns a new name, under which the first two players are in different shards. If spread is set, they are
// also on different nodes. Otherwise, chance would decide what a game of two players measures.
func nameGame(ctx context.Context, c *client.Client, spread bool) (string, error) {
	for {
		name := strconv.FormatUint(rand.Uint64(), 36)
		first, err := admin.Of(c).Where(ctx, playerKey(name, 0))
		if err != nil {
			return "", err
		}
		second, err := admin.Of(c).Where(ctx, playerKey(name, 1))
		if err != nil {
			return "", err
		}
		if first.GetShard() != second.GetShard() && (!spread || first.GetNode() != second.GetNode()) {
			return name, nil
		}
	}
}

// usesModule records the version of a module that testdata/savina requires.
func (t *trial) usesModule(peer, module string) {
	requirements, err := os.ReadFile("testdata/savina/go.mod")
	must(t, err)
	_, version, _ := strings.Cut(string(requirements), module+" v")
	version, _, _ = strings.Cut(version, "\n")
	t.versions = append(t.versions, peer+" "+version)
}

// startActors starts a program of testdata/savina once for each list of arguments, which follow its address.
func (t *trial) startActors(name, program string, arguments ...[]string) arena {
	var processes []httpBank
	var pids []int
	seat := func(ctx context.Context, web httpBank, name string, g game) error {
		const format = `{"Name":%q,"Workload":%q,"Players":%d,"Size":%d,"Window":%d}`
		_, err := web.post(ctx, "/seat", "", fmt.Sprintf(format, name, g.Workload, g.Players, g.Size, g.Window))
		return err
	}
	for _, args := range arguments {
		addr := freeport.Addr(t)
		server := t.start(exec.Command(t.findAlternative(program), append([]string{addr}, args...)...), "")
		web := t.overHTTP(routes{}, addr)
		t.await(server, func(ctx context.Context) error { return seat(ctx, web, "first", game{}) })
		processes = append(processes, web)
		pids = append(pids, server.PID())
	}
	play := func(ctx context.Context, g game) (int, error) {
		name := strconv.FormatUint(rand.Uint64(), 36)
		for _, web := range processes {
			if err := seat(ctx, web, name, g); err != nil {
				return 0, err
			}
		}
		reply, err := processes[0].post(ctx, "/play", "", "")
		if err != nil {
			return 0, err
		}
		return strconv.Atoi(string(reply))
	}
	return arena{system{name, figures.CPUOf(pids...)}, len(processes) > 1, play}
}

// natsConfig makes the server sync before it acknowledges a write, and allows ten times the default size of a batch.
const natsConfig = `listen: %q
jetstream { store_dir: %q, sync_interval: always, limits { batch { max_msgs: 10000 } } }
`

// startJetStream starts a NATS server, and the program that runs the actors through it.
func (t *trial) startJetStream() arena {
	program := filepath.Join(nodeproc.Tools(), "nats-server/bin/nats-server")
	t.uses("NATS", t.versionOf(program))
	addr, dir := freeport.Addr(t), t.TempDir()
	config := filepath.Join(dir, "nats.conf")
	must(t, os.WriteFile(config, fmt.Appendf(nil, natsConfig, addr, dir), 0o600))
	server := t.start(exec.Command(program, "--config", config), "")
	t.await(server, func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	a := t.startActors("NATS JetStream", "savina-nats", []string{addr})
	return arena{a.with(figures.CPUOf(server.PID())), true, a.play}
}
