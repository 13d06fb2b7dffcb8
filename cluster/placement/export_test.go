package placement

import "math"

// Twin is a naive reference implementation. For each shard, it checks every point on the ring, and
// picks the nearest point ahead of the shard whose member has room.
func Twin(shards int, names []string) []string {
	load := make(map[string]int)
	low, extra := shards/len(names), shards%len(names)
	assigned := make([]string, shards)
	for shard := range assigned {
		best, at := uint64(math.MaxUint64), shardPoint(shard)
		for _, name := range names {
			if load[name] > low || load[name] == low && extra == 0 {
				continue
			}
			for _, p := range points(name) {
				if p-at <= best {
					best, assigned[shard] = p-at, name
				}
			}
		}
		load[assigned[shard]]++
		if load[assigned[shard]] == low+1 {
			extra--
		}
	}
	return assigned
}
