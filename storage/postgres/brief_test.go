//go:build system

package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// briefRig has a store with one connection for snapshots, and a record whose value counts its writes.
type briefRig struct {
	*testing.T

	server  *pgproc.Server
	store   indexedStore
	version byte
}

func newBriefRig(t *testing.T) *briefRig {
	t.Helper()
	r := &briefRig{T: t, server: testservice.Postgres(t), version: '0'}
	r.store = openIndexed(t, postgres.Options{URL: r.server.URL("schema=q&pool_max_conns=4")})
	r.write()
	return r
}

func (r *briefRig) write() {
	r.version++
	b := storage.Batch{Epoch: 1, Records: []storage.Record{{Key: []byte("t"), Value: []byte{r.version}}}}
	if err := r.store.Commit(r.Context(), []storage.Batch{b})[0].Err; err != nil {
		r.Error(err)
	}
}

func (r *briefRig) read(ctx context.Context) (value string, err error) {
	err = r.store.Read(ctx, 0, [][]byte{[]byte("t")}, func(_ int, stored []byte) { value = string(stored) })
	return value, err
}

// briefCaller is a call of Isolate that the test takes through its reads one by one.
type briefCaller struct {
	// steps takes the next read, and is closed to let the call return.
	steps chan func(context.Context) error
	// stepped gets the error of each read.
	stepped chan error
	// runs is valid once result has the call's error.
	runs   int
	result chan error
}

// join starts a brief snapshot, and returns once it has been assigned. A second run reads the record by itself.
func (r *briefRig) join(ctx context.Context, small bool) *briefCaller {
	c := &briefCaller{steps: make(chan func(context.Context) error), stepped: make(chan error, 1), result: make(chan error, 1)}
	joined := make(chan struct{})
	go func() {
		c.result <- r.store.Isolate(storage.Brief(ctx, small), func(ctx context.Context) (err error) {
			c.runs++
			if c.runs > 1 {
				_, err = r.read(ctx)
				return err
			}
			close(joined)
			for step := range c.steps {
				err = step(ctx)
				c.stepped <- err
			}
			return err
		})
	}()
	<-joined
	return c
}

// see makes a caller read the record.
func (r *briefRig) see(c *briefCaller) (value string, _ error) {
	c.steps <- func(ctx context.Context) (err error) {
		value, err = r.read(ctx)
		return err
	}
	err := <-c.stepped
	return value, err
}

func (r *briefRig) wantSeen(c *briefCaller, want string) {
	r.Helper()
	if got, err := r.see(c); got != want || err != nil {
		r.Errorf("read %q, %v; want %q", got, err, want)
	}
}

func (r *briefRig) wantEnd(c *briefCaller, runs int, want error) {
	r.Helper()
	close(c.steps)
	if err := <-c.result; !errors.Is(err, want) || c.runs != runs {
		r.Errorf("the call ended after %d runs with %v; want %d and %v", c.runs, err, runs, want)
	}
}

// occupy takes the connection until the result is called, so that later callers wait together.
func (r *briefRig) occupy() (release func()) {
	c := r.join(r.Context(), false)
	r.wantSeen(c, string(r.version))
	return func() { r.wantEnd(c, 1, nil) }
}

func TestWaitingCallersShareASnapshot(t *testing.T) {
	t.Parallel()
	r := newBriefRig(t)
	release := r.occupy()
	first := r.join(t.Context(), true)
	r.write()
	second := r.join(t.Context(), true)
	release()
	r.wantSeen(first, "2")
	r.write()
	late := r.join(t.Context(), true)
	r.wantSeen(second, "2") // the only connection serves both
	r.wantEnd(first, 1, nil)
	r.wantSeen(second, "2")
	r.wantEnd(second, 1, nil)
	r.wantSeen(late, "3")
	r.wantEnd(late, 1, nil)
}

func TestLargeCallersShareNoSnapshot(t *testing.T) {
	t.Parallel()
	r := newBriefRig(t)
	release := r.occupy()
	callers := []*briefCaller{r.join(t.Context(), true), r.join(t.Context(), false)}
	release()
	var seen []string
	var reading sync.WaitGroup
	for _, c := range callers { // the connection orders them
		reading.Go(func() {
			value, err := r.see(c)
			seen = append(seen, fmt.Sprint(value, " ", err))
			r.write()
			r.wantEnd(c, 1, nil)
		})
	}
	reading.Wait()
	if want := []string{"1 <nil>", "2 <nil>"}; !slices.Equal(seen, want) {
		t.Errorf("the callers read %q, want %q", seen, want)
	}
}

func TestSharedSnapshotOutlastsACanceledCaller(t *testing.T) {
	t.Parallel()
	r := newBriefRig(t)
	release := r.occupy()
	ctx, cancel := context.WithCancel(t.Context())
	canceled, other := r.join(ctx, true), r.join(t.Context(), true)
	release()
	r.wantSeen(canceled, "1")
	cancel()
	if _, err := r.see(canceled); err == nil {
		t.Error("a canceled caller has read")
	}
	r.wantEnd(canceled, 1, context.Canceled)
	r.write()
	r.wantSeen(other, "1")
	r.wantEnd(other, 1, nil)
}

func TestBriefSnapshotOutlastsACanceledRead(t *testing.T) {
	t.Parallel()
	r := newBriefRig(t)
	c := r.join(t.Context(), true)
	r.wantSeen(c, "1")
	c.steps <- func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		cancel()
		_, err := r.read(ctx)
		return err
	}
	if err := <-c.stepped; !errors.Is(err, context.Canceled) {
		t.Errorf("the canceled read has got %v", err)
	}
	r.write()
	r.wantSeen(c, "1")
	r.wantEnd(c, 1, nil)
}

func TestCancellationDuringASlowRoundTrip(t *testing.T) {
	t.Parallel()
	r := newBriefRig(t)
	release := r.occupy()
	ctx, cancel := context.WithCancel(t.Context())
	canceled, other := r.join(ctx, true), r.join(t.Context(), true)
	release()
	lock, err := pgx.Connect(t.Context(), r.server.URL())
	must(t, err)
	defer lock.Close(t.Context())
	_, err = lock.Exec(t.Context(), `BEGIN; LOCK TABLE q.states`)
	must(t, err)
	canceled.steps <- func(ctx context.Context) error {
		_, err := r.read(ctx)
		return err
	}
	eventually(t, func() bool {
		return queryText(t, r.server, `SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)::text`) == "true"
	})
	cancel()
	r.wantEnd(canceled, 1, context.Canceled)
	_, err = lock.Exec(t.Context(), `COMMIT`)
	must(t, err)
	if _, err := r.see(other); err == nil {
		t.Error("a read has succeeded without the connection")
	}
	r.wantEnd(other, 2, nil)
}

func TestFailedBriefSnapshotsAreRepeated(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		fault string
		want  error
	}{
		"the connection breaks": {`SELECT count(pg_terminate_backend(pid, 60000))::text FROM pg_stat_activity
			WHERE pid <> pg_backend_pid() AND backend_type = 'client backend'`, nil},
		"a shard goes backwards": {`UPDATE q.shards SET epoch = 0 WHERE shard = 0 RETURNING ''`, postgres.ErrBackwards},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newBriefRig(t)
			release := r.occupy()
			callers := []*briefCaller{r.join(t.Context(), true), r.join(t.Context(), true)}
			release()
			queryText(t, r.server, test.fault)
			for _, c := range callers {
				if value, err := r.see(c); err == nil && test.want != nil {
					t.Errorf("read %q", value)
				}
			}
			for _, c := range callers {
				close(c.steps)
				if err := <-c.result; !errors.Is(err, test.want) {
					t.Errorf("the call ended with %v, want %v", err, test.want)
				}
			}
		})
	}
}
