package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/quern-io/quern/internal/moment"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded/segments"
)

// This file combines the backups of a target with its log; see package segments.

// place returns the target as a place for segments.
func (o Options) place() segments.Place {
	if o.Bucket != nil {
		return o.Bucket
	}
	return segments.Dir{FS: o.FS, Path: o.Dir}
}

// Log returns the place of the store's log in the target that o names, and the source of that log.
func Log(store storage.Info, o Options) (_ segments.Place, source string) {
	own := o.headerOf(store)
	return o.withDefaults().place(), own.source()
}

func (h *header) source() string { return segments.Source(h.Cluster, h.Source) }

// Point returns the backup's place in the log, or no point if it was written without a log.
func (b *Backup) Point() segments.Point {
	return segments.Point{Chain: b.list.Chain, Position: b.list.Position}
}

// stop returns the backup's point, or else the start of its source, and the time of the data in it.
func (b *Backup) stop() segments.Stop {
	if b.list.Chain == "" {
		return segments.Stop{Point: segments.Start(b.list.source()), Time: b.StartedAt}
	}
	return segments.Stop{Point: b.Point(), Time: b.list.TakenAt}
}

// Base returns the point of the store's newest good backup that has one, or no point. It returns ErrOther
// if the target that o names belongs to another store, which o does not take over.
func Base(ctx context.Context, store storage.Info, o Options) (segments.Point, error) {
	o = o.withDefaults()
	s, err := openShelf(ctx, o)
	if err != nil {
		return segments.Point{}, err
	}
	w := writer{Options: o, header: o.headerOf(store)}
	owned := false
	for _, name := range slices.Backward(s.names()) {
		b, good, err := s.inspect(ctx, name)
		if err != nil {
			return segments.Point{}, err
		}
		if !good {
			continue
		}
		if !owned {
			if err := w.admit(&b.list.header, o.place().String(), b.Dir); err != nil {
				return segments.Point{}, err
			}
			owned = true
		}
		if !b.archived && b.Point().Source() == w.header.source() {
			return b.Point(), nil
		}
	}
	return segments.Point{}, nil
}

// Plan describes a restore: a backup, and the part of the log that follows it.
type Plan struct {
	// Base is the backup with which the restore begins.
	Base *Backup

	place segments.Place
	// at is the requested time, or zero for the end of the log. until is the same, or an earlier time
	// after which the store did not change until at.
	at, until time.Time
	// follows is false if the restore ends with Base.
	follows bool
	// all holds the good backups of all stores with the ID of Base, oldest first.
	all []*Backup
	// witnesses also holds the damaged and unfinished ones. Each shows that its store existed at its time.
	witnesses []*Backup
}

// Plan decides how to restore the store as it was at a time. A zero time stands for the latest one. If b
// was found by its own name, the plan begins with it, and a zero time stands for the time of b. Otherwise
// the plan may begin with any backup of the same target.
//
// The plan is nil if the time is zero and the target has no log. Plan returns segments.ErrUnreachable, in
// which case it also returns a plan for [Plan.Periods], or an error from reading the target.
func (b *Backup) Plan(ctx context.Context, at time.Time) (*Plan, error) {
	target := Options{FS: b.fs, Bucket: b.bucket, Dir: b.fs.PathJoin(b.Dir, "..")}
	p := &Plan{Base: b, place: target.place(), at: at, until: at}
	if at.IsZero() && b.list.Chain == "" {
		found, err := segments.Exist(ctx, p.place)
		if !found && (err == nil || errors.Is(err, fs.ErrPermission)) { // a single backup can be in any directory
			return nil, nil
		}
	}
	if err := p.readShelf(ctx, target); err != nil {
		return nil, err
	}
	if !b.named {
		if err := p.choose(ctx); err != nil {
			return p, err
		}
	}
	from := p.Base.stop()
	p.follows = p.Base.list.Chain != "" && (!b.named || !at.IsZero())
	switch {
	case !at.IsZero() && at.Before(from.Time):
		return p, fmt.Errorf("%w: the first time that can be reached is %s, the time of %s", segments.ErrUnreachable, moment.Format(from.Time), p.Base.Dir)
	case p.follows:
		return p, p.checkLog(ctx)
	case at.After(from.Time):
		return p, segments.Unreachable(fmt.Errorf("%s was written without --backup-continuous", p.Base.Dir), from.Time)
	default:
		return p, nil
	}
}

// checkLog checks that the keys of the log lead to p.at, before anything is downloaded.
func (p *Plan) checkLog(ctx context.Context) error {
	reached, err := segments.Follow(ctx, p.place, p.Base.stop(), p.at, nil)
	// An idle store ships nothing, but a later backup can show that it was idle.
	idle := func(b *Backup) bool {
		later := b.stop()
		return later.Chain == reached.Chain && later.Position <= reached.Position && !later.Time.Before(p.at)
	}
	if errors.Is(err, segments.ErrUnreachable) && !p.at.IsZero() && slices.ContainsFunc(p.all, idle) {
		p.until = reached.Time
		return nil
	}
	return err
}

func (p *Plan) readShelf(ctx context.Context, target Options) error {
	s, err := openShelf(ctx, target)
	if err != nil {
		return err
	}
	for _, name := range s.names() {
		b, good, err := s.inspect(ctx, name)
		if err != nil && !errors.Is(err, ErrNewer) {
			return err
		}
		if b == nil || b.list.Cluster != p.Base.list.Cluster {
			continue
		}
		p.witnesses = append(p.witnesses, b)
		if good {
			p.all = append(p.all, b)
		}
	}
	return nil
}

// choose sets p.Base to the best backup for p.at, or to the oldest one if all are too late.
func (p *Plan) choose(ctx context.Context) error {
	early := p.all
	if !p.at.IsZero() && len(p.all) > 0 {
		early = slices.DeleteFunc(slices.Clone(p.all), func(b *Backup) bool { return b.stop().Time.After(p.at) })
		p.Base = p.all[0]
		if len(early) > 0 {
			p.Base = early[len(early)-1]
		}
	}
	if p.Base.list.Chain != "" {
		return nil
	}
	// A backup without a point comes from a stopped node, or from one that ships no log. The log of an
	// earlier backup may lead beyond it.
	plain := p.Base.stop()
	for _, b := range slices.Backward(early) {
		if b.Point().Source() != plain.Source() {
			continue
		}
		_, err := segments.Follow(ctx, p.place, b.stop(), plain.Time.Add(time.Millisecond), nil)
		if errors.Is(err, segments.ErrUnreachable) {
			return nil
		}
		p.Base = b
		return err
	}
	return nil
}

// Purges tells a restore how to repeat the purges that it leaves out.
type Purges struct {
	// Marks is the prefix of the keys of the records that purges write; see segments.Config.Marks.
	Marks []byte
	// Repeat returns the record that repeats the purge that has written a key.
	Repeat func(mark []byte) storage.Record
}

// Outcome describes what a plan has done with the log.
type Outcome struct {
	// At is the time that was restored.
	At time.Time
	// Replayed counts the commits between the backup and that time, and LeftOut those after it.
	// Purges counts the purges among the latter.
	Replayed, LeftOut, Purges int64
	// Incomplete is set if the log lacks any part of what has happened after that time, in this store or
	// in one that has replaced it. The last two counts may then be too low.
	Incomplete bool
}

// Replay applies the log to a store that has been restored from p.Base, and has the store repeat the
// later purges. If the store is nil, Replay only verifies the log. It returns segments.ErrUnreachable, or
// an error of the target or the store.
func (p *Plan) Replay(ctx context.Context, store storage.Store, purges Purges) (out Outcome, err error) {
	var to *segments.Replayer
	if store != nil {
		to, err = segments.NewReplayer(ctx, store)
		if err != nil {
			return out, err
		}
	}
	reached := p.Base.stop()
	if p.follows {
		reached, err = segments.Follow(ctx, p.place, reached, p.until, func(c segments.Commit) error {
			out.Replayed++
			if to == nil {
				return nil
			}
			return to.Add(ctx, c)
		})
		if err != nil {
			return out, err
		}
	}
	out.At = reached.Time
	if !p.at.IsZero() {
		out.At = p.at
	}
	out.Incomplete, err = p.goesBeyondLog(ctx, reached)
	if err != nil {
		return out, err
	}
	for _, from := range p.leftOut(reached) {
		rest, err := segments.Survey(ctx, p.place, from, purges.Marks, func(shard uint32, mark []byte) error {
			out.Purges++
			if to == nil {
				return nil
			}
			return to.Put(ctx, shard, purges.Repeat(mark))
		})
		if err != nil {
			return out, err
		}
		out.LeftOut += rest.Commits
		out.Incomplete = out.Incomplete || rest.Incomplete
	}
	if to == nil {
		return out, nil
	}
	return out, to.Flush(ctx)
}

// leftOut returns where the logs begin that a restore leaves out: that of the restored store, and those
// of the stores that have taken the target over since.
func (p *Plan) leftOut(reached segments.Stop) []segments.Stop {
	stops := []segments.Stop{reached}
	for _, b := range p.witnesses {
		source := b.list.source()
		known := slices.ContainsFunc(stops, func(s segments.Stop) bool { return s.Source() == source })
		if !known && b.MadeAt.After(p.Base.MadeAt) {
			stops = append(stops, segments.Stop{Point: segments.Start(source), Time: reached.Time})
		}
	}
	return stops
}

// goesBeyondLog reports whether a later backup shows commits to which the log does not lead from a stop. That
// is true of any other store, which had no log between its restore and its first backup.
func (p *Plan) goesBeyondLog(ctx context.Context, from segments.Stop) (bool, error) {
	later := slices.DeleteFunc(slices.Clone(p.witnesses), func(b *Backup) bool { return !b.MadeAt.After(p.Base.MadeAt) })
	if len(later) == 0 || p.Base.list.Chain == "" {
		return len(later) > 0, nil
	}
	end, err := segments.Follow(ctx, p.place, from, time.Time{}, nil)
	if err != nil && !errors.Is(err, segments.ErrUnreachable) {
		return false, err
	}
	return slices.ContainsFunc(later, func(b *Backup) bool {
		at := b.stop()
		if b.list.Chain == "" {
			return at.Source() != end.Source() || at.Time.After(end.Time)
		}
		return at.Chain != end.Chain || at.Position > end.Position
	}), nil
}

// Period is a range of times that can be restored, including both ends.
type Period struct{ From, To time.Time }

// Periods returns the times that can be restored from the target, in order. It reads the whole log, but
// not the files of the backups.
func (p *Plan) Periods(ctx context.Context) (periods []Period, err error) {
	var reached segments.Stop
	for _, b := range p.all {
		from := b.stop()
		switch {
		case b.list.Chain == "":
			reached = from
		case from.Chain == reached.Chain && from.Position <= reached.Position:
			reached.Time = time.UnixMilli(max(reached.Time.UnixMilli(), from.Time.UnixMilli()))
			periods[len(periods)-1].To = reached.Time
			continue
		default:
			reached, err = segments.Verify(ctx, p.place, from)
			if err != nil {
				return nil, err
			}
		}
		periods = append(periods, Period{From: from.Time, To: reached.Time})
	}
	return merge(periods), nil
}

// merge sorts periods, and joins those that overlap.
func merge(periods []Period) (merged []Period) {
	slices.SortFunc(periods, func(a, b Period) int { return cmp.Or(a.From.Compare(b.From), a.To.Compare(b.To)) })
	for _, next := range periods {
		last := len(merged) - 1
		switch {
		case last < 0 || next.From.After(merged[last].To):
			merged = append(merged, next)
		case next.To.After(merged[last].To):
			merged[last].To = next.To
		}
	}
	return merged
}
