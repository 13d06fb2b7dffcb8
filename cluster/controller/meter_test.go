package controller_test

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
)

// These are the sizes of Consul's responses before compression, as measured with Consul 1.8.
const (
	headerBytes  = 300
	lockBytes    = 250
	memberBytes  = 1400
	sessionBytes = 330
)

// traffic is what the nodes have asked of Consul.
type traffic struct {
	requests, tables, bytes int
}

func (t traffic) since(before traffic) traffic {
	return traffic{t.requests - before.requests, t.tables - before.tables, t.bytes - before.bytes}
}

func (t traffic) String() string {
	return fmt.Sprintf("requests=%d tables=%d MB=%.1f", t.requests, t.tables, float64(t.bytes)/1e6)
}

// A meter counts the traffic of all nodes, and can limit the rate at which Consul handles that
// traffic. Like Consul, a limited meter works through its queue in order, and spends time even on
// requests that their callers have abandoned.
type meter struct {
	mu    sync.Mutex
	total traffic
	// perRequest is how long Consul takes for a request, and again for every 10 kB of the response.
	// Zero means no limit.
	perRequest time.Duration
	queue      []job
	working    bool
}

type job struct {
	bytes int
	done  chan struct{}
}

func (m *meter) read() traffic {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.total
}

func (m *meter) limit(perRequest time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.perRequest = perRequest
}

// backlog returns the number of requests that are waiting for Consul.
func (m *meter) backlog() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.queue)
}

// handle counts a request, and waits until Consul has handled the request.
func (m *meter) handle(ctx context.Context, bytes int) error {
	m.mu.Lock()
	m.total.requests++
	m.total.bytes += headerBytes + bytes
	if m.perRequest == 0 {
		m.mu.Unlock()
		return nil
	}
	j := job{bytes, make(chan struct{})}
	m.queue = append(m.queue, j)
	if !m.working {
		m.working = true
		go m.work()
	}
	m.mu.Unlock()
	select {
	case <-j.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", cluster.ErrUnreachable, ctx.Err())
	}
}

func (m *meter) work() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for len(m.queue) > 0 {
		j := m.queue[0]
		takes := m.perRequest + m.perRequest*time.Duration(j.bytes)/10_000
		m.mu.Unlock()
		pass(takes)
		m.mu.Lock()
		m.queue = m.queue[1:]
		close(j.done)
	}
	m.working = false
}

// metered is one node's authority behind a meter. It omits the calls that a node makes only once
// or on an operator's request.
type metered struct {
	cluster.Authority

	*meter
}

// after makes a call once Consul has got to the request.
func after[T any](ctx context.Context, m metered, bytes int, call func() (T, error)) (none T, _ error) {
	if err := m.handle(ctx, bytes); err != nil {
		return none, err
	}
	return call()
}

// respond passes on the result of a read once Consul has sent the response.
func respond[T any](ctx context.Context, m metered, bytes int, result T, err error) (none T, _ error) {
	if late := m.handle(ctx, bytes); err == nil && late != nil {
		return none, late
	}
	return result, err
}

func (m metered) Join(ctx context.Context, self cluster.Member, delay time.Duration) (cluster.Session, error) {
	if err := m.handle(ctx, 0); err != nil { // the registration precedes the session
		return "", err
	}
	return after(ctx, m, 0, func() (cluster.Session, error) { return m.Authority.Join(ctx, self, delay) })
}

func (m metered) KeepAlive(ctx context.Context, s cluster.Session) error {
	if err := m.handle(ctx, 0); err != nil {
		return err
	}
	return m.Authority.KeepAlive(ctx, s)
}

func (m metered) Announce(ctx context.Context, s cluster.Session, state cluster.State) error {
	if err := m.handle(ctx, 0); err != nil {
		return err
	}
	return m.Authority.Announce(ctx, s, state)
}

func (m metered) Members(ctx context.Context, w cluster.Watch) (cluster.Members, error) {
	members, err := m.Authority.Members(ctx, w)
	return respond(ctx, m, len(members.List)*memberBytes, members, err)
}

func (m metered) Sessions(ctx context.Context) (map[cluster.Incarnation]bool, error) {
	alive, err := m.Authority.Sessions(ctx)
	return respond(ctx, m, len(alive)*sessionBytes, alive, err)
}

func (m metered) Table(ctx context.Context, w cluster.Watch) (cluster.Table, error) {
	t, err := m.Authority.Table(ctx, w)
	if err == nil {
		m.mu.Lock()
		m.total.tables++
		m.mu.Unlock()
	}
	return respond(ctx, m, tableBytes(&t), t, err)
}

func (m metered) TableIndex(ctx context.Context, w cluster.Watch) (uint64, error) {
	index, err := m.Authority.TableIndex(ctx, w)
	return respond(ctx, m, 0, index, err)
}

func (m metered) Excerpt(ctx context.Context, shards []uint32) (cluster.Table, error) {
	t, err := m.Authority.Excerpt(ctx, shards)
	return respond(ctx, m, tableBytes(&t), t, err)
}

// tableBytes returns the size of a table in Consul's encoding, which uses base64 for values.
func tableBytes(t *cluster.Table) int {
	if t.Record == nil {
		return 0
	}
	return (3+len(t.Locks))*lockBytes + len(t.Placement.Value)*4/3
}

func (m metered) Lead(ctx context.Context, s cluster.Session) (bool, error) {
	return after(ctx, m, lockBytes, func() (bool, error) { return m.Authority.Lead(ctx, s) })
}

func (m metered) PutPlacement(ctx context.Context, s cluster.Session, index uint64, value []byte) (uint64, error) {
	return after(ctx, m, 2*lockBytes, func() (uint64, error) { return m.Authority.PutPlacement(ctx, s, index, value) })
}

func (m metered) Create(ctx context.Context, locks []cluster.LockWrite) ([]cluster.Result, error) {
	return after(ctx, m, len(locks)*lockBytes, func() ([]cluster.Result, error) { return m.Authority.Create(ctx, locks) })
}

func (m metered) Acquire(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	return after(ctx, m, len(locks)*lockBytes, func() ([]cluster.Result, error) { return m.Authority.Acquire(ctx, s, locks) })
}

func (m metered) Release(ctx context.Context, s cluster.Session, locks []cluster.LockWrite) ([]cluster.Result, error) {
	return after(ctx, m, len(locks)*lockBytes, func() ([]cluster.Result, error) { return m.Authority.Release(ctx, s, locks) })
}

func (m metered) CheckHeld(ctx context.Context, s cluster.Session, shards []uint32) ([]cluster.Result, error) {
	return after(ctx, m, len(shards)*lockBytes, func() ([]cluster.Result, error) { return m.Authority.CheckHeld(ctx, s, shards) })
}
