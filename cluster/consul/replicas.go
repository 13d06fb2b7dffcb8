package consul

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
)

// fillReplicas adds pair to the table if it is the key of a replica or a candidate.
func (a *Authority) fillReplicas(table *cluster.Table, pair *api.KVPair) {
	if node, ok := strings.CutPrefix(pair.Key, a.keys.replica("")); ok {
		table.AddReplica(node, decodeReplica(pair.Value))
	} else if strings.HasPrefix(pair.Key, a.keys.candidate("")) && pair.Session != "" {
		if c, ok := decodeCandidate(pair.Value); ok {
			table.Candidates = append(table.Candidates, c)
		}
	}
}

// PutReplica implements cluster.Registry.
func (a *Authority) PutReplica(ctx context.Context, node string, r cluster.Replica) error {
	value, err := encodeReplica(r)
	return a.set(ctx, "write a replica's entry", a.keys.replica(node), value, err)
}

// Stand implements cluster.Registry. Consul deletes the candidate's key when the candidate's
// session ends.
func (a *Authority) Stand(ctx context.Context, s cluster.Session, c cluster.Candidate) (cluster.Session, error) {
	const what = "register as a candidate"
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	if s != "" {
		return s, a.renew(ctx, s)
	}
	value, err := encodeCandidate(c)
	if err != nil {
		return "", fmt.Errorf("cluster/consul: %s: %w", what, err)
	}
	id, _, err := a.api.Session().Create(&api.SessionEntry{
		Name: "candidate of " + a.cluster, TTL: cluster.SessionTTL.String(), Behavior: api.SessionBehaviorDelete, NodeChecks: []string{agentCheck},
	}, write(ctx))
	if err != nil {
		return "", classify(what, needsSessions, err)
	}
	s = cluster.Session(id)
	_, err = a.commit(ctx, what, a.op(api.KVTxnOp{Verb: api.KVLock, Key: a.keys.candidate(s), Session: id, Value: value}))
	if err != nil {
		return "", errors.Join(err, a.Withdraw(ctx, s))
	}
	return s, nil
}

// Withdraw implements cluster.Registry.
func (a *Authority) Withdraw(ctx context.Context, s cluster.Session) error {
	if s == "" {
		return nil
	}
	ctx, cancel := a.bounded(ctx)
	defer cancel()
	_, err := a.api.Session().Destroy(string(s), write(ctx))
	return classify("withdraw as a candidate", needsSessions, err)
}
