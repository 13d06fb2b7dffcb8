//go:build long && linux

package peers

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/keyspace"
)

// The records are four times as large as the memory of each system.
const (
	ycsbMemory  = 256 << 20
	ycsbRecords = 4 * ycsbMemory / (fields * fieldSize)

	fields      = 10
	fieldSize   = 100
	longestScan = 100
	shards      = 64 // a node's default

	cacheFillingReads = 40_000
)

const (
	ycsbA       = "YCSB A: 50% updates"
	ycsbB       = "YCSB B: 5% updates"
	ycsbC       = "YCSB C: reads"
	ycsbE       = "YCSB E: scans"
	ycsbTaggedE = "YCSB E: scans within a tag"
	ycsbF       = "YCSB F: 50% read, then update"
)

// measureYCSB runs the core workloads of the Yahoo! Cloud Serving Benchmark (Cooper et al., SoCC 2010), except D.
//
// A record has ten fields of 100 random characters, and is a grain or a row. An update changes one field, without an
// idempotency key. In E, 95% of the operations scan 1 to 100 records in the order of their keys, and the others insert
// one. Each shard has one tag, and PostgreSQL runs the same query with and without it. The generator is not YCSB's
// own, and never draws the key of a record that E has inserted.
//
// Both stores are loaded without the limit on memory, compacted or vacuumed, and restarted with empty caches. A quarter
// of PostgreSQL's memory is for shared_buffers. The workloads then run one after another on the same data.
func measureYCSB(t *trial) {
	records := ycsbRecords / t.divisor
	ours, theirs := t.limitMemory("node", ycsbMemory), t.limitMemory("postgres", ycsbMemory)
	postgres, rows := t.loadPostgres(records, theirs)
	node, states := t.loadNode(records, ours)

	ctx := t.Context()
	type operation func(u users, record int, chance *rand.Rand) error
	read := func(u users, record int, _ *rand.Rand) error { return u.read(ctx, keyOf(record)) }
	update := func(u users, record int, chance *rand.Rand) error {
		return u.update(ctx, keyOf(record), change{chance.IntN(fields), randomField()})
	}
	readAndUpdate := func(u users, record int, chance *rand.Rand) error {
		return errors.Join(read(u, record, chance), update(u, record, chance))
	}
	insert := func(u users, _ int, chance *rand.Rand) error {
		return u.insert(ctx, keyOf(records+chance.IntN(math.MaxInt-records)), randomUser())
	}
	scan := func(u users, record int, chance *rand.Rand) error {
		return u.scan(ctx, keyOf(record), "", 1+chance.IntN(longestScan))
	}
	scanTag := func(u users, record int, chance *rand.Rand) error {
		return u.scan(ctx, keyOf(record), tags[record%shards], 1+chance.IntN(longestScan))
	}
	mix := func(reading operation, writes float64, writing operation) []figures.Contender {
		on := func(u users) figures.Step {
			return func(_ int, chance *rand.Rand) (int, error) {
				record := int(scramble(zipfRank(chance.Float64())) % uint64(records))
				if chance.Float64() < writes {
					return 1, writing(u, record, chance)
				}
				return 1, reading(u, record, chance)
			}
		}
		return []figures.Contender{postgres.doing(on(rows)), node.doing(on(states))}
	}

	for _, c := range mix(read, 0, nil) {
		must(t, t.meter.WarmUp(figures.Load{Callers: callers, WarmUp: t.scaled(cacheFillingReads)}, c))
	}
	load := func(name string) figures.Load { return figures.Load{Name: name} }
	t.compare(load(ycsbA), mix(read, 0.5, update)...)
	t.compare(load(ycsbB), mix(read, 0.05, update)...)
	t.compare(load(ycsbC), mix(read, 0, nil)...)
	t.compare(load(ycsbF), mix(read, 0.5, readAndUpdate)...)
	scans := func(name string) figures.Load { return figures.Load{Name: name, WarmUp: 2 * callers} }
	t.compare(scans(ycsbE), mix(scan, 0.05, insert)...)
	t.compare(scans(ycsbTaggedE), mix(scanTag, 0.05, insert)...)
}

// As in YCSB, ranks follow Zipf's distribution over a fixed number of items, and are then scrambled onto the records.
const (
	zipfItems = 1e10
	zipfSkew  = 0.99
	zipfSum   = 26.469028 // of 1/n^zipfSkew over all items
)

// zipfRank maps a uniform number in [0, 1) to a rank, counted from 0 (Gray et al., SIGMOD 1994).
func zipfRank(u float64) uint64 {
	firstTwo := (1 + math.Pow(2, -zipfSkew)) / zipfSum
	if u < firstTwo {
		return uint64(u * zipfSum)
	}
	eta := (1 - math.Pow(2/zipfItems, 1-zipfSkew)) / (1 - firstTwo)
	return uint64(zipfItems * math.Pow(1-eta*(1-u), 1/(1-zipfSkew)))
}

func TestZipfRank(t *testing.T) {
	t.Parallel()
	var below float64 // the probability of the lower ranks
	for rank := range 100_000 {
		weight := math.Pow(float64(rank+1), -zipfSkew) / zipfSum
		got := zipfRank(below + weight/2)
		if math.Abs(float64(got)-float64(rank)) > math.Round(float64(rank)/4) { // the method is an approximation
			t.Fatalf("got the rank %d, want about %d", got, rank)
		}
		below += weight
	}
}

func scramble(n uint64) uint64 {
	h := fnv.New64a()
	_, _ = h.Write(binary.LittleEndian.AppendUint64(nil, n))
	return h.Sum64()
}

// tags has a tag for each shard.
var tags = func() (tags [shards]string) {
	for n := 0; slices.Contains(tags[:], ""); n++ {
		tag := strconv.Itoa(n)
		tags[keyspace.Shard("{"+tag+"}", shards)] = tag
	}
	return tags
}()

// keyOf ends a key with its tag, so that neighboring keys are in different shards, as they are without tags.
func keyOf(record int) string {
	return "user" + strconv.FormatUint(scramble(uint64(record)), 10) + "{" + tags[record%shards] + "}"
}

func randomField() string {
	random := make([]byte, 0, fieldSize)
	for base64.RawURLEncoding.EncodedLen(len(random)) < fieldSize {
		random = binary.LittleEndian.AppendUint64(random, rand.Uint64())
	}
	return base64.RawURLEncoding.EncodeToString(random)[:fieldSize]
}

func randomUser() (u user) {
	for i := range u.Fields {
		u.Fields[i] = randomField()
	}
	return u
}
