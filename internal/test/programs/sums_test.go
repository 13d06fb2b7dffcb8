package programs_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/replay"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/test/spec"
	"github.com/quern-io/quern/storage/memory"
	"github.com/quern-io/quern/workflow"
)

// The programs of this file run errands (spec.Errand) in each sort of code that runs again, while commits fail and nodes crash.

const noCoins = failure.Refusal("NO_COINS")

type errandReport struct {
	ID    int
	Moves []spec.Move
}

type errandBook struct{ Reports map[int][]spec.Move }

var (
	addCoins    = grains.Write[int, int]("Pot", "Add")
	countCoins  = grains.Read[none, int]("Pot", "Coins")
	fileReport  = grains.Write[errandReport, none]("Book", "File")
	readReports = grains.Read[none, errandBook]("Book", "Reports")

	runErrand   = grains.Write[spec.Errand, none]("Courier", "Run")
	sendErrand  = grains.Write[spec.Errand, none]("Courier", "Send")
	startErrand = grains.Write[spec.Errand, none]("Courier", "Start")
	errandTask  = grains.NewTask[spec.Errand, none]("Courier", "Errand")
	errandStep  = workflow.NewStep[spec.Errand, none]("errand")
	errandFlow  = workflow.New[spec.Errand, none]("Tour")
	errandQueue = workflow.NewQueue[spec.Errand, none]("Errands")
)

// errandSorts has the ways to begin an errand. Each may be repeated until it succeeds.
var errandSorts = []struct {
	name  string
	begin func(ctx context.Context, to handles.Invoker, key string, e spec.Errand) error
}{
	{"a slow handler's call", callsWith(runErrand)},
	{"a slow handler's message", callsWith(sendErrand)},
	{"a task", callsWith(startErrand)},
	{"a step", func(ctx context.Context, to handles.Invoker, _ string, e spec.Errand) error {
		_, err := errandFlow.Start.Call(ctx, to, fmt.Sprint(e.ID), e)
		return err
	}},
	{"a job", func(ctx context.Context, to handles.Invoker, key string, e spec.Errand) error {
		_, err := errandQueue.Add.IdempotencyKey(fmt.Sprint(e.ID)).Call(ctx, to, key, workflow.Job[spec.Errand]{Request: e})
		return err
	}},
}

func callsWith(m grains.WriteMethod[spec.Errand, none]) func(context.Context, handles.Invoker, string, spec.Errand) error {
	return func(ctx context.Context, to handles.Invoker, key string, e spec.Errand) error {
		_, err := m.IdempotencyKey(fmt.Sprint(e.ID)).Call(ctx, to, key, e)
		return err
	}
}

// couriers performs the errands of one program, on all of its nodes.
type couriers struct {
	log    *slog.Logger
	passes sync.Map // maps an errand's ID to an *atomic.Int32
}

// errandTurn is the turn or the attempt of any errand.
type errandTurn interface {
	context.Context
	handles.Invoker
}

// perform is the obvious code, which knows nothing of earlier runs.
func (c *couriers) perform(t errandTurn, e spec.Errand) (_ none, err error) {
	counter, _ := c.passes.LoadOrStore(e.ID, new(atomic.Int32))
	defer func() { c.log.Info("pass ended", slog.Int("errand", e.ID), slog.Any("err", err)) }()
	writesLeft := -1
	if pass := int(counter.(*atomic.Int32).Add(1)); pass <= len(e.Failures) {
		writesLeft = e.Failures[pass-1]
	}
	write := func(what string, send func(context.Context) error) error {
		if writesLeft == 0 && e.ID%2 == 0 {
			return errPlanned
		}
		ctx, cancel := context.WithCancel(t)
		defer cancel()
		if writesLeft == 0 { // the write is tried, and gets no reply
			cancel()
		}
		writesLeft--
		time.Sleep(time.Millisecond) // other errands get in between
		err := send(ctx)
		c.log.Info("write", slog.Int("errand", e.ID), slog.String("what", what), slog.Any("err", err))
		return err
	}
	add := func(pot string, coins int) error {
		return write(fmt.Sprintf("%s%+d", pot, coins), func(ctx context.Context) error {
			_, err := addCoins.Call(ctx, t, pot, coins)
			return err
		})
	}
	move := func(pot string, coins int) error {
		if e.Atomic {
			txn := handles.NewTxn(t, e.Target)
			addCoins.In(txn, pot, -coins)
			addCoins.In(txn, e.Target, coins)
			return write(fmt.Sprintf("%s%+d at once", pot, -coins), txn.Commit)
		}
		if err := add(pot, -coins); err != nil {
			return err
		}
		return add(e.Target, coins)
	}
	look := func(i int) (int, error) { return countCoins.Call(t, t, e.Sources[i], none{}) }
	if e.Snapshot {
		txn := handles.NewTxn(t, e.Target)
		var replies []grains.Reply[int]
		for _, pot := range e.Sources {
			replies = append(replies, countCoins.In(txn, pot, none{}))
		}
		_ = txn.Commit(t)
		look = func(i int) (int, error) { return replies[i].Value() }
	}

	report := errandReport{ID: e.ID}
	for i, pot := range e.Sources {
		seen, err := look(i)
		if err != nil {
			return none{}, err
		}
		coins := e.Takes(seen)
		if coins == 0 {
			continue
		}
		err = move(pot, coins)
		if errors.Is(err, noCoins) {
			continue
		}
		if err != nil {
			return none{}, err
		}
		report.Moves = append(report.Moves, spec.Move{From: pot, To: e.Target, Coins: coins})
	}
	if writesLeft >= 0 {
		return none{}, errPlanned
	}
	return fileReport.Call(t, t, "book", report)
}

func (c *couriers) kinds() []*grains.Kind {
	attempt := func(a *workflow.Attempt, e spec.Errand) (none, error) { return c.perform(a, e) }
	return []*grains.Kind{
		grains.New("Pot",
			grains.OnRead(countCoins, func(coins *int, _ *grains.View, _ none) (int, error) { return *coins, nil }),
			grains.OnWrite(addCoins, func(coins *int, _ *grains.Turn, n int) (int, error) {
				if *coins+n < 0 {
					return 0, noCoins
				}
				*coins += n
				return *coins, nil
			})),
		grains.New("Book",
			grains.OnRead(readReports, func(b *errandBook, _ *grains.View, _ none) (errandBook, error) { return *b, nil }),
			grains.OnWrite(fileReport, func(b *errandBook, _ *grains.Turn, r errandReport) (none, error) {
				if b.Reports == nil {
					b.Reports = make(map[int][]spec.Move)
				}
				b.Reports[r.ID] = append(b.Reports[r.ID], r.Moves...)
				return none{}, nil
			})),
		grains.New("Courier",
			grains.OnWrite(runErrand, func(_ *int, t *grains.SlowTurn, e spec.Errand) (none, error) { return c.perform(t, e) }),
			grains.OnWrite(sendErrand, func(_ *int, t *grains.Turn, e spec.Errand) (none, error) {
				runErrand.Send(t, t.Key(), e)
				return none{}, nil
			}),
			grains.OnWrite(startErrand, func(_ *int, t *grains.Turn, e spec.Errand) (none, error) {
				errandTask.Start(t, e)
				return none{}, nil
			}),
			grains.OnTask(errandTask,
				func(t *grains.TaskTurn, e spec.Errand) (none, error) { return c.perform(t, e) },
				func(*int, *grains.Turn, grains.Result[spec.Errand, none]) error { return nil })),
		errandFlow.Kind(errandStep.Do, workflow.OnStep(errandStep, attempt)),
		errandQueue.Kind(workflow.Limits{}, attempt),
	}
}

func TestErrandsConserveTheirSums(t *testing.T) {
	for seed := range seeds.Each(t, tier.Size(16, 1000)) {
		synctest.Test(t, func(t *testing.T) {
			if err := runErrands(rand.New(rand.NewPCG(seed, 0))); err != nil {
				t.Error(err)
			}
		})
	}
}

func randomErrand(r *rand.Rand, id int) *spec.Errand {
	e := &spec.Errand{ID: id, Target: keys[r.IntN(len(keys))], Most: r.IntN(3) * 40, AllOrNothing: r.IntN(2) == 0, Snapshot: r.IntN(4) == 0}
	e.Atomic = r.IntN(3) == 0
	for _, i := range r.Perm(len(keys))[:1+r.IntN(3)] {
		e.Sources = append(e.Sources, keys[i])
	}
	for range r.IntN(4) {
		e.Failures = append(e.Failures, r.IntN(5))
	}
	return e
}

// runErrands runs one program, in a bubble.
func runErrands(random *rand.Rand) (err error) {
	time.Sleep(time.Until(origin))
	life, end := context.WithCancel(context.Background())
	log := silent
	if *logFlag {
		log = slog.New(slog.NewTextHandler(os.Stderr, nil))
	}
	r := &runner{log: log, digest: replay.NewDigest(), life: life}
	s := setup{nodes: 1, shards: 4, cramped: random.IntN(4) == 0, lanes: random.IntN(2) == 0}
	s.joints = !s.lanes
	if random.IntN(4) == 0 {
		s.nodes = 3
	}
	c := &cluster{
		setup: s, store: newStore(memory.New(s.shards)), more: (&couriers{log: log}).kinds(), kind: r.kind(1), now: r.now, log: log,
		machines: testnode.NewCluster(clusterName, 0), listens: s.nodes > 1,
		closing: &r.goroutines, hops: &r.hops, kills: &r.locks.kills, fetches: &r.fetches,
	}
	c.store.digest = r.digest
	r.cluster.Store(c)
	defer func() {
		end()
		c.destroy()
		r.goroutines.Wait()
		time.Sleep(patience) // for the timers of abandoned work
	}()
	if err := c.startMissing(); err != nil {
		return err
	}
	// persist repeats a call until it succeeds, as a client does.
	persist := func(call func(ctx context.Context, p *process) error) (err error) {
		for i := 0; i < 200 && life.Err() == nil; i++ {
			p := c.process(i)
			ctx, cancel := context.WithTimeout(p.life, 5*time.Second)
			err = call(ctx, p)
			cancel()
			if err == nil {
				break
			}
			time.Sleep(200 * time.Millisecond)
		}
		return err
	}

	before := make(map[string]int)
	for _, pot := range keys {
		before[pot] = 100
		err = errors.Join(err, persist(func(ctx context.Context, p *process) error {
			_, err := addCoins.IdempotencyKey("fill").Call(ctx, p, pot, 100)
			return err
		}))
	}
	var errands []*spec.Errand
	var story string
	for round := range 4 {
		c.store.plan(mishap{harm: harms[random.IntN(len(harms))], at: 1 + random.IntN(30)})
		for _, sort := range errandSorts {
			e := randomErrand(random, len(errands))
			errands = append(errands, e)
			story += fmt.Sprintf("\n%s: %+v", sort.name, *e)
			key := fmt.Sprint("courier ", round)
			r.goroutines.Go(func() {
				_ = persist(func(ctx context.Context, p *process) error { return sort.begin(ctx, p, key, *e) }) // the model notices an errand that is missing
			})
		}
		bubble.Pass(time.Duration(random.IntN(6)) * time.Millisecond)
		switch p := c.process(random.IntN(s.nodes)); random.IntN(4) {
		case 0:
			p.kill()
		case 1:
			c.store.plan(mishap{}) // a kill would wait for the stop on a mutex, which halts the bubble's time
			if !p.killed() {
				p.terminate()
			}
		default:
			bubble.Pass(2 * time.Second)
		}
		_ = c.startMissing() // the mishap may strike the start, which is then repeated below
	}
	c.store.plan(mishap{})

	var book errandBook
	for i := 0; i < 30 && err == nil && len(book.Reports) < len(errands); i++ {
		r.ahead.Add(int64(10 * time.Minute)) // past every back-off
		bubble.Pass(2 * time.Second)
		err = errors.Join(c.startMissing(), persist(func(ctx context.Context, p *process) (err error) {
			book, err = readReports.Call(ctx, p, "book", none{})
			return err
		}))
	}
	after := make(map[string]int)
	for _, pot := range keys {
		err = errors.Join(err, persist(func(ctx context.Context, p *process) (err error) {
			after[pot], err = countCoins.Call(ctx, p, pot, none{})
			return err
		}))
	}
	if err == nil {
		err = spec.CheckSums(before, after, errands, book.Reports)
	}
	if err != nil {
		return fmt.Errorf("%w\non %v:%s", err, s, story)
	}
	return nil
}
