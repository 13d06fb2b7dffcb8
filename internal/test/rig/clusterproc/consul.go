package clusterproc

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

// Consul is a private single-server Consul. The server runs outside the nodes' sides of the
// network. The methods of Consul must not be called concurrently.
type Consul struct {
	p      *consulproc.Process
	folder string
}

// NewConsul wraps a running agent that has the given data directory.
func NewConsul(p *consulproc.Process, folder string) *Consul { return &Consul{p, folder} }

// Addr returns the address at which this process reaches the agent.
func (c *Consul) Addr() string { return c.p.Addr() }

// Log returns the end of the agent's output.
func (c *Consul) Log() string { return c.p.Log() }

// Kill kills the agent.
func (c *Consul) Kill() { c.p.Kill() }

// Signal sends a signal to the agent: SIGSTOP freezes the agent, and SIGCONT resumes it.
func (c *Consul) Signal(sig os.Signal) error { return c.p.Signal(sig) }

// Empty kills the agent, deletes its data and starts the agent again. Empty returns once the agent
// accepts writes. The node ID is kept, because with a new ID the agent would conflict with its own
// entry in a restored snapshot.
func (c *Consul) Empty(ctx context.Context) error {
	c.p.Kill()
	kept, err := os.ReadDir(c.folder)
	for _, e := range kept {
		if e.Name() != "node-id" {
			err = errors.Join(err, os.RemoveAll(filepath.Join(c.folder, e.Name())))
		}
	}
	if err != nil {
		return fmt.Errorf("clusterproc: %w", err)
	}
	return c.Again(ctx)
}

// Again restarts a killed agent and waits until the agent accepts writes.
func (c *Consul) Again(ctx context.Context) error {
	next, err := c.p.Again(ctx)
	if err != nil {
		return err
	}
	c.p = next
	return poll.Until(ctx, func() bool { return c.Put(ctx, "clusterproc", "") == nil })
}

// Put writes a key.
func (c *Consul) Put(ctx context.Context, key, value string) error {
	_, err := c.ask(ctx, http.MethodPut, "kv/"+key, []byte(value))
	return err
}

// Delete deletes a key, as an operator might.
func (c *Consul) Delete(ctx context.Context, key string) error {
	_, err := c.ask(ctx, http.MethodDelete, "kv/"+key, nil)
	return err
}

// Pair is a key and its value.
type Pair struct {
	Key     string
	Value   []byte
	Session string
}

// List returns the pairs whose keys start with prefix, sorted by key.
func (c *Consul) List(ctx context.Context, prefix string) ([]Pair, error) {
	out, err := c.ask(ctx, http.MethodGet, "kv/"+prefix+"?recurse&consistent", nil)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var found []struct{ Key, Value, Session string }
	if err := json.Unmarshal(out, &found); err != nil {
		return nil, fmt.Errorf("clusterproc: consul: %w", err)
	}
	var pairs []Pair
	for _, f := range found {
		value, err := base64.StdEncoding.DecodeString(f.Value)
		if err != nil {
			return nil, fmt.Errorf("clusterproc: consul: %s: %w", f.Key, err)
		}
		pairs = append(pairs, Pair{f.Key, value, f.Session})
	}
	return pairs, nil
}

// Holder returns the name of the session that holds a key, or "" if no session does.
func (c *Consul) Holder(ctx context.Context, key string) (string, error) {
	pairs, err := c.List(ctx, key)
	if err != nil || len(pairs) == 0 || pairs[0].Session == "" {
		return "", err
	}
	out, err := c.ask(ctx, http.MethodGet, "session/info/"+pairs[0].Session, nil)
	if err != nil {
		return "", err
	}
	var sessions []struct{ Name string }
	if err := json.Unmarshal(out, &sessions); err != nil || len(sessions) == 0 {
		return "", err
	}
	return sessions[0].Name, nil
}

// Snapshot returns a snapshot of the server's state, for use with Restore.
func (c *Consul) Snapshot(ctx context.Context) ([]byte, error) {
	return c.ask(ctx, http.MethodGet, "snapshot", nil)
}

// Restore replaces the server's state with a snapshot.
func (c *Consul) Restore(ctx context.Context, snapshot []byte) error {
	_, err := c.ask(ctx, http.MethodPut, "snapshot", snapshot)
	return err
}

func (c *Consul) ask(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	return askConsul(ctx, nil, c.Addr(), method, path, body)
}

// askConsul sends one request on a new connection.
func askConsul(ctx context.Context, dial func(context.Context, string, string) (net.Conn, error), addr, method, path string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+addr+"/v1/"+path, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("clusterproc: consul: %w", err)
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}
	resp, err := client.Do(req)
	if err != nil {
		return nil, fmt.Errorf("clusterproc: consul: %w", err)
	}
	defer resp.Body.Close()
	out, err := io.ReadAll(resp.Body)
	switch {
	case err != nil:
		return nil, fmt.Errorf("clusterproc: consul: %w", err)
	case resp.StatusCode == http.StatusNotFound:
		return nil, fmt.Errorf("clusterproc: consul: %s: %w", path, os.ErrNotExist)
	case resp.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("clusterproc: consul: %s %s: %s: %s", method, path, resp.Status, out)
	}
	return out, nil
}
