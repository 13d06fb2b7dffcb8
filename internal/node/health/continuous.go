package health

import (
	"time"

	"github.com/quern-io/quern/internal/node/backups"
	"github.com/quern-io/quern/internal/observe/problem"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// logFindings returns the problems with the continuous backup of a cluster.
func logFindings(nodes []*quernv1.ClusterNode) (found findings) {
	for _, n := range nodes {
		if why := n.GetBackups().GetLogError(); why != "" {
			failing := found.add(problem.ContinuousBackupFails, "the continuous backup fails: %s", why)
			failing.Nodes = []string{n.GetNode()}
		}
	}
	if lag, ok := backups.Lag(nodes); ok && lag > problem.BackupLags.Limit {
		found.add(problem.BackupLags, "the writes of the last %v cannot be restored", time.Duration(lag)*time.Second)
	}
	return found
}
