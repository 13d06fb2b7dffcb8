package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/text/moment"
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

	// Warnings describe what an operator should know about the result.
	Warnings []string

	log *segments.Log
	// reached is where Replay has ended.
	reached segments.Stop
	// at is the requested time, or zero for the end of the log. goal is its place in the chain of Base.
	at   time.Time
	goal segments.Goal
	// replaced is the backup that was Base before the first call of FallBack, or nil.
	replaced *Backup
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
// If the backup's own directory has no log, Plan looks for one in the directories above. For a backup in a bucket,
// the caller passes those, starting with the nearest.
//
// The plan is nil if the time is zero and there is no log. Plan returns segments.ErrUnreachable or
// segments.ErrAmbiguous, in which cases it also returns a plan for [Plan.Periods], or an error from reading the target.
func (b *Backup) Plan(ctx context.Context, at time.Time, above []Bucket) (*Plan, error) {
	target := Options{FS: b.fs, Bucket: b.bucket, Dir: b.fs.PathJoin(b.dirNearLog(ctx), "..")}
	logged, err := segments.Exist(ctx, target.place())
	if err != nil && !errors.Is(err, fs.ErrPermission) { // a single backup can be in any directory
		return nil, err
	}
	p := &Plan{Base: b, at: at, goal: segments.End()}
	if !logged && (b.named || b.list.Chain == "") {
		outer, found := b.findLog(ctx, target, above)
		switch {
		case found && (b.named || at.IsZero()):
			return p.complete(ctx, outer, false)
		case at.IsZero() && b.list.Chain == "":
			return nil, nil
		}
	}
	return p.complete(ctx, target, !b.named)
}

// dirNearLog returns the backup's directory without symbolic links, if a log is above that path. Otherwise it returns
// b.Dir, which may be a link from the target to a backup that has been moved away.
func (b *Backup) dirNearLog(ctx context.Context) string {
	if b.bucket != nil || vfs.Root(b.fs) != vfs.Default {
		return b.Dir
	}
	resolved, err := filepath.EvalSymlinks(b.Dir)
	if err != nil || resolved == b.Dir {
		return b.Dir
	}
	if _, found := b.findLog(ctx, Options{FS: b.fs, Dir: resolved}, nil); !found {
		return b.Dir
	}
	return resolved
}

// outerLevels is the number of directories above a backup's own in which a restore looks for the log.
const outerLevels = 8

// findLog returns the nearest target above the given one that has a log, and backups with the ID of b. It passes
// over those that cannot be read, since they need not belong to Quern.
func (b *Backup) findLog(ctx context.Context, target Options, above []Bucket) (_ Options, found bool) {
	for level := 0; level < outerLevels && (b.bucket == nil || level < len(above)); level++ {
		target.Dir = b.fs.PathJoin(target.Dir, "..")
		if b.bucket != nil {
			target.Bucket = above[level]
		}
		p := Plan{Base: b}
		if logged, _ := segments.Exist(ctx, target.place()); logged && p.readShelf(ctx, target) == nil && len(p.witnesses) > 0 {
			return target, true
		}
	}
	return target, false
}

// complete makes the plan for the log in a target. If chooses is set, it may replace p.Base.
func (p *Plan) complete(ctx context.Context, target Options, chooses bool) (_ *Plan, err error) {
	if err := p.readShelf(ctx, target); err != nil {
		return nil, err
	}
	p.log, err = segments.List(ctx, target.place(), segments.Point{})
	if err != nil {
		return nil, err
	}
	if b := p.Base; b.unreadable != nil && p.at.IsZero() {
		if p.log.Latest(b.list.source()).After(b.TakenAt()) { // that backup may be of a store that has replaced this one
			return p, fmt.Errorf("%w; to restore the store that had the target before, pass --at", b.unreadable)
		}
		p.warn("%v; an earlier backup and its log are used instead, so check the restored time", b.unreadable)
	}
	if len(p.all) > 0 && p.at.Equal(p.all[0].MadeAt) && p.at.Before(p.all[0].stop().Time) { // its name omits the fraction
		p.at = p.all[0].stop().Time
		p.warn("the oldest backup was taken just after the time in its name, so the restore goes to %s", moment.Format(p.at))
	}
	if chooses {
		if err := p.choose(ctx); err != nil {
			return p, err
		}
	}
	from := p.Base.stop()
	p.follows = p.Base.list.Chain != "" && (chooses || !p.at.IsZero())
	switch {
	case !p.at.IsZero() && p.at.Before(from.Time):
		return p, p.tooEarly()
	case p.follows:
		return p, p.withNextTime(p.checkLog(ctx))
	case p.at.After(from.Time):
		return p, p.withNextTime(segments.Unreachable(fmt.Errorf("%s was written without --backup-continuous", p.Base.Dir), from.Time))
	default:
		return p, nil
	}
}

func (p *Plan) warn(format string, args ...any) {
	p.Warnings = append(p.Warnings, fmt.Sprintf(format, args...))
}

func (p *Plan) tooEarly() error {
	return fmt.Errorf("%w: the first time that can be reached is %s, the time of %s", segments.ErrUnreachable, moment.Format(p.Base.stop().Time), p.Base.Dir)
}

// withNextTime adds the end of a gap to the error for a time within that gap. The backup there may be only a moment
// later, and have far more writes than the start of the gap.
func (p *Plan) withNextTime(err error) error {
	if p.at.IsZero() || !errors.Is(err, segments.ErrUnreachable) {
		return err
	}
	for _, b := range p.all {
		if next := b.stop().Time; next.After(p.at) {
			return fmt.Errorf("%w; after the gap, %s can be reached, the time of %s", err, moment.Format(moment.Ceil(next)), b.Dir)
		}
	}
	return err
}

// checkLog sets p.goal, and checks that exactly one history leads there, before the backup is downloaded.
func (p *Plan) checkLog(ctx context.Context) (err error) {
	if !p.at.IsZero() {
		p.goal, err = p.log.Locate(ctx, p.Base.stop(), p.at)
		if err != nil {
			return err
		}
	}
	if p.goal.Doubt != nil {
		p.warn("writes from just before the time may be missing: %v", p.goal.Doubt)
	}
	for p.Base.list.Position > p.goal.Position {
		earlier := p.earlier()
		if earlier == nil {
			return p.tooEarly()
		}
		p.Base = earlier
	}
	reached, err := p.log.Follow(ctx, p.Base.stop(), p.goal, nil)
	if err := p.checkWriters(ctx, reached); err != nil {
		return err
	}
	// An idle store ships nothing, but a later backup can show that it was idle.
	idle := func(b *Backup) bool {
		later := b.stop()
		return later.Chain == reached.Chain && later.Position <= reached.Position && !later.Time.Before(p.at) &&
			time.Until(later.Time) <= segments.ClockSlack
	}
	if errors.Is(err, segments.ErrUnreachable) && !p.at.IsZero() && slices.ContainsFunc(p.all, idle) {
		err = nil
	}
	p.goal.Position = reached.Position
	return err
}

// checkWriters checks that no other copy of the store has a claim to the stop that the plan reaches.
func (p *Plan) checkWriters(ctx context.Context, reached segments.Stop) error {
	from := p.Base.stop()
	err := p.log.CheckWriters(ctx, from.Chain, reached.Position)
	if fork, ok := errors.AsType[*segments.Fork](err); ok {
		if !p.at.IsZero() && reached.Position == from.Position { // the backup alone is of one history
			return nil
		}
		return segments.Unreachable(fmt.Errorf("%w; to restore one copy, move away the other's backups, and the segments whose names end with its tag", fork),
			slices.MaxFunc([]time.Time{fork.Common.Time, from.Time}, time.Time.Compare))
	}
	if err != nil || p.Base.named {
		return err
	}
	if other := p.log.Latest(from.Source()); p.at.IsZero() && other.Sub(from.Time) > segments.ClockSlack {
		p.warn("another copy of the store has written to the target until %s, and this restore lacks its writes and purges", moment.Format(other))
	}
	rivals, err := p.log.Rivals(ctx, from, p.at)
	for _, rival := range rivals {
		other := "log/" + rival.Chain + ", which has no backup"
		for _, b := range p.all {
			if b.list.Chain == rival.Chain && b.list.Position <= rival.Position && !b.TakenAt().After(rival.Time) {
				other = b.Dir + " --at " + moment.Format(rival.Time)
			}
		}
		if rival.Concurrent {
			return fmt.Errorf("%w: the target has two histories of the store for the same time, as from a machine and its clone: restore either %s, or %s --at %s",
				segments.ErrAmbiguous, other, p.Base.Dir, moment.Format(reached.Time))
		}
		p.warn("the store was rolled back or cloned, and this restore lacks the writes and purges of its other history: %s", other)
	}
	return err
}

// earlier returns the good backup that precedes p.Base in its chain. It returns nil if there is none, or if the
// operator has named p.Base.
func (p *Plan) earlier() *Backup {
	for _, b := range slices.Backward(p.all) {
		if !p.Base.named && !b.archived && filepath.Base(b.Dir) < filepath.Base(p.Base.Dir) && b.list.Chain == p.Base.list.Chain && b.list.Position <= p.Base.list.Position {
			return b
		}
	}
	return nil
}

// FallBack returns a plan with the same result that begins with an earlier backup, because p.Base has the given
// damage. It returns nil if the log leads from no such backup to p.Base.
func (p *Plan) FallBack(ctx context.Context, damage error) *Plan {
	next := *p
	next.Base = p.earlier()
	if !p.follows || next.Base == nil {
		return nil
	}
	next.replaced = cmp.Or(p.replaced, p.Base)
	if _, err := p.log.Follow(ctx, next.Base.stop(), segments.Goal{Position: next.replaced.list.Position}, nil); err != nil {
		return nil
	}
	next.warn("%v; an earlier backup and the log have replaced it without loss", damage)
	return &next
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
		beyond := segments.End()
		beyond.Time = plain.Time.Add(time.Millisecond)
		_, err := p.log.Follow(ctx, b.stop(), beyond, nil)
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
// an error of the target or the store. The progress counts segments.
func (p *Plan) Replay(ctx context.Context, store storage.Store, purges Purges, progress func(done, total int64)) (out Outcome, err error) {
	p.log.Progress = progress
	var to *segments.Replayer
	if store != nil {
		to, err = segments.NewReplayer(ctx, store)
		if err != nil {
			return out, err
		}
	}
	reached := p.Base.stop()
	if l := p.Base.list; segments.IsChain(l.Elsewhere) {
		reached.Point = segments.Point{Chain: l.Elsewhere, Position: l.Position}
	}
	if p.follows {
		reached, err = p.log.Follow(ctx, reached, p.goal, func(c segments.Commit) error {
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
	if p.replaced != nil && reached.Before(p.replaced.Point()) {
		return out, segments.Unreachable(fmt.Errorf("the log does not lead to %s", p.replaced.Dir), reached.Time)
	}
	out.At = reached.Time
	p.reached = reached
	if !p.at.IsZero() {
		out.At = p.at
	}
	out.Incomplete, err = p.goesBeyondLog(ctx, reached)
	if err != nil {
		return out, err
	}
	for _, from := range p.leftOut(reached) {
		rest, err := p.log.Survey(ctx, from, purges.Marks, func(shard uint32, mark []byte) error {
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

// Follows reports whether the restore applies a log to Base. p may be nil.
func (p *Plan) Follows() bool { return p != nil && p.follows }

// Tail returns the rest of the log, after Replay has succeeded.
func (p *Plan) Tail() *segments.Tail { return p.log.Tail(p.reached) }

// leftOut returns where the logs begin that a restore leaves out: that of the restored store, and those
// of the stores that have taken the target over since.
func (p *Plan) leftOut(reached segments.Stop) []segments.Stop {
	stops := []segments.Stop{reached}
	for _, b := range p.witnesses {
		source := b.list.source()
		known := slices.ContainsFunc(stops, func(s segments.Stop) bool { return s.Source() == source })
		if !known && b.MadeAt.After(p.Base.MadeAt) {
			stops = append(stops, segments.Stop{Point: segments.Start(source)})
		}
	}
	return stops
}

// goesBeyondLog reports whether a later backup shows commits to which the log does not lead from a stop. That
// is true of any other store, which had no log between its restore and its first backup.
func (p *Plan) goesBeyondLog(ctx context.Context, from segments.Stop) (bool, error) {
	later := slices.DeleteFunc(slices.Clone(p.witnesses), func(b *Backup) bool { return !b.MadeAt.After(p.Base.MadeAt) })
	if len(later) == 0 || !segments.IsChain(from.Chain) {
		return len(later) > 0, nil
	}
	end, err := p.log.Follow(ctx, from, segments.End(), nil)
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
func (p *Plan) Periods(ctx context.Context, progress func(done, total int64)) (periods []Period, err error) {
	p.log.Progress = progress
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
			reached, err = p.log.Verify(ctx, from)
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
