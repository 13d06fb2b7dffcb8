package programs_test

import (
	"encoding/json"
	"fmt"
	"math/big"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	_ "time/tzdata"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// The model knows neither Go's memory nor time zones. The programs of this file use both carelessly, and each is compared
// with itself: with and without a restart after every call, and on machines in two zones.

type (
	diary struct {
		Limits  map[string]int
		Entries []*diaryEntry
		Latest  *diaryEntry
		Tags    []string       `json:",omitempty"`
		Counts  map[string]int `json:",omitempty"`
		Total   *big.Int
		Raw     json.RawMessage
		Times   []time.Time
		PerDay  map[time.Time]int
	}
	diaryEntry struct {
		Count int
		Tags  []string
	}
	// diaryCall selects one of the changes.
	diaryCall struct {
		Change int
		At     time.Time
	}
)

var (
	changeDiary = grains.Write[diaryCall, none]("Diary", "Change")
	changeLater = grains.Write[diaryCall, none]("Diary", "ChangeSlowly")
	tickDiary   = grains.Write[none, none]("Diary", "Tick")
	showDiary   = grains.Read[none, string]("Diary", "Show")
	diaryFeed   = grains.NewFeed[time.Time]("Diary", "times")
)

// diaryChanges returns what a handler can do. The changes share variables, which they only assign to states.
func diaryChanges(zone *time.Location) []func(d *diary, t grains.AnyTurn, at time.Time) {
	limits, first, tags, total := map[string]int{"seats": 5}, &diaryEntry{}, make([]string, 1, 8), big.NewInt(1)
	return []func(d *diary, t grains.AnyTurn, at time.Time){
		func(d *diary, _ grains.AnyTurn, _ time.Time) { d.Limits, d.Total = limits, total },
		func(d *diary, _ grains.AnyTurn, _ time.Time) { d.Counts = d.Limits },
		func(d *diary, _ grains.AnyTurn, _ time.Time) { d.Latest, d.Entries = first, append(d.Entries, first) },
		func(d *diary, _ grains.AnyTurn, _ time.Time) { d.Tags = tags },
		func(d *diary, _ grains.AnyTurn, _ time.Time) { d.Tags = append(d.Tags, fmt.Sprint(len(d.Times))) },
		func(d *diary, _ grains.AnyTurn, _ time.Time) { d.Tags, d.Counts = []string{}, map[string]int{} },
		func(d *diary, _ grains.AnyTurn, _ time.Time) {
			d.Entries = append(d.Entries, &diaryEntry{Tags: d.Tags})
		},
		func(d *diary, _ grains.AnyTurn, _ time.Time) { slices.Reverse(d.Entries) },
		func(d *diary, _ grains.AnyTurn, _ time.Time) { *d = diary{Limits: map[string]int{}} },
		func(d *diary, _ grains.AnyTurn, _ time.Time) { d.Raw = json.RawMessage(`[ 1 ]`) },
		func(d *diary, _ grains.AnyTurn, _ time.Time) {
			for key := range d.Limits {
				d.Limits[key]++
			}
			for i := range d.Tags {
				d.Tags[i] += "+"
			}
			if d.Latest != nil {
				d.Latest.Count++
			}
			if d.Total != nil {
				d.Total.Add(d.Total, d.Total)
			}
		},
		func(d *diary, t grains.AnyTurn, at time.Time) {
			d.Times = append(d.Times, at, t.Now(), t.Now().In(zone))
		},
		func(_ *diary, t grains.AnyTurn, at time.Time) { diaryFeed.Append(t, at) },
		func(d *diary, t grains.AnyTurn, _ time.Time) {
			if d.PerDay == nil {
				d.PerDay = make(map[time.Time]int)
			}
			d.PerDay[t.Now().Truncate(24*time.Hour)]++
		},
		func(_ *diary, t grains.AnyTurn, _ time.Time) {
			tickDiary.Send(t, t.Key(), none{}, grains.Named("tick"), grains.Cron("*/5 * * * *", zone))
		},
	}
}

// show returns all that a handler can see.
func (d *diary) show(v *grains.View, _ none) (string, error) {
	text := fmt.Sprintf("%#v %#v %#v %#v %v %q %v", d.Limits, d.Latest, d.Tags, d.Counts, d.Total, d.Raw, d.PerDay)
	for _, e := range d.Entries {
		text += fmt.Sprintf(" %#v", e)
	}
	times := append(slices.Clone(d.Times), v.Now())
	for e := range diaryFeed.After(v, 0) {
		times = append(times, e.Time, e.Value)
	}
	for _, at := range times {
		text += fmt.Sprint(" ", at, " ", at.AddDate(0, 6, 0))
	}
	return text, nil
}

// runDiaries runs the program of a seed, and returns what it has seen after each call.
func runDiaries(t *testing.T, seed uint64, zone *time.Location, restarts bool) (seen []string) {
	t.Helper()
	changes := diaryChanges(zone)
	kind := grains.New("Diary",
		grains.OnRead(showDiary, (*diary).show),
		grains.OnWrite(changeDiary, func(d *diary, t *grains.Turn, in diaryCall) (none, error) {
			changes[in.Change](d, t, in.At)
			return none{}, nil
		}),
		grains.OnWrite(changeLater, func(d *diary, t *grains.SlowTurn, in diaryCall) (none, error) {
			changes[in.Change](d, t, in.At)
			return none{}, nil
		}),
		grains.OnWrite(tickDiary, func(d *diary, t *grains.Turn, _ none) (none, error) {
			d.Times = append(d.Times, t.Due())
			return none{}, nil
		}),
	).Keeps(diaryFeed)

	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(origin))
		r, n := rand.New(rand.NewPCG(seed, 0)), testnode.New(t)
		n.Deploy(kind)
		for i := range 24 {
			bubble.Pass(time.Until(origin.Add(time.Duration(i)*time.Minute + 10*time.Second))) // a restart takes time
			key, in := keys[r.IntN(2)], diaryCall{r.IntN(len(changes)), origin.In(zone)}
			var err error
			switch r.IntN(4) {
			case 0:
				_, err = changeLater.Call(t.Context(), n, key, in)
			case 1:
				txn := handles.NewTxn(n, key)
				changeDiary.In(txn, key, in)
				err = txn.Commit(t.Context())
			default:
				_, err = changeDiary.Call(t.Context(), n, key, in)
			}
			if restarts {
				n.Deploy(kind)
			}
			bubble.Pass(time.Until(origin.Add(time.Duration(i)*time.Minute + 40*time.Second)))
			for _, key := range keys[:2] {
				text, unread := showDiary.Call(t.Context(), n, key, none{})
				if err != nil || unread != nil {
					t.Fatalf("call %d: %v, %v", i, err, unread)
				}
				seen = append(seen, fmt.Sprintf("after change %d, %s has %s", in.Change, key, text))
			}
		}
	})
	return seen
}

// TestProgramsWithReloadsAndZones is not parallel, because it changes the zone of the process.
func TestProgramsWithReloadsAndZones(t *testing.T) {
	zone, err := time.LoadLocation("Australia/Adelaide") // it has daylight saving time, and its offsets are not whole hours
	if err != nil {
		t.Fatal(err)
	}
	defer func(own *time.Location) { time.Local = own }(time.Local)
	for seed := range seeds.Each(t, tier.Size(6, 300)) {
		time.Local = time.FixedZone("UTC", 0)
		want := runDiaries(t, seed, zone, false)
		for _, c := range []struct {
			local    *time.Location
			restarts bool
		}{{time.Local, true}, {new(*zone), false}, {new(*zone), true}} {
			time.Local = c.local
			for i, got := range runDiaries(t, seed, zone, c.restarts) {
				if got != want[i] {
					t.Fatalf("on a machine in %v, with restarts %t:\n%s\nin UTC without restarts:\n%s", c.local, c.restarts, got, want[i])
				}
			}
		}
	}
}
