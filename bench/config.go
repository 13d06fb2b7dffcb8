package bench

import (
	"cmp"
	crypto "crypto/rand"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// Defaults and limits of a run.
const (
	DefaultDuration    = 10 * time.Second
	DefaultConcurrency = 64
	// DefaultGrace is how long operations that are in flight at the end of the load may take
	// before their outcome counts as unknown.
	DefaultGrace = 10 * time.Second
	// DefaultCheckTimeout limits each sweep over the keys.
	DefaultCheckTimeout = 10 * time.Minute

	// MaxPipeline is the maximum of Config.Pipeline.
	MaxPipeline = handles.MaxManyKeys

	maxConcurrency = 16_384
	maxInFlight    = 1_000_000 // the limit for Concurrency times Pipeline
	maxKeys        = 10_000_000
	maxRate        = 100_000_000
	maxPrefix      = 480 // leaves room for the key's number, since a key is at most 512 bytes
)

// Dist is the distribution from which keys are chosen.
type Dist string

// The distributions.
const (
	// Uniform chooses every key with equal probability.
	Uniform Dist = "uniform"
	// Zipf chooses key n with a weight of 1/(n+1)^0.99, as YCSB does.
	Zipf Dist = "zipf"
)

// ErrConfig is wrapped by every error that reports an invalid configuration.
var ErrConfig = errors.New("bench: bad configuration")

// Config describes a run. A zero value selects the default.
type Config struct {
	// Target receives the operations. This field is required.
	Target handles.Invoker
	// Clients, if not empty, carry the load instead of Target, which then only prepares and checks
	// the keys. Worker i uses Clients[i%len(Clients)]. The callers of one client share its frames
	// and sessions, so separate clients are needed to measure the load of separate programs.
	Clients []handles.Invoker
	// TargetName, Store and Connections describe the target, and are copied into the result.
	TargetName, Store string
	Connections       int
	// Workload is one of [Workloads]. Either this field or Calls is required.
	Workload string
	// Calls is a mix of up to 32 calls to user-defined kinds. Each operation makes one of them, on the
	// grain with one of the run's keys.
	Calls []Call
	// Call and Request are short for one more element of Calls.
	Call, Request string
	// IdempotencyKeys gives each write of Calls a new idempotency key.
	IdempotencyKeys bool
	// Limits are checked after the load; see Result.Exceeded.
	Limits Limits
	// Duration is how long the load runs. The default is [DefaultDuration].
	Duration time.Duration
	// Warmup is how long the same load runs before the measurement starts. The default is no
	// warm-up. The operations of the warm-up are checked, but are not counted or timed.
	Warmup time.Duration
	// Concurrency is the number of workers, at most 16,384. The default is [DefaultConcurrency].
	Concurrency int
	// Pipeline is the number of operations in a round. A worker sends all operations of a round
	// together and then waits for the replies. Pipeline is at most 10,000, and the default is
	// 1. A value above 1 requires a target that is an [invoke.Batcher]. The exception is the
	// counter-columns workload, whose default is 1,000, and in which Pipeline is the number of distinct keys
	// per call. In an open loop, all operations of a round are scheduled for the same time.
	Pipeline int
	// Keys is the number of keys, at most 10,000,000. The default depends on the workload. The
	// spawn workload ends early when the number of keys that it has created reaches Keys.
	Keys int
	// Payload is the value size in bytes for map-put and map-get, from [MinPayload] to
	// [MaxPayload]. The default is [DefaultPayload].
	Payload int
	// Dist is the key distribution. The default is [Uniform].
	Dist Dist
	// Rate is the number of operations scheduled per second. Zero selects a closed loop, in which
	// each worker sends its next round as soon as the previous round is complete.
	Rate float64
	// Prefix is the prefix of all keys. The default is "bench:<run>:".
	Prefix string
	// Run identifies the run. The default is a random string, which has only eight characters
	// because the string is part of every key.
	Run string
	// Seed seeds the choice of keys. Zero selects a random seed.
	Seed uint64
	// Grace defaults to [DefaultGrace], and CheckTimeout to [DefaultCheckTimeout].
	Grace, CheckTimeout time.Duration
	// Progress, if set, is called about once per second. The calls are never concurrent.
	Progress func(Progress)

	workload *workload
	mix      *mix // nil for a built-in workload
	pace     func(d time.Duration, stop <-chan struct{})
}

// Progress describes how far a run has come.
type Progress struct {
	// Phase is "prepare", "warm-up", "load", "check" or "remove".
	Phase string
	// Done is the completed fraction of the phase, from 0 to 1.
	Done float64
	// OpsPerSec is the throughput as measured one or two seconds ago, or 0 if it is not known yet.
	OpsPerSec float64
}

// complete fills in the defaults and validates the configuration.
func (c *Config) complete() error {
	if c.Target == nil {
		return fmt.Errorf("%w: no target", ErrConfig)
	}
	if c.Call != "" {
		c.Calls = append([]Call{{Method: c.Call, Request: c.Request}}, c.Calls...)
	}
	w, ok := workloads[c.Workload]
	switch {
	case len(c.Calls) > 0 && c.Workload != "":
		return fmt.Errorf("%w: workload %s and call %s cannot be combined", ErrConfig, c.Workload, c.Calls[0].Method)
	case len(c.Calls) > 0:
		c.Workload, w = callWorkload, &workload{keys: defaultKeys, flight: callMethod}
	case !ok:
		return fmt.Errorf("%w: unknown workload %q, want one of %v", ErrConfig, c.Workload, Workloads())
	}
	c.workload = w
	if len(c.Clients) == 0 {
		c.Clients = []handles.Invoker{c.Target}
	}
	c.Duration = cmp.Or(c.Duration, DefaultDuration)
	c.Concurrency = cmp.Or(c.Concurrency, DefaultConcurrency)
	c.Keys = cmp.Or(c.Keys, w.keys)
	c.Connections = cmp.Or(c.Connections, len(c.Clients))
	c.Pipeline = cmp.Or(c.Pipeline, max(1, w.pipeline))
	c.Dist = cmp.Or(c.Dist, Uniform)
	if w.entries != noEntries {
		c.Payload = cmp.Or(c.Payload, DefaultPayload)
	}
	c.Grace = cmp.Or(c.Grace, DefaultGrace)
	c.CheckTimeout = cmp.Or(c.CheckTimeout, DefaultCheckTimeout)
	c.Run = cmp.Or(c.Run, strings.ToLower(crypto.Text()[:8]))
	c.Prefix = cmp.Or(c.Prefix, "bench:"+c.Run+":")
	c.Seed = cmp.Or(c.Seed, rand.Uint64())
	if c.pace == nil {
		c.pace = pause
	}
	if err := c.validate(); err != nil {
		return err
	}
	if err := c.validatePayload(); err != nil {
		return err
	}
	if err := c.validateRounds(); err != nil {
		return err
	}
	if err := c.Limits.validate(); err != nil {
		return err
	}
	return c.completeCalls()
}

func (c *Config) validatePayload() error {
	switch {
	case c.workload.entries == noEntries && c.Payload != 0:
		return fmt.Errorf("%w: payload is %d, but workload %s does not use a payload", ErrConfig, c.Payload, c.Workload)
	case c.workload.entries == noEntries:
		return nil
	case c.Payload < MinPayload || c.Payload > MaxPayload:
		return fmt.Errorf("%w: payload %d must be between %d and %d bytes", ErrConfig, c.Payload, MinPayload, MaxPayload)
	case c.Concurrency*c.Pipeline > maxPayloads/c.Payload:
		return fmt.Errorf("%w: %d workers with %d operations of %d bytes each exceed the limit of %d bytes in flight", ErrConfig, c.Concurrency, c.Pipeline, c.Payload, maxPayloads)
	}
	return nil
}

func (c *Config) validateRounds() error {
	switch {
	case c.Pipeline < 1 || c.Pipeline > MaxPipeline:
		return fmt.Errorf("%w: pipeline %d must be between 1 and %d", ErrConfig, c.Pipeline, MaxPipeline)
	case c.Concurrency*c.Pipeline > maxInFlight:
		return fmt.Errorf("%w: %d workers with %d operations each exceed the limit of %d operations in flight", ErrConfig, c.Concurrency, c.Pipeline, maxInFlight)
	case c.workload.columns && c.Keys < c.Pipeline:
		return fmt.Errorf("%w: the number of keys is %d, but workload %s needs at least %d to fill its pipeline with distinct keys", ErrConfig, c.Keys, c.Workload, c.Pipeline)
	case c.workload.locks && c.Pipeline > 1:
		return fmt.Errorf("%w: pipeline is %d, but workload %s sends one operation at a time", ErrConfig, c.Pipeline, c.Workload)
	}
	for _, client := range c.Clients {
		if _, ok := client.(invoke.Batcher); !ok && c.Pipeline > 1 && !c.workload.columns {
			return fmt.Errorf("%w: pipeline is %d, but the target does not support batches", ErrConfig, c.Pipeline)
		}
	}
	return nil
}

func (c *Config) validate() error {
	switch {
	case c.Duration < 0:
		return fmt.Errorf("%w: duration %v is negative", ErrConfig, c.Duration)
	case c.Warmup < 0:
		return fmt.Errorf("%w: warm-up %v is negative", ErrConfig, c.Warmup)
	case c.Warmup > 0 && c.workload.fresh:
		return fmt.Errorf("%w: the warm-up is %v, but workload %s measures only the first use of each key", ErrConfig, c.Warmup, c.Workload)
	case c.Concurrency < 1 || c.Concurrency > maxConcurrency:
		return fmt.Errorf("%w: concurrency %d must be between 1 and %d", ErrConfig, c.Concurrency, maxConcurrency)
	case c.Concurrency < len(c.Clients):
		return fmt.Errorf("%w: concurrency %d is less than the number of clients, %d", ErrConfig, c.Concurrency, len(c.Clients))
	case c.Keys < 1 || c.Keys > maxKeys:
		return fmt.Errorf("%w: keys %d must be between 1 and %d", ErrConfig, c.Keys, maxKeys)
	case c.workload.oneKey && c.Keys != 1:
		return fmt.Errorf("%w: the number of keys is %d, but workload %s uses only one key", ErrConfig, c.Keys, c.Workload)
	case c.Dist != Uniform && c.Dist != Zipf:
		return fmt.Errorf("%w: dist %q must be uniform or zipf", ErrConfig, c.Dist)
	case c.workload.fresh && c.Dist != Uniform:
		return fmt.Errorf("%w: the key distribution is %s, but workload %s uses each key only once", ErrConfig, c.Dist, c.Workload)
	case !(c.Rate >= 0) || c.Rate > maxRate:
		return fmt.Errorf("%w: rate %v must be between 0 and %d", ErrConfig, c.Rate, maxRate)
	case len(c.Prefix) > maxPrefix:
		return fmt.Errorf("%w: prefix too long: %d bytes, limit %d", ErrConfig, len(c.Prefix), maxPrefix)
	}
	return nil
}
