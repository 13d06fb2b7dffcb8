package segments

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base32"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unique"

	"github.com/cespare/xxhash/v2"
)

const (
	// root is the directory of all segments.
	root = "log/"
	// untilForm is the layout of Segment.Until in a key.
	untilForm = "20060102T150405.000Z"
	// groupBits is the number of a position's bits that do not select the directory.
	groupBits = 16
	chainForm = `[0-9a-f]{16}/[0-9a-f]{8}-[a-z2-7]{8}`
)

var (
	chainPattern = regexp.MustCompile(`^` + chainForm + `$`)
	keyPattern   = regexp.MustCompile(`^` + root + `(` + chainForm + `)/[0-9a-f]{12}/` +
		`([0-9a-f]{16})-([0-9a-f]{16})-([0-9T.]+Z)-([0-9]+)-([0-9]+)-([a-z2-7]{8})$`)
)

// Source returns the name under which a store keeps its chains, given the store's ID and the text that
// tells it from its copies.
func Source(id, instance string) string {
	return fmt.Sprintf("%016x", xxhash.Sum64String(id+" "+instance))
}

// IsChain reports whether name has the form of the name of a chain.
func IsChain(name string) bool { return chainPattern.MatchString(name) }

// nextChain returns a new name for a chain that sorts after previous, which may be empty. The 32 bits
// of the number last for 136 years even if every segment begins a chain; see shipEvery.
func nextChain(source, previous string) string {
	var number uint64
	if previous != "" {
		number, _ = strconv.ParseUint(previous[len(source)+1:][:8], 16, 32) // cannot fail for the name of a chain
	}
	return fmt.Sprintf("%s/%08x-%s", source, number+1, newTag())
}

// firstChain returns the name of the first chain of a store with replicas, which may all begin it at once.
func firstChain(source string) string {
	return source + "/00000001-" + strings.ToLower(base32.StdEncoding.EncodeToString([]byte(source))[:8])
}

func newTag() string { return strings.ToLower(rand.Text()[:8]) }

// Point is a position in a chain. The zero value is no point.
type Point struct {
	Chain    string
	Position uint64
}

// Start returns a point that is in no chain, but precedes all chains of a source.
func Start(source string) Point { return Point{Chain: source + "/"} }

// Source returns the source of the point's chain.
func (p Point) Source() string {
	source, _, _ := strings.Cut(p.Chain, "/")
	return source
}

// Before reports whether p precedes another point of the same source.
func (p Point) Before(other Point) bool { return p.compare(other) < 0 }

func (p Point) compare(other Point) int {
	return cmp.Or(cmp.Compare(p.Chain, other.Chain), cmp.Compare(p.Position, other.Position))
}

// key returns a text that sorts after the keys of the segments that end before p, and before all others.
func (p Point) key() string {
	if strings.HasSuffix(p.Chain, "/") { // see Start
		return root + p.Chain
	}
	return fmt.Sprintf("%s%s/%012x/%016x", root, p.Chain, p.Position>>groupBits, p.Position)
}

// Segment is what the key of a segment says about it.
type Segment struct {
	Chain string
	// The segment has the commits whose positions are above After and at most Last.
	After, Last uint64
	// Until is the time that the chain reaches with this segment. No commit in it has a later time.
	Until time.Time
	// Commits counts the commits, and Marks counts their records that have the prefix Config.Marks,
	// apart from deletions. A reader that needs no more than that need not fetch the segment.
	Commits, Marks int
	// Writer is the random tag of the shipper.
	Writer string
}

func (s Segment) end() Point { return Point{Chain: s.Chain, Position: s.Last} }

func (s Segment) key() string {
	return fmt.Sprintf("%s-%016x-%s-%d-%d-%s", s.end().key(), s.After, s.Until.UTC().Format(untilForm), s.Commits, s.Marks, s.Writer)
}

// parseKey returns false for any key that is not that of a segment, such as that of an unfinished file.
func parseKey(key string) (_ Segment, ok bool) {
	parts := keyPattern.FindStringSubmatch(key)
	if parts == nil {
		return Segment{}, false
	}
	last, errLast := strconv.ParseUint(parts[2], 16, 64)
	after, errAfter := strconv.ParseUint(parts[3], 16, 64)
	until, errUntil := time.Parse(untilForm, parts[4])
	commits, errCommits := strconv.Atoi(parts[5])
	marks, errMarks := strconv.Atoi(parts[6])
	s := Segment{ // it must not keep the whole key in memory
		Chain: unique.Make(parts[1]).Value(), After: after, Last: last, Until: time.UnixMilli(until.UnixMilli()),
		Commits: commits, Marks: marks, Writer: unique.Make(parts[7]).Value(),
	}
	return s, errors.Join(errLast, errAfter, errUntil, errCommits, errMarks) == nil && after <= last && s.key() == key
}

// unlimited is the limit for a whole listing.
const unlimited = math.MaxInt

// list returns the segments in a directory whose keys follow a text, in the order of their keys. If it has
// reached its limit, it reports that the result is partial. Any segments may then be missing, not only the last.
func list(ctx context.Context, place Place, dir, after string, limit int) (all []Segment, partial bool, _ error) {
	err := place.Walk(ctx, dir, after, func(key string) bool {
		if s, ok := parseKey(key); ok {
			all = append(all, s)
		}
		return len(all) < limit
	})
	if err != nil {
		return nil, false, fmt.Errorf("list the log: %w", err)
	}
	partial = len(all) >= limit
	slices.SortFunc(all, func(a, b Segment) int {
		if order := a.end().compare(b.end()); order != 0 {
			return order
		}
		return cmp.Compare(a.key(), b.key())
	})
	return slices.Compact(all), partial, nil
}

// Exist reports whether a place has any segment.
func Exist(ctx context.Context, place Place) (bool, error) {
	some, _, err := list(ctx, place, root, "", 1)
	return len(some) > 0, err
}
