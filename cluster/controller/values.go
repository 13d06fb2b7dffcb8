package controller

import (
	"fmt"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/lease"
)

// The lease machine represents an ID as a string of its bytes, and the zero ID as "".

func idString[T ~[16]byte](id T) string {
	if id == (T{}) {
		return ""
	}
	return string(id[:])
}

func parseID[T ~[16]byte](s string) (id T) {
	copy(id[:], s)
	return id
}

func leaseValue(v cluster.LockValue) lease.Value {
	return lease.Value{
		Epoch: v.Epoch, Owner: idString(v.Owner),
		Clean: lease.Clean{Receiver: idString(v.Clean.Receiver), Handoff: idString(v.Clean.Handoff)},
	}
}

func lockWrite(shard uint32, index uint64, v lease.Value) cluster.LockWrite {
	return cluster.LockWrite{Shard: shard, Index: index, Value: cluster.LockValue{
		Epoch: v.Epoch, Owner: parseID[cluster.Incarnation](v.Owner),
		Clean: cluster.CleanRelease{
			Receiver: parseID[cluster.Incarnation](v.Clean.Receiver), Handoff: parseID[cluster.HandoffID](v.Clean.Handoff),
		},
	}}
}

// recordID identifies one write of the cluster record.
func recordID(r *cluster.Record) string {
	return fmt.Sprintf("%x %d %d", r.ClusterID, r.Base, r.Index)
}

func errDelay(own, cluster time.Duration) error {
	return fmt.Errorf("%w: its lock-delay is now %v, but this node started with %v and must be restarted", errRecord, cluster, own)
}

var errRecord = cluster.ErrRecord
