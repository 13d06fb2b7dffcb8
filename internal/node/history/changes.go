package history

import (
	"context"
	"math"
	"strings"
	"time"

	"github.com/quern-io/quern/actors/stored"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/node/backups"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded/segments"
)

// maxGrains limits the number of grains that one call puts back.
const maxGrains = 100_000

// changes follows a log from the time to which grains go back, and notes what has happened to them since.
// All times are in Unix milliseconds.
type changes struct {
	kind *stored.Kind
	log  *backups.Log
	// The period has the commits after the time to, up to the time until. Their positions are above past and
	// at most end.
	to, until int64
	past, end uint64
	// If selects is set, each grain with the prefix is added when it changes in the period.
	selects bool
	prefix  string
	grains  map[string]*changed

	reached segments.Point
	clock   clock
	// latest is the time of the period's last commit.
	latest int64
}

// changed is what has happened to one grain.
type changed struct {
	// digests has those of the grain's last state and heads, or 0 if the log has had none since the time.
	digests [2]uint64
	// laterAt is the time of the last change after the period, and purgedAt that of the last purge, or 0.
	laterAt, purgedAt int64
}

// written reports whether the log has had a state or heads of the grain since the time.
func (g *changed) written() bool { return g.digests != [2]uint64{} }

// start reads the period, and whatever follows it in the log.
func (c *changes) start(ctx context.Context) error {
	present, err := c.log.End(ctx)
	if err != nil {
		return err
	}
	var until time.Time
	if c.until != math.MaxInt64 {
		until = time.UnixMilli(c.until)
	}
	c.past, c.end, err = c.log.Locate(ctx, time.UnixMilli(c.to), until, present)
	if err != nil {
		return err
	}
	c.reached = c.log.Start
	return c.readTo(ctx, present)
}

// catchUp reads the commits that have been acknowledged since the last read.
func (c *changes) catchUp(ctx context.Context) error {
	end, err := c.log.End(ctx)
	if err != nil {
		return err
	}
	return c.readTo(ctx, end)
}

func (c *changes) readTo(ctx context.Context, end uint64) (err error) {
	wanted := func(s segments.Segment) bool { return s.Last > c.past }
	c.reached, err = c.log.Skim(ctx, c.reached, end, wanted, c.take)
	return err
}

func (c *changes) take(commit segments.Commit) error {
	at := c.clock.at(commit)
	if commit.Position <= c.past {
		return nil
	}
	later := commit.Position > c.end
	if !later {
		c.latest = at
	}
	for b := range commit.Batches {
		for i := range b.Records {
			if err := c.note(&b.Records[i], at, later); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *changes) note(r *storage.Record, at int64, later bool) error {
	key, role := c.kind.Owner(r)
	if role == stored.None || role == stored.Entry {
		return nil
	}
	g := c.grains[string(key)]
	if g == nil {
		if !c.selects || later || !strings.HasPrefix(string(key), c.prefix) {
			return nil
		}
		if len(c.grains) == maxGrains {
			return failure.New(failure.Limit, "too many grains have changed: limit %d; choose a prefix of their keys, or restore the store", maxGrains)
		}
		g = new(changed)
		c.grains[string(key)] = g
	}
	if role == stored.Purge {
		g.purgedAt = at
		return nil
	}
	// A record is also written for a hold and for an index, neither of which is a change.
	digest, last := c.kind.Digest(role, r), &g.digests[role-stored.State]
	if later && digest != *last {
		g.laterAt = at
	}
	*last = digest
	return nil
}
