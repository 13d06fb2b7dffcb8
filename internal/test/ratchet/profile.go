package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// profile has the instructions of each function in one round, without those of its callees.
type profile map[string]int64

// typeLookups run until Go has cached the result of a type assertion or a type switch. It does that at random, after
// thousands of lookups, so they vary between runs by 1 % of a call. A node that has warmed up does not need them.
var typeLookups = []string{"runtime.typeAssert", "runtime.interfaceSwitch", "runtime.getitab", "runtime.(*itabTableType).find"}

// parseProfile reads a dump of callgrind, whose names and positions must not be compressed. It omits typeLookups.
func parseProfile(dump string) (profile, error) {
	p := make(profile)
	var function, previous, totals string
	for line := range strings.SplitSeq(dump, "\n") {
		first, rest, _ := strings.Cut(line, " ")
		switch {
		case strings.HasPrefix(line, "fn="):
			function = strings.TrimPrefix(line, "fn=")
		case first == "totals:":
			totals = rest
		case strings.HasPrefix(previous, "calls="): // the line has the instructions of a callee
		case rest != "" && line[0] >= '0' && line[0] <= '9':
			count, err := strconv.ParseInt(rest, 10, 64)
			if err != nil {
				return nil, fmt.Errorf("read callgrind's dump: %w", err)
			}
			p[function] += count
		}
		previous = line
	}
	if sum := p.total(); sum == 0 || strconv.FormatInt(sum, 10) != totals {
		return nil, fmt.Errorf("the functions in callgrind's dump have %d instructions, and its total is %q", sum, totals)
	}
	for _, function := range typeLookups {
		delete(p, function)
	}
	return p, nil
}

func (p profile) total() (sum int64) {
	for _, count := range p {
		sum += count
	}
	return sum
}

func (p profile) ratio(before profile) float64 { return float64(p.total()) / float64(before.total()) }

// grown returns the n functions that have gained the most instructions.
func (p profile) grown(before profile, n int) []string {
	functions := slices.SortedFunc(maps.Keys(p), func(a, b string) int { return cmp.Compare(p[b]-before[b], p[a]-before[a]) })
	return functions[:min(n, len(functions))]
}

// cheaper returns the profile with fewer instructions. The first may be nil.
func cheaper(best, next profile) profile {
	if best == nil || next.total() < best.total() {
		return next
	}
	return best
}
