package programs_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/internal/test/spec"
	"github.com/quern-io/quern/internal/transfer"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/memory"
)

// begin begins a command. The calls and queries of clients go on in the background.
func (r *runner) begin(c *command) error {
	cl := r.cluster.Load()
	if c.verb == export && r.busy() { // the clients must have stopped
		cl.store.openGate()
		if err := r.awaitIdle(); err != nil {
			return err
		}
	}
	if slices.Contains(disturbances, c.verb) {
		r.reached.addDisturbance(c.verb, cl)
	}
	switch c.verb {
	case send:
		return r.send(c)
	case hold:
		return r.hold(c)
	case ask:
		r.inBackground(func() { r.query(c.query, false) })
		if c.query.Source == spec.Find {
			r.inBackground(func() { r.query(spec.Query{Source: spec.Totals, Release: c.query.Release}, false) })
		}
	case wait:
		r.wait(c.hours)
	case pause, resume:
		r.paused = c.verb == pause
		r.note(func(m *spec.Model) { m.Pause(c.verb == pause) })
		r.inBackground(func() { r.mustSucceed(r.applyPause()) })
	case check:
		return r.checkTypes()
	case backUp:
		b := &backup{store: cl.store.snapshot()}
		r.backup = b
		r.note(func(m *spec.Model) { b.model = *m })
	case rewind:
		return r.rewind()
	case erase:
		r.erase(c.key)
	case migrate:
		r.inBackground(func() { r.mustSucceed(r.migrate()) })
	case evict:
		r.evict(c.key)
	case crash:
		cl.ownerOf(c.key).kill()
		return r.recover()
	case move:
		return r.move(c.key)
	case restart:
		cl.ownerOf(c.key).terminate()
		return r.recover()
	case upgrade:
		return r.upgrade()
	case export:
		return r.export()
	case restore:
		cl.destroy()
		return r.restore(cl.store)
	}
	return nil
}

// mustSucceed fails the command if the error is not nil.
func (r *runner) mustSucceed(err error) { r.record(func(*spec.Model) error { return err }) }

// open starts a new cluster on a store.
func (r *runner) open(s setup, st *store) error {
	if s.checkpoints {
		records, err := r.openEmbedded(st.records.Info())
		if err != nil {
			return err
		}
		st = st.copyTo(records)
	}
	s.shards = st.records.Info().Shards
	st.digest = r.digest
	c := &cluster{
		setup:    s,
		store:    st,
		kind:     r.kind(int(r.release.Load())),
		now:      r.now,
		log:      r.log,
		machines: testnode.NewCluster(clusterName, 0),
		listens:  r.listens,
		closing:  &r.goroutines,
		hops:     &r.hops,
		kills:    &r.locks.kills,
		fetches:  &r.fetches,
	}
	r.cluster.Store(c)
	return c.startMissing()
}

// moment is the time that a command gets while holds are open, before the next one begins.
const moment = 50 * time.Millisecond

func (r *runner) hold(c *command) error {
	r.disturb()
	st := r.store()
	st.closeGate(c.gate)
	r.holding = true
	defer func() {
		st.openGate()
		r.holding = false
	}()
	if err := r.send(c); err != nil {
		return err
	}
	for _, inner := range c.during {
		bubble.Pass(moment)
		r.log.Info("during the hold", slog.Any("text", inner))
		if !slices.Contains(disturbances, inner.verb) && st.activity().holds > 0 {
			r.reached.add(whileHeld, string(inner.verb), r.cluster.Load().placement())
		}
		if err := r.begin(inner); err != nil {
			return err
		}
	}
	bubble.Pass(calm)
	return nil
}

// wait lets the clock of the grains jump. The model has no turn that spans a jump, so the clock stays if one might.
func (r *runner) wait(hours int) {
	if !r.busy() {
		r.record(func(m *spec.Model) error { return m.Pass(hours) })
		r.ahead.Add(int64(time.Duration(hours) * time.Hour))
	}
}

func (r *runner) applyPause() error {
	paused := r.paused
	return r.retry(patience, func(ctx context.Context, p *process) error {
		if paused {
			return p.PauseGrains(ctx)
		}
		return p.ResumeGrains(ctx)
	})
}

// erase purges a grain as an operator does, which means the same as a handler's purge.
func (r *runner) erase(key string) {
	script := &spec.Script{Actions: []spec.Action{{Op: spec.Purge}}}
	q := r.announce(&spec.Call{Steps: []spec.Step{{To: key, Method: spec.Write, Script: script}}})
	r.inBackground(func() {
		r.perform(q, func(ctx context.Context, p *process) (answer, error) {
			_, err := p.Purge(ctx, &quernv1.MaintenanceServicePurgeRequest{Kind: kindName, Key: key})
			return answer{spec.Saw(nil)}, err
		})
	})
}

func (r *runner) migrate() error {
	return r.retry(patience, func(ctx context.Context, p *process) error {
		_, err := p.Migrate(ctx, &quernv1.MaintenanceServiceMigrateRequest{Kind: kindName})
		return err
	})
}

// evict reads more grains of a key's shard than fit into memory.
func (r *runner) evict(key string) {
	c := r.cluster.Load()
	r.inBackground(func() {
		r.mustSucceed(r.retry(patience, func(ctx context.Context, p *process) error {
			batch := handles.NewBatch(p)
			for n := range 3 * residentsPerShard * c.nodes {
				read.Batch(batch, fmt.Sprintf("{%s}%d", key, n), spec.Script{})
			}
			return batch.Do(ctx)
		}))
	})
}

// takeover is the time within which a cluster replaces a node.
const takeover = 6 * time.Second

// recover starts the nodes that have stopped, and gives the shards time to find owners. A gate may keep a shard
// from answering, so only awaitIdle insists on that.
func (r *runner) recover() error {
	r.disturb()
	err := r.cluster.Load().startMissing()
	if err == nil {
		_ = r.awaitShards(takeover)
	}
	return err
}

func (r *runner) move(key string) error {
	c := r.cluster.Load()
	if c.nodes == 1 {
		return nil
	}
	r.disturb()
	owner := c.ownerOf(key)
	if err := owner.SetNodeState(r.life, owner.Name(), "draining"); err != nil {
		return err
	}
	for began := time.Now(); c.ownerOf(key) == owner && time.Since(began) < takeover; {
		bubble.Pass(calm)
	}
	r.moveFailed = r.moveFailed || c.ownerOf(key) == owner
	return owner.SetNodeState(r.life, owner.Name(), "ready")
}

// upgrade restarts one node at a time with release 2.
func (r *runner) upgrade() error {
	c := r.cluster.Load()
	r.release.Store(2)
	r.note(func(m *spec.Model) { m.Upgrade(2) })
	c.kind = r.kind(2)
	for i := range c.nodes {
		c.process(i).terminate()
		if err := r.recover(); err != nil {
			return err
		}
	}
	return nil
}

// A backup is a copy of the store of idle grains.
type backup struct {
	store *store
	model spec.Model
}

func (r *runner) rewind() error {
	b := r.backup
	if b == nil {
		return nil
	}
	r.cluster.Load().destroy()
	r.note(func(m *spec.Model) { m.Rewind(b.model) })
	return r.restore(b.store)
}

// restore starts a new cluster on a copy of a store, which it prepares as a restore does. The files of a backup
// have their own tests.
func (r *runner) restore(from *store) error {
	r.disturb()
	restored := from.snapshot()
	if err := actors.Revive(r.life, restored.records, time.Now()); err != nil {
		return err
	}
	bubble.Pass(actors.ReviveDelay)
	if err := r.open(r.cluster.Load().setup, restored); err != nil {
		return err
	}
	return errors.Join(r.awaitShards(patience), r.applyPause())
}

// export follows the manual's procedure for changing the number of shards.
func (r *runner) export() error {
	old := r.cluster.Load()
	r.disturb()
	// An export may wait for a hold, or fail. If it succeeds while the hold is open, it must be right.
	defer time.AfterFunc(3*time.Second, old.store.openGate).Stop()
	var file []byte
	err := r.retry(patience, func(ctx context.Context, p *process) error {
		if err := p.PauseGrains(ctx); err != nil {
			return err
		}
		var first, second bytes.Buffer
		if _, err := transfer.Export(ctx, p, &first, transfer.Filter{}, nil); err != nil {
			return err
		}
		time.Sleep(moment)
		if _, err := transfer.Export(ctx, p, &second, transfer.Filter{}, nil); err != nil {
			return err
		}
		file = second.Bytes()
		if r.jobs.Load() > 0 || !slices.EqualFunc(keyLines(first.Bytes()), keyLines(file), bytes.Equal) {
			return errAgain
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("export: %w", err)
	}
	r.log.Info("exported", slog.String("file", string(file)))
	old.destroy()
	// An import compares epochs with both clocks. No node runs now, so the bubble's clock catches up at no cost.
	lead := time.Duration(r.ahead.Swap(0))
	r.downUntil.Store(time.Now().Add(lead).UnixNano())
	bubble.Pass(lead)

	shards := map[uint32]uint32{1: 1, 2: 4, 4: 2}[old.shards]
	if old.nodes > 1 {
		shards = 12 - old.shards
	}
	r.note((*spec.Model).Import)
	if err := r.open(old.setup, newStore(memory.New(shards))); err != nil {
		return err
	}
	if err := errors.Join(r.awaitShards(patience), r.importFile(file)); err != nil {
		return fmt.Errorf("import: %w", err)
	}
	return r.applyPause()
}

// keyLines returns the lines of an export, without its first and last ones.
func keyLines(file []byte) [][]byte {
	return slices.DeleteFunc(bytes.Split(file, []byte("\n")), func(line []byte) bool {
		return bytes.HasPrefix(line, []byte(`{"quern_export"`))
	})
}

func (r *runner) importFile(content []byte) error {
	file, err := os.CreateTemp("", "quern-programs-")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name()) //nolint:errcheck // it is only a temporary file
	defer file.Close()
	if _, err := file.Write(content); err != nil {
		return err
	}
	return r.retry(patience, func(ctx context.Context, p *process) error {
		importer := transfer.Importer{
			Target:   p,
			File:     file,
			Progress: func(string, int64, int64, string) {},
			Warn:     func(message string) { r.log.WarnContext(ctx, "import", slog.String("warning", message)) },
			Paused:   func() {},
		}
		if _, err := importer.Compare(ctx); err != nil {
			return err
		}
		_, err := importer.Write(ctx)
		return err
	})
}

// checkTypes tries to start an incompatible release on a copy of the store.
func (r *runner) checkTypes() error {
	c := r.cluster.Load()
	copied := c.store.snapshot()
	// A hold keeps values from before and after its transaction, which may yet be aborted. The check may count them all.
	held := r.holding
	cfg := node.Config{
		Node:   "check",
		Store:  node.StoreMemory,
		Kinds:  []*grains.Kind{incompatible(int(r.release.Load()))},
		Paused: true,
		Logger: r.log.With(slog.String("node", "check")),
	}
	var refusal error
	r.record(func(m *spec.Model) error {
		for _, p := range places {
			found := names(refusal, p)
			if found && held {
				continue
			}
			if err := m.Checked(p, found); err != nil {
				return errors.Join(fmt.Errorf("whether a release that would misread %s is refused:\n%w", p, err), refusal)
			}
		}
		return nil
	})

	life, end := context.WithCancel(r.life)
	defer end()
	env := node.Environment{Store: copied.connect(&process{life: life}, setup{}), Now: c.now}
	n, refusal := node.OpenIn(life, cfg, testnode.Simulated(env))
	switch {
	case refusal == nil:
		return n.Close(life)
	case errors.Is(refusal, node.ErrConfig):
		return nil
	default:
		return refusal
	}
}
