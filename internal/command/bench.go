package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
)

type benchCommands struct {
	Run     benchRunCommand     `cmd:"" help:"Generate load on a node, then check every key against the acknowledged writes."`
	Cores   benchCoresCommand   `cmd:"" help:"Measure the rate of a node in this process on 1, 2, 4 and more cores."`
	Compare benchCompareCommand `cmd:"" help:"Compare the results of two runs."`
}

type benchRunCommand struct {
	Target   string `default:"127.0.0.1:7411" env:"QUERN_ADDR" placeholder:"ADDR|embedded" help:"Address of the node to measure. The special value 'embedded' runs a node with this program's kinds in this process."`
	Store    string `placeholder:"STORE" suggest:"memory,embedded" help:"Store to use with --target embedded: 'memory', or 'embedded' for a store in a temporary directory (default memory)."`
	Workload string `placeholder:"NAME" suggest:"${workloads}" help:"Workload to run: counter-add, counter-get, counter-mixed, counter-hot, counter-columns, grain, lock-cycle, lock-contended, map-put, map-get or spawn (default counter-add)."`
	mixFlags
	Duration    time.Duration  `default:"10s" placeholder:"D" help:"How long to generate load."`
	Warmup      time.Duration  `placeholder:"D" help:"How long to generate load before the measurement starts (default: no warm-up)."`
	Concurrency int            `default:"64" placeholder:"N" help:"Number of workers. Each one waits for its replies before it sends again."`
	Pipeline    *int           `placeholder:"N" help:"Number of operations that a worker sends at once. For the workload counter-columns, it is the number of keys per call. The default is 1, or 1000 for counter-columns."`
	Clients     int            `default:"1" placeholder:"N" help:"Number of separate clients over which the workers are spread. Like separate programs, clients share no connections, frames or sessions."`
	Connections int            `default:"1" placeholder:"N" help:"Number of connections from each client to the target."`
	Processes   int            `default:"1" placeholder:"N" help:"Open N times as many connections as --connections specifies. Despite its name, this flag starts no processes."`
	Keys        *int           `placeholder:"N" help:"Number of keys (default 10000; 1 for counter-hot; 1000000 for spawn)."`
	Payload     *int           `placeholder:"BYTES" help:"Size of each value in bytes, for the workloads map-put and map-get (default 100)."`
	Dist        string         `default:"uniform" enum:"uniform,zipf" placeholder:"NAME" help:"Key distribution: uniform, or zipf with exponent 0.99."`
	Rate        *float64       `placeholder:"OPS" help:"Target rate in operations per second. Latency is measured from each operation's scheduled time. By default, operations are sent as fast as replies arrive."`
	Prefix      string         `type:"name" placeholder:"P" help:"Prefix of the generated keys (default bench:RUN:, where RUN identifies the run). Each key is the prefix followed by a number."`
	MaxP99      *time.Duration `name:"max-p99" placeholder:"D" help:"Fail if the p99 of the workload, or of any --call, is longer."`
	MaxErrors   string         `placeholder:"PERCENT" help:"Fail if a larger share of the workload, or of any --call, ends with an error, such as 0.1% or 0. A handler's refusal is no error."`
	Out         string         `placeholder:"DIR" local:"" help:"Directory in which to write result.json, the latency histogram, the time series and report.html."`
	CPUProfile  string         `name:"cpu-profile" placeholder:"FILE" local:"" help:"Write a CPU profile of this process to FILE, for 'go tool pprof'."`
	Timeout     time.Duration  `default:"10s" placeholder:"D" help:"Timeout for connecting."`
	format
	identity
}

// Help implements kong.HelpProvider.
func (k *benchRunCommand) Help() string {
	var b strings.Builder
	b.WriteString("Workloads:\n\n")
	for _, name := range bench.Workloads() {
		fmt.Fprintf(&b, "    %-16s %s\n", name, bench.Describe(name))
	}
	b.WriteString("\nPlaceholders for --request:\n\n")
	for line := range strings.Lines(bench.Placeholders) {
		b.WriteString("    " + line)
	}
	return b.String()
}

// Run runs the benchmark and reports its result.
func (k *benchRunCommand) Run(ctx context.Context, a *app, parsed *kong.Context) (err error) {
	if err := k.parseMix(parsed, k.Workload); err != nil {
		return err
	}
	if len(k.calls) == 0 {
		k.Workload = cmp.Or(k.Workload, "counter-add")
	}
	if err := k.check(); err != nil {
		return err
	}
	limits, err := k.limits()
	if err != nil {
		return err
	}
	ctx, release := untilSignal(ctx) // a signal ends the load early
	defer release()
	defer spareNode(k.Target)()
	if k.CPUProfile != "" {
		finish, failed := profileCPU(k.CPUProfile)
		if failed != nil {
			return fmt.Errorf("--cpu-profile %s: %w", k.CPUProfile, failed)
		}
		defer func() { err = errors.Join(err, finish()) }()
	}
	clients, store, stop, err := k.open(ctx, a)
	if err != nil {
		return err
	}
	bar := newProgress(a.stderr)
	cfg := bench.Config{
		Target: clients[0], Clients: clients, TargetName: k.Target, Store: store, Connections: k.allConnections(),
		Workload: k.Workload, Calls: k.calls, IdempotencyKeys: k.IdempotencyKeys, Limits: limits,
		Duration: k.Duration, Warmup: k.Warmup, Concurrency: k.Concurrency,
		Dist: bench.Dist(k.Dist), Prefix: k.Prefix, Progress: bar.show,
		Pipeline: valueOf(k.Pipeline), Keys: valueOf(k.Keys), Payload: valueOf(k.Payload), Rate: valueOf(k.Rate),
	}
	r, err := bench.Run(ctx, cfg)
	bar.clear()
	if err = errors.Join(err, stop()); r == nil {
		return err
	}
	return errors.Join(err, k.report(a, r))
}

// limits requires a percent sign, because a bare number could also be a count or a fraction.
func (k *benchRunCommand) limits() (bench.Limits, error) {
	limits := bench.Limits{P99: valueOf(k.MaxP99)}
	if k.MaxErrors == "" {
		return limits, nil
	}
	number, hasSign := strings.CutSuffix(k.MaxErrors, "%")
	percent, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
	if err != nil || (!hasSign && percent != 0) {
		return limits, cli.Usagef("--max-errors %q: must be 0 or a percentage, such as 0.1%%", k.MaxErrors)
	}
	limits.ErrorPercent = &percent
	return limits, nil
}

// profileCPU starts to write a CPU profile of this process. The caller must call finish.
func profileCPU(path string) (finish func() error, err error) {
	f, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() error {
		pprof.StopCPUProfile()
		return f.Close()
	}, nil
}

func (k *benchRunCommand) check() error {
	if err := checkLoad(k.Workload, k.Duration, k.Concurrency, k.Keys); err != nil {
		return err
	}
	switch {
	case k.Store != "" && k.Target != bench.Embedded:
		return cli.Usagef("--store %s: requires --target embedded", k.Store)
	case k.Store != "" && k.Store != quern.StoreMemory && k.Store != quern.StoreEmbedded:
		return cli.Usagef("--store %q: must be memory or embedded", k.Store)
	case k.MaxP99 != nil && *k.MaxP99 <= 0:
		return cli.Usagef("--max-p99 %v: must be greater than 0", *k.MaxP99)
	case k.Warmup < 0:
		return cli.Usagef("--warmup %v: must not be negative", k.Warmup)
	case k.Pipeline != nil && (*k.Pipeline <= 0 || *k.Pipeline > bench.MaxPipeline):
		return cli.Usagef("--pipeline %d: must be between 1 and %d", *k.Pipeline, bench.MaxPipeline)
	case k.Payload != nil && (*k.Payload < bench.MinPayload || *k.Payload > bench.MaxPayload):
		return cli.Usagef("--payload %d: must be between %d and %d bytes", *k.Payload, bench.MinPayload, bench.MaxPayload)
	case k.Rate != nil && !(*k.Rate > 0):
		return cli.Usagef("--rate %v: must be greater than 0", *k.Rate)
	case k.Timeout <= 0:
		return cli.Usagef("--timeout %v: must be greater than 0", k.Timeout)
	case k.Clients < 1 || k.Clients > maxClients:
		return cli.Usagef("--clients %d: must be between 1 and %d", k.Clients, maxClients)
	case k.Clients > 1 && k.Target == bench.Embedded:
		return cli.Usagef("--clients %d: an embedded target does not use clients", k.Clients)
	case k.Connections < 1 || k.Connections > maxConnections:
		return cli.Usagef("--connections %d: must be between 1 and %d", k.Connections, maxConnections)
	case k.Processes < 1 || k.Processes > maxProcesses:
		return cli.Usagef("--processes %d: must be between 1 and %d", k.Processes, maxProcesses)
	case k.Connections > 1 && k.Target == bench.Embedded:
		return cli.Usagef("--connections %d: an embedded target does not use connections", k.Connections)
	case k.Processes > 1 && k.Target == bench.Embedded:
		return cli.Usagef("--processes %d: an embedded target runs in one process", k.Processes)
	case k.allConnections() > k.Concurrency:
		return cli.Usagef("--concurrency %d: too few workers for %d connections", k.Concurrency, k.allConnections())
	}
	return nil
}

// checkLoad checks the flags that "bench run" and "bench cores" share.
func checkLoad(workload string, length time.Duration, concurrency int, keys *int) error {
	switch {
	case workload != "" && !slices.Contains(bench.Workloads(), workload):
		return cli.Usagef("--workload %q: must be one of %s", workload, strings.Join(bench.Workloads(), ", "))
	case length <= 0:
		return cli.Usagef("--duration %v: must be greater than 0", length)
	case concurrency <= 0:
		return cli.Usagef("--concurrency %d: must be greater than 0", concurrency)
	case keys != nil && *keys <= 0:
		return cli.Usagef("--keys %d: must be greater than 0", *keys)
	}
	return nil
}

// Limits for --clients, --connections and --processes.
const (
	maxClients     = 1024
	maxConnections = 1024
	maxProcesses   = 64
)

func (k *benchRunCommand) allConnections() int { return k.Clients * k.Processes * k.Connections }

// open connects all clients to the target, or starts an embedded node. The caller must call the
// returned function stop afterwards.
func (k *benchRunCommand) open(ctx context.Context, a *app) (to []handles.Invoker, store string, stop func() error, err error) {
	if k.Target == bench.Embedded {
		return a.openEmbedded(ctx, k.Store, k.calls)
	}
	ctx, cancel := context.WithTimeout(ctx, k.Timeout)
	defer cancel()
	var clients []connection
	stop = func() (err error) {
		for _, c := range clients {
			err = errors.Join(err, c.Close())
		}
		return err
	}
	for range k.Clients {
		c, err := a.connect(ctx, "--target", k.Target, &k.identity, client.Options{Connections: k.Processes * k.Connections})
		if err != nil {
			return nil, "", nil, errors.Join(err, stop())
		}
		clients, to = append(clients, c), append(to, c)
	}
	s, err := clients[0].Status(ctx)
	if err != nil && !errors.Is(err, failure.Denied) { // ignore Denied, so that a user with rights to only some keys can still benchmark those keys
		return nil, "", nil, errors.Join(err, stop())
	}
	return to, cmp.Or(s.GetStore(), "unknown"), stop, nil
}

// openEmbedded starts a node in this process. Unless another store is wanted, it uses the memory store.
// For a mix of calls, the node has the program's kinds and interceptors.
func (a *app) openEmbedded(ctx context.Context, wanted string, calls []bench.Call) (to []handles.Invoker, store string, stop func() error, err error) {
	cfg := quern.Config{Store: quern.StoreMemory, Kinds: bench.Kinds(), Logger: slog.New(slog.DiscardHandler)}
	if len(calls) > 0 && len(a.serve.Kinds) > 0 {
		cfg.Kinds, cfg.Interceptors = a.serve.Kinds, a.serve.Interceptors
	}
	for _, c := range calls {
		serves := func(k *grains.Kind) bool { return strings.HasPrefix(c.Method, string(k.Name())+"/") }
		if len(a.serve.Kinds) == 0 && !slices.ContainsFunc(cfg.Kinds, serves) {
			return nil, "", nil, cli.Usagef("--call %s: %s cannot embed your kinds; run this command with a program that passes them to serve.Main", c.Method, a.name())
		}
	}
	clean := func() error { return nil }
	if wanted == quern.StoreEmbedded {
		dir, err := os.MkdirTemp("", "quern-bench-")
		if err != nil {
			return nil, "", nil, fmt.Errorf("creating a directory for the embedded store: %w", err)
		}
		cfg.Store, cfg.DataDir = quern.StoreEmbedded, dir
		clean = func() error { return os.RemoveAll(dir) }
	}
	n, err := quern.Open(ctx, cfg)
	if err != nil {
		return nil, "", nil, errors.Join(err, clean())
	}
	return []handles.Invoker{n}, cfg.Store, func() error {
		return errors.Join(n.Close(context.WithoutCancel(ctx)), clean())
	}, nil
}

// report prints the result and writes the files for --out. It returns an error if the run failed.
func (k *benchRunCommand) report(a *app, r *bench.Result) error {
	if k.Out != "" {
		b := thisBuild()
		about := bench.About{
			Command: a.name() + " " + strings.Join(k.command(), " "),
			Version: fmt.Sprintf("%s %s", b.Version, b.Commit), Go: b.Go, Platform: b.Platform,
		}
		if err := r.WriteDir(k.Out, about); err != nil {
			return fmt.Errorf("--out %s: %w", k.Out, err)
		}
	}
	if k.JSON {
		a.printJSON(r)
	} else {
		_ = r.WriteSummary(a.stdout) // a.out records the error
		if k.Out != "" {
			fmt.Fprintf(a.stdout, "report     %s/report.html\n", k.Out)
		}
		fmt.Fprintln(a.stdout, r.Verdict())
	}
	if !r.OK() || r.Ops == 0 || len(r.Exceeded) > 0 {
		return errReported
	}
	return nil
}

// command returns a command line that repeats this run.
func (k *benchRunCommand) command() []string {
	out := []string{
		"bench", "run", "--target", k.Target, "--duration", k.Duration.String(),
		"--concurrency", fmt.Sprint(k.Concurrency), "--dist", k.Dist,
	}
	for _, flag := range [][2]string{{"--workload", k.Workload}, {"--max-errors", k.MaxErrors}, {"--store", k.Store}, {"--prefix", k.Prefix}} {
		if flag[1] != "" {
			out = append(out, flag[0], shellWord(flag[1]))
		}
	}
	add := func(flag string, value, absent any) {
		if value != absent {
			out = append(out, flag, fmt.Sprint(value))
		}
	}
	add("--pipeline", valueOf(k.Pipeline), 0)
	add("--warmup", k.Warmup, time.Duration(0))
	add("--clients", k.Clients, 1)
	add("--connections", k.Connections, 1)
	add("--processes", k.Processes, 1)
	add("--keys", valueOf(k.Keys), 0)
	add("--payload", valueOf(k.Payload), 0)
	add("--rate", valueOf(k.Rate), 0.0)
	add("--max-p99", valueOf(k.MaxP99), time.Duration(0))
	return append(out, k.mixWords()...)
}

var plainWord = regexp.MustCompile(`^[\w./:-]+$`)

// shellWord quotes text for a POSIX shell, if it needs quotes.
func shellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

type benchCompareCommand struct {
	Before string `arg:"" local:"" help:"The first run: a directory from 'bench run --out', or a file with the output of 'bench run --json' or 'bench cores --json'."`
	After  string `arg:"" local:"" help:"The second run."`
	format
}

// Run prints the figures of both runs side by side.
func (k *benchCompareCommand) Run(a *app) error {
	c, err := bench.CompareFiles(k.Before, k.After)
	if err != nil {
		return err
	}
	if k.JSON {
		a.printJSON(c)
	} else {
		_ = c.Write(a.stdout) // a.out records the error
	}
	return nil
}
