package segments

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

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

// nextChain returns a new name for a chain that sorts after previous, which may be empty.
func nextChain(source, previous string) string {
	var number uint64
	if previous != "" {
		number, _ = strconv.ParseUint(previous[len(source)+1:][:8], 16, 32) // cannot fail for the name of a chain
	}
	return fmt.Sprintf("%s/%08x-%s", source, number+1, newTag())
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
func (p Point) Before(other Point) bool { return p.key() < other.key() }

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
	s := Segment{
		Chain: parts[1], After: after, Last: last, Until: time.UnixMilli(until.UnixMilli()),
		Commits: commits, Marks: marks, Writer: parts[7],
	}
	return s, errors.Join(errLast, errAfter, errUntil, errCommits, errMarks) == nil && after <= last && s.key() == key
}

// list calls yield for the segments of a source that end at a point or after it, in the order of their
// keys, until yield returns false. That includes the segments of later chains.
func list(ctx context.Context, place Place, from Point, yield func(Segment) bool) error {
	return listAfter(ctx, place, root+from.Source()+"/", from.key(), yield)
}

func listAfter(ctx context.Context, place Place, dir, after string, yield func(Segment) bool) error {
	err := place.Walk(ctx, dir, after, func(key string) bool {
		s, ok := parseKey(key)
		return !ok || yield(s)
	})
	if err != nil {
		return fmt.Errorf("list the log: %w", err)
	}
	return nil
}

// Exist reports whether a place has any segment.
func Exist(ctx context.Context, place Place) (found bool, err error) {
	err = listAfter(ctx, place, root, "", func(Segment) bool {
		found = true
		return false
	})
	return found, err
}
