package bench

import (
	"fmt"
	"time"
)

// Limits are the figures that a run must not exceed. In a mix, they apply to each call, so that a frequent
// method cannot hide a rare one.
type Limits struct {
	// P99 limits the 99th percentile of the latency. Zero means no limit.
	P99 time.Duration
	// ErrorPercent limits the share of the sent operations that fail or have an unknown outcome. A refusal by
	// a handler is no failure. Nil means no limit.
	ErrorPercent *float64
}

func (l Limits) validate() error {
	if l.P99 < 0 {
		return fmt.Errorf("%w: the limit for the p99, %v, is negative", ErrConfig, l.P99)
	}
	if p := l.ErrorPercent; p != nil && (!(*p >= 0) || *p > 100) {
		return fmt.Errorf("%w: the limit for errors, %v %%, must be between 0 and 100 %%", ErrConfig, *p)
	}
	return nil
}

// exceeded describes each limit that a run has not been shown to keep.
func (l Limits) exceeded(r *Result) (all []string) {
	if l == (Limits{}) {
		return nil
	}
	if r.Interrupted {
		all = append(all, "the run was interrupted")
	}
	parts := r.Calls
	if len(parts) == 0 {
		parts = []CallResult{{Method: r.Workload, Ops: r.Ops, Errors: r.Errors, Unknown: r.Unknown, LatencyUS: r.LatencyUS}}
	}
	for _, c := range parts {
		if c.Ops == 0 {
			all = append(all, c.Method+": no operation was done")
			continue
		}
		failed := c.Errors + c.Unknown
		percent := 100 * float64(failed) / float64(c.Ops+failed)
		if l.ErrorPercent != nil && percent > *l.ErrorPercent {
			all = append(all, fmt.Sprintf("%s: %d of %d operations failed, limit %v %%", c.Method, failed, c.Ops+failed, *l.ErrorPercent))
		}
		if limit := float64(l.P99) / 1e3; limit > 0 && c.LatencyUS.P99 > limit {
			all = append(all, fmt.Sprintf("%s: p99 %s, limit %s", c.Method, formatMicros(c.LatencyUS.P99), formatMicros(limit)))
		}
	}
	return all
}
