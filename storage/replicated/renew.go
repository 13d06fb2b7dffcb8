package replicated

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/storage/internal/datadir"
)

// Stopped returns a channel that is closed when the replica has stopped; Failing gives the reason.
// After ErrOldFolder or ErrCorrupt, only Renew helps, and ErrCrowded asks for it too. After any other
// ErrStopped, Reopen may be enough.
func (s *Store) Stopped() <-chan struct{} { return s.group.quit }

// stopped returns a Store that has already stopped, for a replica that cannot start from its
// directory.
func stopped(o Options, why error) (*Store, error) {
	f, err := InspectIn(o.FS, o.Dir)
	if err != nil {
		return nil, err
	}
	id := identity{f.Cluster, f.Member, f.Shards}
	s := &Store{
		options: o, info: id.info(), ended: true, done: make(chan struct{}),
		group: &group{log: o.Logger, quit: make(chan struct{})}, others: newTransport(id, nil, &o),
	}
	s.group.fail(why)
	s.others.end()
	close(s.done)
	return s, nil
}

// Reopen closes the replica and starts it again on the same directory, as a new process would.
// Reopen returns errors from Close and Open, and may be called again after an error.
func (s *Store) Reopen(ctx context.Context) (*Store, error) {
	if err := s.Close(ctx); err != nil {
		return nil, err
	}
	return Open(s.options)
}

// Renew closes a replica whose data must no longer be used, and hands its directory over to a new
// replica, which waits to receive the data from the other replicas. Renew deletes everything in
// the directory, so another replica must first prove that the group has a majority without the
// closed replica. Without that proof, Renew returns ErrNoMajority and may be called again.
func (s *Store) Renew(ctx context.Context, member uint64, others []uint64) (*Store, error) {
	if err := s.Close(ctx); err != nil {
		return nil, err
	}
	t := newTransport(s.others.id, nil, &s.options)
	t.group = s.group
	defer context.AfterFunc(ctx, t.end)()
	if !slices.ContainsFunc(others, func(id uint64) bool { return t.hasMajority(ctx, id) }) {
		return nil, fmt.Errorf("%w without this replica; its data directory is kept until a majority is available", ErrNoMajority)
	}
	if err := s.options.dirOptions().renew(member); err != nil {
		return nil, err
	}
	return Open(s.options)
}

// hasMajority reports whether another replica can pass a barrier, which requires a majority.
func (t *transport) hasMajority(ctx context.Context, member uint64) bool {
	f, err := t.open(ctx, connKey{member, carriesBarrier})
	if err != nil {
		return false
	}
	defer t.close(f.conn)
	if err = f.conn.SetDeadline(time.Now().Add(stuckTimeout)); err == nil {
		_, err = f.r.ReadByte()
	}
	return err == nil
}

// proveMajority serves the request that hasMajority sends.
func (t *transport) proveMajority(f *frames) error {
	ctx, cancel := context.WithTimeoutCause(context.Background(), failingAfter, ErrNoMajority)
	defer cancel()
	if err := t.group.barrier(ctx); err != nil {
		return err
	}
	_, err := f.conn.Write([]byte{1})
	return err
}

func (o dirOptions) renew(member uint64) (err error) {
	o = o.withDefaults()
	if err := checkMember(member); err != nil {
		return err
	}
	if o.dir, err = datadir.Make(o.fs, o.dir); err != nil {
		return err
	}
	lock, err := datadir.Lock(o.fs, o.dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	f, err := datadir.Load(o.fs, o.dir, storeName)
	if err != nil {
		return err
	}
	id := identity{f.ClusterID(), member, f.Shards}
	return o.replace(id, func(in string) error { return o.fill(id, in) })
}
