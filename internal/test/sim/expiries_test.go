package sim_test

import (
	"context"
	"fmt"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// expiries is the workload for feeds that expire, and for tables that have times in their keys. Each entry of a
// feed has a row in a table, which a later write deletes as part of a range once the entry has gone. No entry may
// go early, and all must go without any further write.
type expiries struct{ world *world }

const (
	logbookKeys = 4
	// The two programs have different periods, so each change of the program starts a pass.
	shortPeriod = 2 * time.Second
	longPeriod  = 5 * time.Second
)

// A logbook is the state of the kind Logbook.
type logbook struct{ Wrong string }

type logRow struct {
	At  time.Time
	Seq uint64
}

var (
	writeLogbook = grains.Write[bool, none]("Logbook", "Write") // the request asks for a refusal
	readLogbook  = grains.Read[none, logbookReport]("Logbook", "Read")
	logRows      = grains.NewTable[logRow, bool]("Logbook", "rows")
)

type logbookReport struct {
	Entries int
	Wrong   string
}

func logbookKind(upgraded bool) *grains.Kind {
	period := longPeriod
	if upgraded {
		period = shortPeriod
	}
	feed := grains.NewFeed[bool]("Logbook", "entries").KeepFor(period)
	write := func(b *logbook, t *grains.Turn, refuse bool) (none, error) {
		b.write(t, feed)
		if refuse {
			return none{}, declined
		}
		return none{}, nil
	}
	read := func(b *logbook, t *grains.View, _ none) (logbookReport, error) {
		return logbookReport{feed.Len(t), b.Wrong}, nil
	}
	return grains.New("Logbook", grains.OnWrite(writeLogbook, write), grains.OnRead(readLogbook, read)).Keeps(feed, logRows)
}

func (b *logbook) write(t *grains.Turn, feed grains.Feed[bool]) {
	seq := feed.Append(t, true)
	var oldest logRow
	for e := range feed.Backward(t) {
		oldest = logRow{e.Time, e.Seq}
		if e.Seq == seq {
			logRows.Put(t, oldest, true)
		}
	}
	for gone := range logRows.Before(t, oldest) {
		if age := t.Now().Sub(gone.At); age < shortPeriod {
			b.Wrong = fmt.Sprintf("entry %d has gone after %v", gone.Seq, age)
		}
	}
	want := logRows.Len(t) - feed.Len(t)
	if n := logRows.DeleteRange(t, logRow{}, oldest); n != want || logRows.Len(t) != feed.Len(t) {
		b.Wrong = fmt.Sprintf("%d rows were deleted instead of %d, and %d remain for %d entries", n, want, logRows.Len(t), feed.Len(t))
	}
}

func (*expiries) begin() int { return 1 }

func (*expiries) operate(k *worker) {
	k.try(func(ctx context.Context) error {
		_, err := writeLogbook.Call(ctx, k.client, fmt.Sprint("logbook", k.IntN(logbookKeys)), k.oneIn(4))
		return err
	})
	pass(k.upTo(time.Second))
}

func (l *expiries) check(c *client.Client) bool {
	return l.world.eventually("all entries have expired", func(ctx context.Context) error {
		for i := range logbookKeys {
			key := fmt.Sprint("logbook", i)
			got, err := readLogbook.Call(ctx, c, key, none{})
			if err != nil {
				return fmt.Errorf("%s: %w", key, err)
			}
			if got.Wrong != "" {
				l.world.violate("%s: %s", key, got.Wrong)
			}
			if got.Entries > 0 {
				return fmt.Errorf("%s has %d entries", key, got.Entries)
			}
		}
		return nil
	})
}
