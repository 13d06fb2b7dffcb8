package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"uuid"

	"github.com/quern-io/quern/cluster"
)

// standEvery is how often a candidate renews its registration.
const standEvery = cluster.SessionTTL / 3

// ErrTwoStores means that the nodes' data directories belong to different stores, or to different
// histories of one store.
var ErrTwoStores = errors.New("controller: a cluster can have only one store")

// Found returns the cluster record of a cluster that uses the replicated store. While there is no
// cluster record, the node registers as a candidate to bootstrap the store. Once three candidates
// have registered, those three bootstrap the store together, and the new cluster record names
// their replicas. If one of the candidates already has data, that candidate bootstraps the store
// alone, and the other nodes copy its data. While no candidate has data, the node is a candidate only
// if mayCreate returns nil.
//
// The error wraps cluster.ErrRecord if the cluster record is incompatible with the argument "want".
// Any other error wraps ErrTwoStores or the context's error. Whenever the reason for waiting
// changes, Found passes the reason to the callback "waits", on the caller's goroutine. The seed is
// like Config.Seed.
func Found(ctx context.Context, a cluster.Authority, want cluster.Record, self cluster.Candidate, seed uint64, log *slog.Logger,
	mayCreate func() error, waits func(why string),
) (cluster.Record, error) {
	f := founding{a: a, want: want, self: self, jitter: newJitter(seed), log: log, mayCreate: mayCreate, waits: waits}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTimeout)
		defer cancel()
		_ = a.Withdraw(ctx, f.session) // if the withdrawal fails, the registration expires by itself
	}()
	for again := (retryPause{}); ; {
		record, err := f.await(ctx)
		switch {
		case record != nil:
			return *record, f.refuse(*record)
		case errors.Is(err, cluster.ErrRecord):
			return cluster.Record{}, fmt.Errorf("controller: %w", err)
		case errors.Is(err, ErrTwoStores):
			f.session = "" // stay registered until the session expires, so that the conflicting candidate also gets this error
			return cluster.Record{}, err
		case err == nil:
			again = retryPause{}
			continue
		}
		f.index = 0
		if ctx.Err() == nil && f.noteReason(err.Error()) {
			f.log.WarnContext(ctx, "waiting for Consul", slog.Any("err", err))
		}
		if !again.wait(ctx, f.jitter) {
			return cluster.Record{}, fmt.Errorf("controller: waiting to bootstrap the store: %w (last: %w)", context.Cause(ctx), err)
		}
	}
}

// founding is the state of a node that is waiting for the store to be bootstrapped.
type founding struct {
	a         cluster.Authority
	want      cluster.Record
	self      cluster.Candidate
	jitter    *jitter
	log       *slog.Logger
	mayCreate func() error
	waits     func(why string)
	session   cluster.Session
	index     uint64 // index of the last table
	reason    string
}

// noteReason records the reason for waiting, and reports whether the reason has changed.
func (f *founding) noteReason(why string) bool {
	if f.reason == why {
		return false
	}
	f.reason = why
	f.waits(why)
	return true
}

// await waits for the table to change, and returns the cluster record if it exists.
func (f *founding) await(ctx context.Context) (*cluster.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, standEvery+callTimeout)
	defer cancel()
	t, err := f.a.Table(ctx, cluster.Watch{Index: f.index, Wait: standEvery})
	if err != nil {
		return nil, err
	}
	if t.Record != nil {
		return f.reread(ctx, replaceRecord(ctx, f.a, f.record(f.self), f.log))
	}
	f.index = t.Index
	if f.self.ClusterID == [16]byte{} && len(withData(t.Candidates)) == 0 {
		if why := f.mayCreate(); why != nil {
			return nil, f.abstain(ctx, why)
		}
	}
	stands := slices.Contains(t.Candidates, f.self)
	if f.session, err = f.a.Stand(ctx, f.session, f.self); err != nil {
		f.session = "" // the session may have been lost; if it still exists, it expires by itself
		return nil, err
	}
	first, missing := founders(t.Candidates)
	switch {
	case missing == "":
		_, err := establish(ctx, f.a, f.record(first...), f.jitter, f.log, func(error) {})
		return f.reread(ctx, err)
	case f.self.ClusterID != [16]byte{} && len(withData(t.Candidates)) > 1:
		return nil, fmt.Errorf("%w: %s", ErrTwoStores, missing)
	}
	if stands && f.noteReason(missing) {
		f.log.InfoContext(ctx, "waiting for more nodes to bootstrap the store", slog.String("reason", missing))
	}
	return nil, nil
}

// abstain withdraws the node's candidacy, so that no other node makes it a founder of an empty store.
func (f *founding) abstain(ctx context.Context, why error) error {
	if f.noteReason(why.Error()) {
		f.log.ErrorContext(ctx, "waiting for a node that has data", slog.Any("err", why))
	}
	if f.session == "" {
		return nil
	}
	session := f.session
	f.session = "" // if the withdrawal fails, the registration expires by itself
	return f.a.Withdraw(ctx, session)
}

// reread returns the cluster record after an attempt to write it, in which another node may have won. The record is nil if
// the authority has lost it since. Only founders may create one, because any other node would invent a second store.
func (f *founding) reread(ctx context.Context, writeErr error) (*cluster.Record, error) {
	if writeErr != nil && !errors.Is(writeErr, cluster.ErrRecord) {
		return nil, writeErr
	}
	f.index = 0
	t, err := f.a.Table(ctx, cluster.Watch{})
	if err != nil {
		return nil, err
	}
	return t.Record, writeErr
}

// record returns the cluster record of a store with the given founders.
func (f *founding) record(first ...cluster.Candidate) cluster.Record {
	want := f.want
	for i, c := range first {
		want.Founders[i] = c.ID
	}
	if data := first[0]; data.ClusterID != [16]byte{} {
		want.ClusterID = data.ClusterID
		want.Shards = data.Shards
		want.Restored = data.Restored
	}
	return want
}

// refuse returns an error if this node is incompatible with the cluster record.
func (f *founding) refuse(r cluster.Record) error {
	err := r.Fit(f.want)
	switch id := f.self.ClusterID; {
	case err != nil:
		err = fmt.Errorf("controller: %w", err)
	case r.Store != f.want.Store: // an old record may name no store
		err = fmt.Errorf("controller: %w: the cluster record names no store, but this node uses %s: configure the store that the cluster uses", cluster.ErrRecord, f.want.Store)
	case id != [16]byte{} && id != r.ClusterID:
		err = fmt.Errorf("%w: this cluster uses store %s, but the data directory of %s belongs to store %s: give that node an empty directory; "+
			"to use that data instead, stop all nodes, delete the cluster's keys in Consul, empty the other nodes' directories, and start that node first",
			ErrTwoStores, uuid.UUID(r.ClusterID), f.self.Node, uuid.UUID(id))
	case id != [16]byte{} && r.Founders[0] != f.self.ID: // this node would lead a second Raft group with the same ID
		err = fmt.Errorf("%w: this cluster's store already exists, but the data directory of %s holds a backup or an earlier copy of it: give that node an empty directory; "+
			"to go back to that data, stop all nodes and delete the cluster's keys in Consul (see quern help backup)", ErrTwoStores, f.self.Node)
	}
	return err
}

// founders returns the candidates that bootstrap the store, or the reason why the store cannot be
// bootstrapped yet.
func founders(all []cluster.Candidate) (first []cluster.Candidate, missing string) {
	var names []string
	for _, c := range all { // sorted by name and ID
		switch last := len(first) - 1; {
		case last < 0 || first[last].Node != c.Node:
			first, names = append(first, c), append(names, c.Node)
		case first[last].ID != c.ID: // a candidate with the same ID is an earlier process on the same directory, which has just exited
			return nil, fmt.Sprintf("two nodes with different data directories are named %s: give each a unique name, or wait 20 s if one of them has stopped", c.Node)
		}
	}
	switch with := withData(first); {
	case len(with) > 1:
		return nil, fmt.Sprintf("%s and %s both have data: give one of them an empty directory", with[0].Node, with[1].Node)
	case len(first) < cluster.MaxFounders:
		return nil, fmt.Sprintf("%d of %d nodes have started: %s", len(first), cluster.MaxFounders, strings.Join(names, ", "))
	case len(with) == 1:
		return with, ""
	default:
		return first[:cluster.MaxFounders], ""
	}
}

// withData returns the candidates whose data directories contain data.
func withData(all []cluster.Candidate) (with []cluster.Candidate) {
	for _, c := range all {
		if c.ClusterID != [16]byte{} {
			with = append(with, c)
		}
	}
	return with
}
