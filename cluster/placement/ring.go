package placement

import (
	"cmp"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// pointsPerMember is the number of points that each member has on the ring.
const pointsPerMember = 32

// ring is a circle of 64-bit hashes. It holds the points of some members in ascending order.
type ring []point

type point struct {
	at     uint64
	member int32
}

func newRing(names []string, members []int32) ring {
	r := make(ring, 0, pointsPerMember*len(members))
	for _, m := range members {
		for _, at := range points(names[m]) {
			r = append(r, point{at, m})
		}
	}
	slices.SortFunc(r, func(a, b point) int {
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.member, b.member))
	})
	return r
}

// from returns the index of the first point at or after the given position, wrapping around to the
// start of the ring.
func (r ring) from(at uint64) int {
	i, _ := slices.BinarySearchFunc(r, at, func(p point, at uint64) int { return cmp.Compare(p.at, at) })
	return i % len(r)
}

// nearest returns the distance from the given position to the next point. The ring must not be
// empty.
func (r ring) nearest(at uint64) uint64 { return r[r.from(at)].at - at }

// first returns the first member that has room, searching from the given position. There must be
// such a member.
func (r ring) first(at uint64, room func(member int32) bool) int32 {
	i := r.from(at)
	for !room(r[i].member) {
		i = (i + 1) % len(r)
	}
	return r[i].member
}

// points returns a member's points on the ring.
func points(name string) [pointsPerMember]uint64 {
	var all [pointsPerMember]uint64
	seed := xxhash.Sum64String(name)
	for i := range all {
		all[i] = mix(seed + uint64(i))
	}
	return all
}

// distance returns the distance from the given position to the named member's next point.
func distance(name string, at uint64) uint64 {
	nearest := ^uint64(0)
	for _, p := range points(name) {
		nearest = min(nearest, p-at)
	}
	return nearest
}

// shardPoint returns a shard's point on the ring, which is independent of the members' points.
func shardPoint(shard int) uint64 { return mix(^uint64(shard)) }

// mix is a bijection that spreads its argument over 64 bits. It is the output step of SplitMix64
// (Steele, Lea and Flood, OOPSLA 2014).
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
