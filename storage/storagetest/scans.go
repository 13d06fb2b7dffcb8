package storagetest

import (
	"fmt"
	"maps"
	"math/rand/v2"

	"github.com/quern-io/quern/storage"
)

func testScanOrderAndBounds(f *fixture) {
	f.raise(2, 1)
	all := map[string]string{}
	for i := range 300 {
		key := name(i * 7 % 300)
		all[key] = fmt.Sprint(i)
		f.commit(2, 1, set(key, all[key]))
	}
	for i := 0; i < 300; i += 10 {
		delete(all, name(i))
		f.commit(2, 1, del(name(i)))
	}
	ranges := [][2]string{
		{"", ""},
		{"", name(50)},
		{name(50), ""},
		{name(40), name(60)},
		{name(41), name(42)},
		{name(40), name(41)},
		{name(60), name(40)},
		{name(60), name(60)},
		{"key", "key:"},
		{"zzz", ""},
		{name(60) + "\x00", name(62)},
	}
	for _, r := range ranges {
		want := map[string]string{}
		for key, value := range all {
			if key >= r[0] && (r[1] == "" || key < r[1]) {
				want[key] = value
			}
		}
		f.want(fmt.Sprintf("scan [%q, %q)", r[0], r[1]), f.scan(2, r[0], r[1]), want)
	}
}

// testScanManyAgain scans many records repeatedly, and changes a few or many of the records
// between scans.
func testScanManyAgain(f *fixture) {
	f.raise(2, 1)
	const keys = 3000
	random := rand.New(rand.NewPCG(3, 3))
	all := map[string]string{}
	for round, changes := range []int{keys, 0, 5, 5, 300, 2500, 1, 1} {
		var records []storage.Record
		for range changes {
			key := name(random.IntN(2 * keys))
			if random.IntN(4) == 0 {
				delete(all, key)
				records = append(records, del(key))
				continue
			}
			all[key] = fmt.Sprint(round)
			records = append(records, set(key, all[key]))
		}
		f.commit(2, 1, records...)
		f.want(fmt.Sprint("scan ", round), f.scan(2, "", ""), all)
		middle := name(random.IntN(2 * keys))
		below, above := f.scan(2, "", middle), f.scan(2, middle, "")
		maps.Copy(below, above)
		f.want("the scans on both sides of "+middle, below, all)
	}
}

func testScanStops(f *fixture) {
	f.raise(2, 1)
	for i := range 20 {
		f.commit(2, 1, set(name(i), "v"))
	}
	for _, d := range f.directions() {
		n := 0
		err := d.scan(f.ctx, 2, nil, nil, func(_, _ []byte) bool {
			n++
			return n < 5
		})
		if err != nil || n != 5 {
			f.Errorf("%s called yield %d times and returned %v, want 5 calls and no error", d.name, n, err)
		}
	}
}

// testScanEndsAtEmptyKey puts the empty key at the end of a page, for all likely page sizes. A
// descending scan that took that key as its next upper bound would start again from the top.
func testScanEndsAtEmptyKey(f *fixture) {
	f.raise(2, 1)
	records := []storage.Record{set("", "v")}
	for i := range 70 {
		records = append(records, set(name(i), "v"))
	}
	f.commit(2, 1, records...)
	for i := range 70 {
		if got := f.scan(2, "", name(i)); len(got) != i+1 {
			f.Errorf("the scan returned %d records below %s, want %d", len(got), name(i), i+1)
		}
	}
}

// testScanDuringCommit commits from within a scan. For each key, the scan must see the value from
// the start of the scan or a later value.
func testScanDuringCommit(f *fixture) {
	f.raise(2, 1)
	const keys = 50
	for _, d := range f.directions() {
		for i := range keys {
			f.commit(2, 1, set(name(i), "old"))
		}
		seen := 0
		err := d.scan(f.ctx, 2, nil, nil, func(_, value []byte) bool {
			if v := string(value); v != "old" && v != "new" {
				f.Errorf("%s yielded the value %q, want \"old\" or \"new\"", d.name, v)
			}
			if seen%10 == 0 {
				f.commit(2, 1, set(name(seen), "new"), set(name(keys-1-seen), "new"))
			}
			seen++
			return true
		})
		if err != nil || seen != keys {
			f.Errorf("%s yielded %d records and returned %v, want %d records and no error", d.name, seen, err, keys)
		}
	}
	v := f.tryCommit(storage.Batch{Shard: 2, Epoch: 1, Records: []storage.Record{set("after", "x")}})
	if v.Status != storage.Done {
		f.Errorf("Commit returned %+v after the scans, want Done", v)
	}
}
