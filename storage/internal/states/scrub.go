package states

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/files"
)

const (
	// The first pass begins scrubDelay after the start, and each other one scrubEvery after the previous one began.
	scrubDelay, scrubEvery = 15 * time.Second, 24 * time.Hour
	// scrubBrief limits the first pass, unless a whole one is due. So a start does not cost a read of a large store.
	scrubBrief = time.Minute
	// scrubRate limits the bytes read per second, to 1.4 TB a day. The scrub rests after each scrubBurst bytes.
	scrubRate, scrubBurst = 16 << 20, 1 << 20
	// recheckEvery is the interval at which the files that have failed a check are read again.
	recheckEvery = time.Minute
	// scrubSaveEvery is the most progress that a crash loses, apart from the current table.
	scrubSaveEvery = 5 * time.Second

	// scrubFile holds a scrubState. It is only a hint, so it needs neither a sync nor a checksum.
	scrubFile = "SCRUB"
)

type scrubState struct {
	// Below is the number of the last table or file of the OldLog that an unfinished pass has read, or 0.
	Below uint64 `json:"below,omitempty"`
	// Due is the Unix time in milliseconds of the next whole pass. It is set if a long pass reaches the oldest table.
	Due int64 `json:"due,omitempty"`
	// Damaged has the numbers of the damaged tables.
	Damaged []uint64 `json:"damaged,omitempty"`
}

// scrubber is the state of the goroutine that reads a store's directory regularly.
type scrubber struct {
	d     *DB
	fs    vfs.FS        // limits the rate
	below uint64        // see scrubState
	due   int64         // see scrubState
	brief time.Duration // see scrubBrief
	// unread has the files, or allParts, whose check has failed without a verdict.
	unread []uint64

	saved                scrubState
	savedAt, nextRecheck time.Time
}

// newScrubber continues the work of the previous DB. Known damage is reported until a check disproves it.
func newScrubber(d *DB) *scrubber {
	s := &scrubber{d: d, brief: scrubBrief}
	content, err := files.Read(d.o.FS, d.o.FS.PathJoin(d.o.Dir, scrubFile), 1<<20)
	if err != nil || json.Unmarshal(content, &s.saved) != nil {
		s.saved = scrubState{}
	}
	s.below = s.saved.Below
	s.due = s.saved.Due
	for _, number := range s.saved.Damaged {
		err := fmt.Errorf("%w: table %s has failed its last check", files.ErrCorrupt, d.o.FS.PathJoin(d.o.Dir, tableName(number)))
		d.o.Logger.Error("the data directory is damaged", causeOf(err))
		d.mu.Lock()
		d.mu.damage[number] = err
		d.mu.Unlock()
	}
	return s
}

func (s *scrubber) run(ctx context.Context) {
	defer s.save()
	s.fs = files.Uncached(s.d.o.FS, pace(ctx))
	for next := time.Now().Add(scrubDelay); ctx.Err() == nil; {
		if !time.Now().Before(next) {
			next = s.pass(ctx)
		}
		s.recheck(ctx)
		s.save()
		wake.AfterOrSignal(min(time.Until(next), time.Until(s.nextRecheck)), s.d.found, ctx.Done())
	}
}

// pace returns a function that keeps reads below scrubRate, and refuses them once ctx has ended.
func pace(ctx context.Context) func(size int) error {
	unpaid := 0
	return func(size int) error {
		unpaid += size
		if unpaid >= scrubBurst {
			wake.After(time.Duration(unpaid)*time.Second/scrubRate, ctx.Done())
			unpaid = 0
		}
		return ctx.Err()
	}
}

// pass reads everything once, beginning where an interrupted pass has stopped. It goes from newer tables to older
// ones, so that new tables cannot keep it from the old ones, however often it is interrupted. It returns the time of
// the next pass.
func (s *scrubber) pass(ctx context.Context) (next time.Time) {
	began := time.Now()
	next = began.Add(scrubEvery)
	untilDue := time.UnixMilli(s.due).Sub(began)
	early := untilDue > 0 && untilDue <= scrubEvery // a later time is from a wrong clock
	s.savedAt = began
	order := slices.Concat([]uint64{allParts}, s.d.oldFiles(), s.d.tables())
	first := 1 + slices.IndexFunc(order[1:], func(number uint64) bool { return number < s.below })
	for _, number := range slices.Concat(order[first:], order[:first]) {
		s.check(ctx, number)
		if ctx.Err() != nil {
			return next
		}
		s.below = number
		long := time.Since(began) > s.brief
		if long && early {
			return began.Add(untilDue)
		}
		if long && number == order[len(order)-1] {
			s.due = next.UnixMilli()
		}
		s.recheck(ctx)
		if time.Since(s.savedAt) >= scrubSaveEvery {
			s.save()
		}
	}
	s.below = 0
	return next
}

func (s *scrubber) check(ctx context.Context, number uint64) {
	var err error
	switch {
	case number >= oldLogBase:
		err = s.d.checkOldFile(s.fs, number)
	case number != allParts:
		err = s.d.checkTable(ctx, s.fs, number)
	case slices.Contains(s.damaged(), allParts): // the damage may be in the OldLog
		err = s.d.checkParts(ctx, s.fs, s.d.oldFiles())
	default:
		err = s.d.checkParts(ctx, s.fs, nil)
	}
	if err != nil && !errors.Is(err, files.ErrCorrupt) && !errors.Is(err, files.ErrStopped) && ctx.Err() == nil {
		s.d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "cannot check a file for damage, retrying", causeOf(err))
		s.unread = append(s.unread, number)
	}
}

// recheck repeats the failed checks, if that is due.
func (s *scrubber) recheck(ctx context.Context) {
	if time.Now().Before(s.nextRecheck) {
		return
	}
	numbers := append(s.damaged(), s.unread...)
	s.unread = nil
	slices.Sort(numbers)
	for _, number := range slices.Compact(numbers) {
		s.check(ctx, number)
	}
	s.nextRecheck = time.Now().Add(recheckEvery)
}

func (s *scrubber) damaged() []uint64 {
	s.d.mu.Lock()
	defer s.d.mu.Unlock()
	return slices.Sorted(maps.Keys(s.d.mu.damage))
}

// save writes the state if it has changed. It leaves out allParts, which the next start reads anyway.
func (s *scrubber) save() {
	s.savedAt = time.Now()
	now := scrubState{Below: s.below, Due: s.due, Damaged: slices.DeleteFunc(s.damaged(), func(n uint64) bool { return n == allParts })}
	if (now.Below == s.saved.Below && now.Due == s.saved.Due && slices.Equal(now.Damaged, s.saved.Damaged)) || s.d.displaced() {
		return
	}
	content, _ := json.Marshal(now) // cannot fail: the state has only numbers
	fs := files.WithoutSyncs(s.d.fence.FS(s.d.o.FS))
	path := fs.PathJoin(s.d.o.Dir, scrubFile)
	if atomicfile.Write(fs, path, path+".new", bytes.NewReader(content)) == nil {
		s.saved = now
	}
}
