//go:build long

package peers

import (
	"context"
	"fmt"

	"github.com/hashicorp/consul/api"
)

// ConsulLocks implements Locks with Consul. A lock is a key that is acquired and released under
// the caller's own session.
type ConsulLocks struct {
	kv       *api.KV
	close    func()
	sessions []string // indexed by caller
}

// NewConsulLocks opens a session for each caller. The agent must allow that many connections from
// one client. The caller must close the result.
func NewConsulLocks(ctx context.Context, addr string, callers int) (*ConsulLocks, error) {
	conf := api.DefaultConfig()
	conf.Address = addr
	conf.Transport.MaxIdleConnsPerHost = callers // without enough idle connections, most calls would open a new connection
	client, err := api.NewClient(conf)
	if err != nil {
		return nil, fmt.Errorf("peers: consul: %w", err)
	}
	l := &ConsulLocks{kv: client.KV(), close: conf.Transport.CloseIdleConnections}
	for range callers {
		id, _, err := client.Session().CreateNoChecks(&api.SessionEntry{TTL: peerSession.String()}, new(api.WriteOptions).WithContext(ctx))
		if err != nil {
			l.Close()
			return nil, fmt.Errorf("peers: consul: create a session: %w", err)
		}
		l.sessions = append(l.sessions, id)
	}
	return l, nil
}

// Take implements Locks.
func (l *ConsulLocks) Take(ctx context.Context, caller int, key string) (bool, error) {
	held, _, err := l.kv.Acquire(l.entry(caller, key), new(api.WriteOptions).WithContext(ctx))
	return held, err
}

// Give implements Locks.
func (l *ConsulLocks) Give(ctx context.Context, caller int, key string) (bool, error) {
	given, _, err := l.kv.Release(l.entry(caller, key), new(api.WriteOptions).WithContext(ctx))
	return given, err
}

func (l *ConsulLocks) entry(caller int, key string) *api.KVPair {
	return &api.KVPair{Key: key, Session: l.sessions[caller]}
}

// Close closes the connections. The sessions end when the agent stops.
func (l *ConsulLocks) Close() { l.close() }
