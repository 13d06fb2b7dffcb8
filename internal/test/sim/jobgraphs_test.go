package sim_test

import (
	"context"
	"fmt"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// jobGraphs is the workload for finite jobs, each of which must end whatever its cycles. A job is a random graph of a few
// workshops, whose edges are messages, slow handlers, tasks, calls and subscriptions. A loop feeds it pieces, and each piece
// causes further ones along the edges of its workshop, down to some depth. The inboxes are tiny.
type jobGraphs struct {
	world *world
	// Each round has its own keys, because a restore undoes calls.
	rounds int
}

const (
	jobsPerRound = 2
	// A job's loop feeds jobRoots pieces, jobChunk in each turn.
	jobRoots = 12
	jobChunk = 2
	// maxJobPieces limits the depth of a job.
	maxJobPieces = 400

	shopClosed = failure.Refusal("CLOSED")
)

func (p plan) withJobGraphs() plan {
	if p.uses(graphsOfJobs) {
		d := graphsOfJobs.dice(p.seed)
		p.mail.Inbox, p.mail.Page = oneOf(d, 8, 30), oneOf(d, 3, 100)
		p.mail.Stuck = oneOf(d, 200*time.Millisecond, time.Second)
	}
	return p
}

// An edgeKind is the way by which a piece gets to the next workshop.
type edgeKind int

const (
	byMessage edgeKind = iota
	bySlowMessage
	byTaskResult
	byCallOfTask
	byCallOfSlowHandler
	bySubscription
	edgeKinds
)

type edge struct {
	To int
	By edgeKind
}

// A jobGraph has the edges of each workshop.
type jobGraph struct {
	Name  string
	Edges [][]edge
	Depth int
	// Gated closes the first workshop until the loop has fed it all pieces. No search for cycles can see that wait.
	Gated bool
}

func (l *jobGraphs) draw(job int) jobGraph {
	d := newDice(l.world.seed, uint64(1000+l.rounds*jobsPerRound+job))
	g := jobGraph{Name: fmt.Sprint("job-", l.rounds, "-", job), Edges: make([][]edge, 1+d.IntN(4)), Gated: d.oneIn(2)}
	for shop := range g.Edges {
		for range 1 + d.IntN(3) {
			g.Edges[shop] = append(g.Edges[shop], edge{To: d.IntN(len(g.Edges)), By: oneOf(d, byMessage, edgeKind(d.IntN(int(edgeKinds))))})
		}
	}
	for g.Depth < 8 && jobRoots*g.pieces(0, g.Depth+1) <= maxJobPieces {
		g.Depth++
	}
	return g
}

// pieces counts a piece together with all that it causes.
func (g jobGraph) pieces(shop, depth int) int {
	if depth == 0 {
		return 1
	}
	n := 1
	for _, e := range g.Edges[shop] {
		n += g.pieces(e.To, depth-1)
	}
	return n
}

func (g jobGraph) key(shop int) string { return fmt.Sprint(g.Name, "-", shop) }

type piece struct {
	Graph       jobGraph
	Shop, Depth int
}

func (p piece) key() string { return p.Graph.key(p.Shop) }

type workshop struct {
	Done int
	Open bool
}

type foreman struct {
	Started bool
	Fed     int
}

var (
	startJob     = grains.Write[jobGraph, none]("Foreman", "Start")
	feedJob      = grains.Write[jobGraph, none]("Foreman", "Feed")
	relayPiece   = grains.Write[piece, none]("Foreman", "Relay")
	relayOpening = grains.Write[string, none]("Foreman", "RelayOpening")
	openShop     = grains.Write[none, none]("Workshop", "Open")
	makePiece    = grains.Write[piece, none]("Workshop", "Make")
	makeSlowly   = grains.Write[piece, none]("Workshop", "MakeSlowly")
	phonePiece   = grains.Write[piece, none]("Workshop", "Phone")
	readShop     = grains.Read[none, int]("Workshop", "Read")
	carryPiece   = grains.NewTask[piece, none]("Workshop", "Carry")
	handInPiece  = grains.NewTask[piece, none]("Workshop", "HandIn")
	// A workshop has one feed for each workshop that may subscribe.
	pieceFeeds = [...]grains.Feed[piece]{
		grains.NewFeed[piece]("Workshop", "For0"), grains.NewFeed[piece]("Workshop", "For1"),
		grains.NewFeed[piece]("Workshop", "For2"), grains.NewFeed[piece]("Workshop", "For3"),
	}
)

func (f *foreman) feed(t *grains.Turn, g jobGraph) (none, error) {
	for range jobChunk {
		f.Fed++
		makePiece.Send(t, g.key(0), piece{Graph: g, Depth: g.Depth})
	}
	if f.Fed < jobRoots {
		feedJob.Send(t, t.Key(), g)
	} else {
		relayOpening.Send(t, g.Name+"-porter", g.key(0)) // its own message would wait behind the pieces
	}
	return none{}, nil
}

func foremanKind() *grains.Kind {
	return grains.New("Foreman",
		grains.OnWrite(startJob, func(f *foreman, t *grains.Turn, g jobGraph) (none, error) {
			if f.Started {
				return none{}, nil
			}
			f.Started = true
			return f.feed(t, g)
		}),
		grains.OnWrite(feedJob, (*foreman).feed),
		grains.OnWrite(relayPiece, func(_ *foreman, t *grains.Turn, p piece) (none, error) {
			makePiece.Send(t, p.key(), p)
			return none{}, nil
		}),
		grains.OnWrite(relayOpening, func(_ *foreman, t *grains.Turn, shop string) (none, error) {
			openShop.Send(t, shop, none{})
			return none{}, nil
		}))
}

func (w *workshop) work(t grains.AnyTurn, p piece) (none, error) {
	if p.Graph.Gated && p.Shop == 0 && !w.Open {
		return none{}, shopClosed.Refuse("the loop has not ended").After(100 * time.Millisecond)
	}
	w.Done++
	if p.Depth == 0 {
		return none{}, nil
	}
	for _, e := range p.Graph.Edges[p.Shop] {
		switch next := (piece{p.Graph, e.To, p.Depth - 1}); e.By {
		case bySlowMessage:
			makeSlowly.Send(t, next.key(), next)
		case byTaskResult:
			carryPiece.Start(t, next)
		case byCallOfTask:
			handInPiece.Start(t, next)
		case byCallOfSlowHandler:
			phonePiece.Send(t, p.key(), next)
		case bySubscription:
			grains.SubscribeValues(t, pieceFeeds[e.To], makePiece, next.key())
			pieceFeeds[e.To].Append(t, next)
		default:
			makePiece.Send(t, next.key(), next)
		}
	}
	return none{}, nil
}

func workshopKind() *grains.Kind {
	return grains.New("Workshop",
		grains.OnWrite(openShop, func(w *workshop, _ *grains.Turn, _ none) (none, error) {
			w.Open = true
			return none{}, nil
		}),
		grains.OnWrite(makePiece, func(w *workshop, t *grains.Turn, p piece) (none, error) { return w.work(t, p) }),
		grains.OnWrite(makeSlowly, func(w *workshop, t *grains.SlowTurn, p piece) (none, error) { return w.work(t, p) }),
		grains.OnWrite(phonePiece, func(_ *workshop, t *grains.SlowTurn, p piece) (none, error) {
			return relayPiece.Call(t, t, p.Graph.Name, p)
		}),
		grains.OnTask(carryPiece, func(*grains.TaskTurn, piece) (none, error) { return none{}, nil },
			func(_ *workshop, t *grains.Turn, r grains.Result[piece, none]) error {
				makePiece.Send(t, r.Request.key(), r.Request)
				return r.Err
			}),
		grains.OnTask(handInPiece, func(t *grains.TaskTurn, p piece) (none, error) { return relayPiece.Call(t, t, p.Graph.Name, p) },
			func(_ *workshop, _ *grains.Turn, r grains.Result[piece, none]) error { return r.Err }),
		grains.OnRead(readShop, func(w *workshop, _ *grains.View, _ none) (int, error) { return w.Done, nil }),
	).Keeps(pieceFeeds[0], pieceFeeds[1], pieceFeeds[2], pieceFeeds[3])
}

func (l *jobGraphs) begin() int {
	l.rounds++
	return 1
}

func (l *jobGraphs) operate(k *worker) {
	pass(k.upTo(10 * time.Second))
	g := l.draw(k.IntN(jobsPerRound))
	k.try(func(ctx context.Context) error {
		_, err := startJob.Call(ctx, k.client, g.Name, g)
		return err
	})
}

func (l *jobGraphs) check(c *client.Client) bool {
	return l.world.eventually("each finite job has ended", func(ctx context.Context) error {
		for job := range jobsPerRound {
			g, done := l.draw(job), 0
			if _, err := startJob.Call(ctx, c, g.Name, g); err != nil {
				return err
			}
			for shop := range g.Edges {
				n, err := readShop.Call(ctx, c, g.key(shop), none{})
				if err != nil {
					return err
				}
				done += n
			}
			if want := jobRoots * g.pieces(0, g.Depth); done != want {
				return fmt.Errorf("%d of %d pieces are done in %+v", done, want, g)
			}
		}
		return nil
	})
}
