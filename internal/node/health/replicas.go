package health

import (
	"maps"
	"slices"
	"strings"

	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// minZones is the number of zones from which a cluster can survive the loss of any one.
const minZones = 3

// findReplicas reports the replicas that are down, and voters that are not spread over the zones.
func (f *findings) findReplicas(nodes []*quernv1.ClusterNode) {
	var away, voters int
	var zoneless []string
	inZone := make(map[string]int) // the number of voters, also if it is 0
	for _, n := range nodes {
		votes := 0
		if n.GetVoter() {
			votes = 1
		}
		voters += votes
		if n.GetZone() != "" {
			inZone[n.GetZone()] += votes
		}
		if n.GetReplica() == wire.ReplicaAway {
			away++
		} else if n.GetZone() == "" {
			zoneless = append(zoneless, n.GetNode())
		}
	}
	if away > 0 {
		f.add(problem.ReplicaAway, "%s", counted(away, "a replica is down", "%d replicas are down"))
	}
	if len(inZone) > 0 && len(zoneless) > 0 {
		f.add(problem.ZoneMissing, "the voters may share a zone, because these nodes lack --zone: %s", strings.Join(zoneless, ", "))
	}
	for _, zone := range slices.Sorted(maps.Keys(inZone)) {
		if len(inZone) >= minZones && inZone[zone] > voters/2 {
			f.add(problem.ZoneHasMajority, "zone %s has %d of %d voters: its loss would stop the cluster", zone, inZone[zone], voters)
		}
	}
}
