package programs_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/replay"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/test/spec"
)

var (
	timeFlag     = flag.Duration("programs.time", 0, "with the tag long, run only TestPrograms, and for at least so long")
	logFlag      = flag.Bool("programs.log", false, "print the nodes' logs for the shrunken program")
	failuresFlag = flag.Int("programs.failures", 1, "the number of failures after which to stop")
)

func TestMain(m *testing.M) {
	flag.Parse()
	if *timeFlag != 0 && flag.Lookup("test.run").Value.String() == "" {
		_ = flag.Set("test.run", "^TestPrograms$")
	}
	m.Run()
}

// fixedSeeds is the number of programs in the first tier.
const fixedSeeds = 70

// enoughPrograms is the number of programs that must reach every combination. About one program
// in 400 reaches the rarest one.
const enoughPrograms = 3000

// TestPrograms runs programs on all processors, and compares them with the model.
func TestPrograms(t *testing.T) {
	replay.Serve(t, func(seed uint64) result { return runSeed(t, seed) })
	replay.SkipIfLeftToOverlay(t)
	t.Setenv("GODEBUG", "tracebacklabels=1,"+os.Getenv("GODEBUG"))
	// Each node allocates megabytes. With a small heap, the runtime would keep returning them to the system.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(int64(128+64*runtime.GOMAXPROCS(0)) << 20))
	c := &campaign{t: t, began: time.Now(), reached: coverage{}}
	next := make(chan uint64)
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for seed := range next {
				// If the engine panics, the label in the traceback tells the seed.
				pprof.Do(t.Context(), pprof.Labels(seeds.Variable, fmt.Sprint(seed)), func(context.Context) { c.try(seed) })
			}
		})
	}
	timeIsUp := false
	// The test fails only after this loop, because seeds.Each would blame the seed that it has yielded last.
	for seed := range seeds.Each(t, tier.Size(fixedSeeds, 1<<30)) {
		timeIsUp = tier.Long && time.Since(c.began) > *timeFlag && c.hasTriedEnough()
		if timeIsUp || c.hasFailedEnough() {
			break
		}
		next <- seed
	}
	close(next)
	workers.Wait()

	t.Logf("%d programs in %v, of which %d ended early because the model had too many orders to follow",
		c.programs, time.Since(c.began).Round(time.Second), c.tooWide)
	if testing.Verbose() && c.failed == 0 {
		t.Log(c.reached)
	}
	if c.failed > 0 {
		t.Errorf("%d programs disagree with the model; see above", c.failed)
	}
	if missing := c.reached.missing(); timeIsUp && missing != nil {
		t.Errorf("no program has reached these combinations: %q", missing)
	}
	if c.tooWide > 1+c.programs/20 {
		t.Errorf("%d of %d programs were not checked to their end", c.tooWide, c.programs)
	}
}

// A campaign collects the results of programs.
type campaign struct {
	t     *testing.T
	began time.Time

	mu                        sync.Mutex // guards the fields below
	programs, tooWide, failed int
	reached                   coverage
}

var silent = slog.New(slog.DiscardHandler)

func disagrees(err error) bool { return err != nil && !errors.Is(err, spec.ErrTooManyOrders) }

func (c *campaign) hasFailedEnough() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failed >= *failuresFlag
}

// hasTriedEnough reports whether the programs have reached every combination, or should have.
// How many programs fit in a given time depends on the machine.
func (c *campaign) hasTriedEnough() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.programs >= enoughPrograms || c.reached.missing() == nil
}

// A result is what has become of a program. It can be passed between processes.
type result struct {
	Reached []reachedCount
	TooWide bool
	Failure string // empty unless the program disagrees with the model
	Digest  string
}

// A reachedCount is an entry of a coverage.
type reachedCount struct {
	Table       int // an index of tables
	Row, Column string
	Times       int
}

// runSeed runs the program of a seed, and shrinks it if it fails.
func runSeed(t *testing.T, seed uint64) (r result) {
	t.Helper()
	p, digest := generate(seed), replay.NewDigest()
	reached, err := runInto(t, p, slog.New(slog.NewTextHandler(digest, nil)), digest)
	fmt.Fprint(digest, err)
	r.Digest = digest.String()
	for c, n := range reached {
		r.Reached = append(r.Reached, reachedCount{slices.Index(tables, c.table), c.row, c.column, n})
	}
	r.TooWide = errors.Is(err, spec.ErrTooManyOrders)
	if disagrees(err) {
		r.Failure = explain(t, p, err)
	}
	return r
}

// runRepeatably is like runSeed, in a new process.
func runRepeatably(t *testing.T, seed uint64) result {
	t.Helper()
	r, err := replay.Spawn[result](t, "TestPrograms", seed, t.Output())
	if err != nil {
		r.Failure = err.Error()
	}
	replay.Report(t, r.Digest)
	return r
}

func (c *campaign) try(seed uint64) {
	run := runSeed
	if replay.Enabled() {
		run = runRepeatably
	}
	r := run(c.t, seed)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.programs++
	for _, n := range r.Reached {
		c.reached[combination{tables[n.Table], n.Row, n.Column}] += n.Times
	}
	if r.TooWide {
		c.tooWide++
	}
	if r.Failure != "" {
		c.failed++
		elapsed := time.Since(c.began).Round(time.Second / 10)
		c.t.Logf("%s=%d, program %d of this run, after %v, %s", seeds.Variable, seed, c.programs, elapsed, r.Failure)
	}
}

// TestProgramsRepeat runs some seeds twice with the overlay.
func TestProgramsRepeat(t *testing.T) {
	replay.Check(t, 20, func(seed uint64) string { return runRepeatably(t, seed).Digest })
}

// explain shrinks a program that has failed with the given error, and describes the result.
func explain(t *testing.T, p *program, err error) string {
	t.Helper()
	const (
		samples  = 8
		maxTries = 10
		limit    = time.Minute
	)
	end, size := time.Now().Add(limit), len(p.commands)
	var log logBuffer
	failsOnce := func() bool {
		var lines logBuffer
		_, again := run(t, p, lines.logger())
		if disagrees(again) {
			err, log.lines = again, lines.lines
		}
		return disagrees(again)
	}

	// The order of goroutines differs between the runs of one process, so a rare failure gets several tries.
	repeats := 0
	for range samples {
		if failsOnce() {
			repeats++
		}
	}
	tries := 1
	if repeats < samples {
		tries = min(maxTries, 2*samples/max(1, repeats))
	}
	shrink(p, func() bool {
		for range tries {
			if time.Now().Before(end) && failsOnce() {
				return true
			}
		}
		return false
	})
	return fmt.Sprintf("fails in %d of %d further runs. Of its %d commands, these are enough:\n\n%v\n\n%v\n%s",
		repeats, samples, size, p, err, slices.Concat(log.lines...))
}

// A logBuffer keeps the log of a run if -programs.log is set.
type logBuffer struct{ lines [][]byte }

func (b *logBuffer) logger() *slog.Logger {
	if !*logFlag {
		return silent
	}
	return slog.New(slog.NewTextHandler(b, nil))
}

// Write is called by one handler, which serializes its calls.
func (b *logBuffer) Write(line []byte) (int, error) {
	b.lines = append(b.lines, slices.Clone(line))
	return len(line), nil
}
