package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/cluster"
)

// Errors returned by UseFeature. The caller may retry after either error.
var (
	// ErrFeatureLacking means that a node lacks the feature, or may lack it. The error names the node.
	ErrFeatureLacking = errors.New("controller: not all nodes support the feature")
	// ErrFeaturePending means that the feature is not in the cluster record yet.
	ErrFeaturePending = errors.New("controller: the feature is still being added to the cluster record")
)

// UseFeature returns nil if the cluster has recorded a feature, which means that the feature's
// stored forms may be written. UseFeature never blocks, and does not allocate when it returns nil.
//
// If the feature is not recorded yet and all nodes support it, UseFeature starts one attempt to
// record the feature and returns ErrFeaturePending. If a node lacks the feature, UseFeature
// returns ErrFeatureLacking, and the call does not cause the feature to be recorded later.
func (ctl *Controller) UseFeature(name string) error {
	v := ctl.View()
	switch {
	case !ctl.cfg.Member.Features.Has(name):
		return fmt.Errorf("%w: %s lacks %s", ErrFeatureLacking, ctl.cfg.Member.Name, name)
	case v.Record.Features.Has(name):
		return nil
	}
	feature := cluster.NewFeatures(name)
	if err := v.allHave(feature); err != nil {
		return err
	}
	if !v.Fresh {
		return fmt.Errorf("%w: %s: %w", ErrFeaturePending, name, ErrNoAuthority)
	}
	ctl.events.offer(func(c *core) { c.features.wanted = c.features.wanted.With(feature) })
	return fmt.Errorf("%w: %s", ErrFeaturePending, name)
}

// Lacks reports whether UseFeature would return ErrFeatureLacking. It records nothing.
func (ctl *Controller) Lacks(name string) bool {
	v := ctl.View()
	if !ctl.cfg.Member.Features.Has(name) {
		return true
	}
	return !v.Record.Features.Has(name) && errors.Is(v.allHave(cluster.NewFeatures(name)), ErrFeatureLacking)
}

// Supports reports whether all known nodes support a feature now. Unless the feature is recorded, a
// node that lacks it can still join. The result is false until the members have been read.
func (v *View) Supports(name string) bool {
	nodes := v.Nodes()
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, func(m cluster.Member) bool { return !m.Features.Has(name) })
}

// StoppedWithout reports whether a stopped node that has a replica lacked a feature when this process last saw it.
func (v *View) StoppedWithout(name string) bool {
	return slices.ContainsFunc(v.stopped, func(m cluster.Member) bool { return !m.Features.Has(name) })
}

// ServesOnly reports whether the nodes serve no other kinds than the given ones. The result is false until the members
// have been read, and while a node that has a replica is not running.
func (v *View) ServesOnly(kinds []string) bool {
	nodes := v.Nodes()
	for name := range v.Replicas {
		if !slices.ContainsFunc(nodes, func(m cluster.Member) bool { return m.Name == name }) {
			return false
		}
	}
	for _, m := range nodes {
		for name := range strings.SplitSeq(m.Kinds, ",") {
			if name != "" && !slices.Contains(kinds, name) {
				return false
			}
		}
	}
	return len(nodes) > 0
}

// allHave returns nil if every node in the view supports the given features. It also checks nodes
// whose health check is failing, because those nodes may be about to come back.
func (v *View) allHave(features cluster.Features) error {
	nodes := v.Nodes()
	if err := allHave(nodes, features); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(v.Replicas)) {
		if !slices.ContainsFunc(nodes, func(m cluster.Member) bool { return m.Name == name }) {
			return fmt.Errorf("%w: %s has a replica but is not running, so its support for %s is unknown: start that node, or remove it from the cluster", ErrFeatureLacking, name, features)
		}
	}
	for shard := range v.Shards {
		// After the authority was wiped, the authority does not list all nodes immediately, and
		// the unlisted nodes keep serving in the meantime.
		if v.owners[shard] < 0 {
			return fmt.Errorf("%w: %s: waiting until the owner of shard %d is known", ErrFeaturePending, features, shard)
		}
	}
	return nil
}

func allHave(nodes []cluster.Member, features cluster.Features) error {
	for _, m := range nodes {
		if lacking := features.Without(m.Features); lacking != "" {
			return fmt.Errorf("%w: %s lacks %s: upgrade it", ErrFeatureLacking, m.Name, lacking)
		}
	}
	return nil
}

// featureState tracks this node's writes of features. The features that are known to be recorded
// are in core.record, and are never removed from there.
type featureState struct {
	// wanted holds the features that UseFeature has requested since the last cycle.
	wanted  cluster.Features
	writing bool
	// retryAt is the end of the pause after a write, or 0 if there is no pause.
	retryAt time.Duration
}

// learnFeatures remembers features that the authority has recorded.
func (c *core) learnFeatures(recorded cluster.Features) {
	if all := c.record.Features.With(recorded); all != c.record.Features {
		c.record.Features = all
		c.dirty = true
		c.placement.recompute = true
	}
}

// recordFeatures adds the features that UseFeature has requested to the cluster record. It also
// adds features that the authority has lost. The authority can lose features if it is restored, or
// if the authority is wiped and another node then writes a new record.
func (c *core) recordFeatures(ctx context.Context) {
	f, ctl, read := &c.features, c.ctl, c.table.Record
	wanted := f.wanted
	f.wanted, f.retryAt = "", later(f.retryAt, c.now())
	able := read != nil && c.table.Leader != "" && c.recordErr == nil && !f.writing && f.retryAt == 0
	if !able || (wanted == "" && c.record.Features == read.Features) {
		return
	}
	next, leader, added := *read, c.table.Leader, wanted.Without(c.record.Features)
	next.Features = c.record.Features.With(added)
	if next.Features == read.Features {
		return
	}
	f.writing = true
	ctl.running.Go(func() {
		err := ctl.putFeatures(ctx, leader, next, added)
		ctl.events.post(func(c *core) {
			f.writing, f.retryAt = false, c.now()+writeRetry
			if err != nil {
				ctl.cfg.Logger.Log(ctx, writeLevel(err), "adding features to the cluster record failed", slog.String("features", string(next.Features)), slog.Any("err", err))
				return
			}
			ctl.cfg.Logger.InfoContext(ctx, "added features to the cluster record; all nodes must support them from now on", slog.String("features", string(next.Features)))
			c.learnFeatures(next.Features)
		})
	})
}

// writeLevel returns the log level for a failed compare-and-set. If another node's write came
// first, nothing is wrong: the write is repeated if it is still needed.
func writeLevel(err error) slog.Level {
	if errors.Is(err, cluster.ErrIndexMoved) {
		return slog.LevelDebug
	}
	return slog.LevelWarn
}

// putFeatures writes the cluster record. If the write adds features, putFeatures first checks the
// members again, because the view may be stale. The write is a compare-and-set on the record's
// index, so any node may perform the write on the leader's behalf.
func (ctl *Controller) putFeatures(ctx context.Context, leader cluster.Session, next cluster.Record, added cluster.Features) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if added != "" {
		members, err := ctl.cfg.Authority.Members(ctx, cluster.Watch{})
		ctl.noteCall("members", err)
		if err == nil {
			err = allHave(currentProcesses(supersede(members.List, ctl.self())), added)
		}
		if err != nil {
			return err
		}
	}
	err := ctl.cfg.Authority.PutRecord(ctx, leader, next)
	ctl.noteCall("record", err)
	return err
}

// admits reports whether a member has all recorded features. A member that lacks a feature must
// not get shards. Such a member can have joined just as the feature was being recorded, or while
// the feature was missing because the authority had lost data.
func (c *core) admits(m *cluster.Member) bool {
	return c.record.Features == "" || c.record.Features.Without(m.Features) == ""
}
