package health

import (
	"time"

	"github.com/quern-io/quern/internal/node/backups"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// longLag is the lag of a continuous backup, in seconds, that no change of the shipping node explains.
const longLag = 30

// logFindings returns the problems with the continuous backup of a cluster.
func logFindings(nodes []*quernv1.ClusterNode) (found findings) {
	for _, n := range nodes {
		if why := n.GetBackups().GetLogError(); why != "" {
			failing := found.add(false, "", "Check the target (--backup-dir) and its credentials. The node keeps trying, and calls are not affected.",
				"the continuous backup fails: %s", why)
			failing.Nodes = []string{n.GetNode()}
		}
	}
	if lag, ok := backups.Lag(nodes); ok && lag > longLag {
		found.add(false, "QuernBackupLags",
			"Check that the target (--backup-dir) is reachable and fast enough. At the start and after a gap, wait for the backup that is being written.",
			"the writes of the last %v cannot be restored", time.Duration(lag)*time.Second)
	}
	return found
}
