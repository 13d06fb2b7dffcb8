package grainstest_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

const oneDay = 24 * time.Hour

// A diary is a grain whose handlers do what a request lists, such as "append delete".
type diary struct{}

const errTorn = failure.Refusal("TORN")

var (
	writeDiary     = grains.Write[string, struct{}]("Diary", "Write")
	writeDiarySlow = grains.Write[string, struct{}]("Diary", "WriteSlow")
	readDiary      = grains.Read[struct{}, string]("Diary", "Read")
)

// diaries returns a kind whose feed has the given period, or none if that is 0. Its second feed keeps a year.
func diaries(period time.Duration) *grains.Kind {
	pages := grains.NewFeed[string]("Diary", "pages").Public()
	if period != 0 {
		pages = pages.KeepFor(period)
	}
	photos := grains.NewFeed[string]("Diary", "photos").KeepFor(365 * oneDay)
	perform := func(t grains.AnyTurn, words string) (none struct{}, err error) {
		for word := range strings.FieldsSeq(words) {
			switch word {
			case "append":
				pages.Append(t, "")
			case "flood":
				for range 10_000 {
					pages.Append(t, "")
				}
			case "photo":
				photos.Append(t, "")
			case "empty":
				pages.Trim(t, 0)
			case "cancel":
				t.Cancel("$expire:pages")
			case "replace":
				writeDiary.Send(t, t.Key(), "", grains.After(time.Hour), grains.Named("$expire:pages"))
			case "delete":
				t.Delete()
			case "purge":
				t.Purge()
			case "refuse":
				err = errTorn
			}
		}
		return none, err
	}
	return grains.New("Diary",
		grains.OnWrite(writeDiary, func(_ *diary, t *grains.Turn, words string) (struct{}, error) { return perform(t, words) }),
		grains.OnWrite(writeDiarySlow, func(_ *diary, t *grains.SlowTurn, words string) (struct{}, error) { return perform(t, words) }),
		grains.OnRead(readDiary, func(_ *diary, t *grains.View, _ struct{}) (string, error) {
			return fmt.Sprintf("%d of %d pages, %d photos", pages.Len(t), pages.Last(t), photos.Len(t)), nil
		}),
	).Keeps(pages, photos)
}

func writeIn(t *testing.T, w *grainstest.World, key, words string) {
	t.Helper()
	if _, err := writeDiary.Call(t.Context(), w, key, words); err != nil {
		t.Fatal(err)
	}
}

func wantDiary(t *testing.T, w *grainstest.World, key, want string) {
	t.Helper()
	if got, err := readDiary.Call(t.Context(), w, key, struct{}{}); !strings.HasPrefix(got, want) || err != nil {
		t.Errorf("%s has %s, %v; want %s", key, got, err, want)
	}
}

func TestEntriesExpire(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, diaries(90*oneDay))
	writeIn(t, w, "a", "append append photo")
	w.Advance(time.Second)
	writeIn(t, w, "a", "append")
	w.Advance(oneDay - time.Second)
	writeIn(t, w, "a", "append")
	w.Crash()

	w.Advance(89*oneDay - time.Millisecond)
	wantDiary(t, w, "a", "4 of 4 pages")
	w.Advance(time.Millisecond)
	wantDiary(t, w, "a", "2 of 4 pages")
	w.Advance(time.Minute - time.Millisecond) // the third entry waits for the next turn
	wantDiary(t, w, "a", "2 of 4 pages")
	w.Advance(time.Millisecond)
	wantDiary(t, w, "a", "1 of 4 pages")
	w.Advance(oneDay - time.Minute - time.Millisecond)
	wantDiary(t, w, "a", "1 of 4 pages")
	w.Advance(time.Millisecond)
	wantDiary(t, w, "a", "0 of 4 pages, 1 photos")

	writeIn(t, w, "a", "append")
	w.Advance(275 * oneDay)
	wantDiary(t, w, "a", "0 of 5 pages, 0 photos")
}

// TestExpiryOnEveryPath ends each case with one entry that is new, and looks just before and at its expiry.
func TestExpiryOnEveryPath(t *testing.T) {
	t.Parallel()
	inSteps := func(w *grainstest.World, key string, steps ...string) error {
		txn := handles.NewTxn(w, "elsewhere")
		for _, words := range steps {
			writeDiary.In(txn, key, words)
		}
		return txn.Commit(t.Context())
	}
	w := grainstest.New(t, diaries(oneDay))
	var keys []string
	for _, removal := range []string{"empty", "delete", "purge"} {
		keys = append(keys, removal, removal+" in a transaction")
		writeIn(t, w, removal, "append")
		writeIn(t, w, removal+" in a transaction", "append")
		w.Advance(time.Hour)
	}
	for _, removal := range []string{"empty", "delete", "purge"} {
		writeIn(t, w, removal, "append "+removal)
		writeIn(t, w, removal, "append")
		if err := inSteps(w, removal+" in a transaction", removal, "append"); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := writeDiarySlow.Call(t.Context(), w, "slow", "append"); err != nil {
		t.Fatal(err)
	}
	writeIn(t, w, "refused", "append")
	if err := inSteps(w, "refused", "empty append", "delete refuse"); !errors.Is(err, errTorn) {
		t.Error(err)
	}
	writeIn(t, w, "meddled", "append cancel")
	if _, err := writeDiary.Call(t.Context(), w, "meddled", "replace"); !strings.Contains(fmt.Sprint(err), "reserved prefix") {
		t.Errorf("a handler has replaced the reminder: %v", err)
	}
	keys = append(keys, "slow", "refused", "meddled")

	w.Advance(oneDay - time.Millisecond)
	for _, key := range keys {
		wantDiary(t, w, key, "1 of")
	}
	w.Advance(time.Millisecond)
	for _, key := range keys {
		wantDiary(t, w, key, "0 of")
	}
}

func TestManyEntriesExpireAtOnce(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, diaries(oneDay))
	writeIn(t, w, "a", "flood")
	w.Advance(time.Hour)
	writeIn(t, w, "a", "append")
	w.Advance(oneDay - time.Hour)
	wantDiary(t, w, "a", "1 of 10001 pages")
}

func TestPeriodIsDeclaredChangedAndRemoved(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, diaries(0))
	for range 5 {
		writeIn(t, w, "a", "append")
		w.Advance(10 * oneDay)
	}
	wantAges := func(n int) {
		t.Helper()
		w.Settle()
		wantDiary(t, w, "a", fmt.Sprint(n, " of 5"))
	}
	deploy(t, w, diaries(45*oneDay))
	wantAges(4) // 40, 30, 20 and 10 days
	deploy(t, w, diaries(35*oneDay))
	wantAges(3)
	deploy(t, w, diaries(50*oneDay))
	w.Advance(19 * oneDay)
	wantAges(3)
	w.Advance(oneDay)
	wantAges(2)
	deploy(t, w, diaries(0))
	writeIn(t, w, "b", "append")
	w.Advance(1000 * oneDay)
	wantAges(2)
	deploy(t, w, diaries(50*oneDay))
	wantAges(0)
	wantDiary(t, w, "b", "0 of 1")
}

func TestFollowersOfExpiredEntries(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, diaries(oneDay))
	writeIn(t, w, "a", "append append")
	w.Advance(time.Hour)
	writeIn(t, w, "a", "append")
	w.Advance(oneDay - time.Hour)
	first := func(after uint64) (uint64, error) {
		for e, err := range grains.NewFeed[string]("Diary", "pages").Follow(t.Context(), w, "a", after) {
			return e.Seq, err
		}
		return 0, nil
	}
	if _, err := first(1); !errors.Is(err, failure.CursorTrimmed) {
		t.Errorf("a follower that has missed an entry got %v", err)
	}
	for _, after := range []uint64{0, 2} {
		if seq, err := first(after); seq != 3 || err != nil {
			t.Errorf("after entry %d came entry %d, %v", after, seq, err)
		}
	}
}

// TestTypeCheckReadsTimesInKeys also sets the time back, which the marker of a period must not prevent.
func TestTypeCheckReadsTimesInKeys(t *testing.T) {
	t.Parallel()
	type (
		note    struct{ Text string }
		renamed struct{ Words string }
	)
	notes := grains.NewTable[time.Time, note]("Diary", "notes")
	kindWith := func(table grains.Collection) *grains.Kind {
		return grains.New("Diary", grains.OnWrite(writeDiary, func(_ *diary, t *grains.Turn, text string) (struct{}, error) {
			notes.Put(t, t.Now(), note{text})
			return struct{}{}, nil
		})).Keeps(table, grains.NewFeed[string]("Diary", "pages").KeepFor(oneDay))
	}
	w := grainstest.New(t, kindWith(notes))
	w.SetTime(time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC))
	writeIn(t, w, "a", "dear diary")
	for _, table := range []grains.Collection{
		grains.NewTable[int64, note]("Diary", "notes"),
		grains.NewTable[time.Time, renamed]("Diary", "notes"),
	} {
		if err := w.Deploy(kindWith(table)); !strings.Contains(fmt.Sprint(err), "notes") {
			t.Errorf("deploying %T: %v", table, err)
		}
	}
	deploy(t, w, kindWith(grains.NewTable[time.Time, struct{ Text, Mood string }]("Diary", "notes")))
}

func TestTablesExpire(t *testing.T) {
	t.Parallel()
	type stamp struct {
		At time.Time
		N  int
	}
	// put adds entries at some offsets from now, and returns the table's length.
	put := grains.Write[[]time.Duration, int]("Diary", "Put")
	keeping := func(period time.Duration) *grains.Kind {
		table := grains.NewTable[stamp, int]("Diary", "stamps")
		if period != 0 {
			table = table.KeepFor(period)
		}
		return grains.New("Diary", grains.OnWrite(put, func(_ *diary, t *grains.Turn, offsets []time.Duration) (int, error) {
			for i, offset := range offsets {
				table.Put(t, stamp{t.Now().Add(offset), i}, 0)
			}
			return table.Len(t), nil
		})).Keeps(table)
	}
	w := grainstest.New(t, keeping(0))
	after := func(d time.Duration, want int, offsets ...time.Duration) {
		t.Helper()
		w.Advance(d)
		if got, err := put.Call(t.Context(), w, "a", offsets); got != want || err != nil {
			t.Fatalf("got %d entries, %v; want %d", got, err, want)
		}
	}
	deploy := func(period time.Duration) {
		t.Helper()
		if err := w.Deploy(keeping(period)); err != nil {
			t.Fatal(err)
		}
	}
	after(0, 1100, make([]time.Duration, 1100)...) // more than one turn removes
	deploy(oneDay)
	after(oneDay-time.Millisecond, 1100)
	after(time.Millisecond, 0)

	after(0, 1, 100*oneDay)
	after(0, 3, time.Hour, time.Nanosecond) // each is the new first entry
	w.Crash()
	after(oneDay, 3)
	after(time.Millisecond, 2)
	after(0, 3, -2*oneDay)
	after(0, 2)
	after(time.Hour, 1)
	deploy(0)
	after(200*oneDay, 1)
}
