package postgres

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
)

// A server's beat is a counter that increases about once a second, and that the other servers record.
// The bits above eraShift count how often an operator has accepted that the server lost commits.
const eraShift = 32

// admittedKey is the key in a connection's custom data that marks a connection that has passed
// server.admit.
const admittedKey = "quern admitted"

// history is what this process knows about the commits that a server must have.
type history struct {
	// known is the highest beat whose commit was acknowledged, to this process or to one that recorded it
	// on a server. A beat that is merely visible does not count, because the standbys may lack it.
	known atomic.Int64
	// void holds, for each shard, the highest epoch under which this process may hold states that the
	// server has lost.
	void []atomic.Uint64
	// read is the server's beat at the last admission.
	read atomic.Int64
	// waited is the beat that the watcher saw one interval ago. Only the watcher uses it.
	waited int64

	admitting turnstile // guards the fields below
	met       bool      // a connection has been admitted
	timeline  string    // of the last admitted connection
}

func (h *history) observe(beat int64) {
	for known := h.known.Load(); beat > known && !h.known.CompareAndSwap(known, beat); {
		known = h.known.Load()
	}
}

// serverRow is the row of the table named server.
type serverRow struct {
	name string
	beat int64
	seen map[string]int64 // the acknowledged beats of all servers
	// timeline is the last timeline that is known to have all commits.
	timeline    string
	synchronous bool   // at the last beat, commits waited for a standby
	lost        string // why the server may have lost commits, or empty
}

// readRow reads the server's own row, and checks that the connection leads to this server.
func (v *server) readRow(ctx context.Context, store *Store, conn *pgx.Conn) (r serverRow, err error) {
	err = conn.QueryRow(ctx, store.expand(`SELECT name, beat, seen, timeline, synchronous, lost FROM $server`)).
		Scan(&r.name, &r.beat, &r.seen, &r.timeline, &r.synchronous, &r.lost)
	switch {
	case sqlState(err) == codeUndefinedTable:
		err = fmt.Errorf("%w: the schema %q is from before the store had several servers; restore a later backup", ErrBackwards, store.schema)
	case err == nil && r.name != v.name:
		err = fmt.Errorf("%w: the URL of %s leads to the server %s", ErrOtherCluster, v.name, r.name)
	}
	return r, err
}

// admitted returns a function that runs f only on connections that have passed server.admit.
func (v *server) admitted(store *Store, f func(context.Context, *pgx.Conn) error) func(context.Context, *pgx.Conn) error {
	return func(ctx context.Context, conn *pgx.Conn) error {
		if conn.PgConn().CustomData()[admittedKey] == nil {
			if err := v.admit(ctx, store, conn); err != nil {
				return err
			}
		}
		return f(ctx, conn)
	}
}

// admit checks that a connection leads to a server that has all acknowledged commits. If commits may be
// missing, admit records that on the server, so that no process uses the server until [Spread.Accept].
func (v *server) admit(ctx context.Context, store *Store, conn *pgx.Conn) error {
	h := &v.history
	if err := h.admitting.enter(ctx); err != nil {
		return err
	}
	defer h.admitting.leave()
	// Probes wait for the turnstile too, so a silent connection must not hold it for long.
	ctx, cancel := context.WithTimeout(ctx, v.spread.options.hooks.probeTimeout)
	defer cancel()
	known := h.known.Load() // before the query, so that a server with all commits has reached it
	r, err := v.readRow(ctx, store, conn)
	if err != nil {
		return err
	}
	if r.lost == "" {
		if r.lost, err = v.judge(ctx, store, conn, r, known); err != nil {
			return err
		}
	}
	if r.lost != "" {
		return v.lostError(r.lost)
	}
	if h.met && r.beat>>eraShift != h.read.Load()>>eraShift {
		v.voidStates(ctx)
	}
	h.met, h.timeline = true, timelineOf(conn)
	h.read.Store(r.beat)
	store.sole.Store(nil)
	for _, other := range v.spread.view.Load().servers {
		other.history.observe(r.seen[other.name])
	}
	conn.PgConn().CustomData()[admittedKey] = true
	return nil
}

// judge returns the reason why the server may have lost commits, or "" if it has all of them. It records
// the result in the server's row.
func (v *server) judge(ctx context.Context, store *Store, conn *pgx.Conn, r serverRow, known int64) (lost string, err error) {
	h, timeline := &v.history, timelineOf(conn)
	if r.beat < known {
		lost = "it is at an earlier time than the rest of the store, so it was restored or a standby that lacked commits was promoted"
	} else if lost = succession(r.timeline, timeline, r.synchronous); lost == "" && r.beat>>eraShift == h.read.Load()>>eraShift {
		if lost, err = v.recollect(ctx, store, conn); err != nil {
			return "", err
		}
	}
	if lost == "" && r.timeline == timeline {
		return "", nil
	}
	const statement = `UPDATE $server SET lost = $1, timeline = $2 WHERE lost = '' AND beat >> $3 = $4`
	if _, err = conn.Exec(ctx, store.expand(statement), lost, timeline, eraShift, r.beat>>eraShift); lost != "" {
		return lost, nil // the server is rejected even if the reason was not recorded
	}
	if err == nil {
		v.logPromotion(ctx, timeline)
	}
	return "", err
}

// succession returns the reason why a server on the timeline now may lack commits of the timeline was, or "".
// The argument synchronous tells whether those commits waited for a standby.
func succession(was, now string, synchronous bool) (lost string) {
	system := func(timeline string) string { return strings.Split(timeline, "/")[0] }
	switch {
	case was == now:
		return ""
	case system(was) != system(now):
		return "its data was copied from another PostgreSQL instance"
	case now < was: // the numbers have a fixed width
		return "it is on an earlier timeline than before, so a former primary has returned"
	case !synchronous:
		return "it was promoted or restored, and its commits did not wait for a synchronous standby"
	default:
		return ""
	}
}

// recollect compares the server with what only this process knows, and describes a loss or returns "". The
// first admission inherits the verdict from the time when the store had one server, because the process
// that created the server's row may not have known of a loss.
func (v *server) recollect(ctx context.Context, store *Store, conn *pgx.Conn) (lost string, err error) {
	if o := store.sole.Load(); o != nil {
		t, err := o.judge(ctx, conn, true)
		if err != nil {
			return "", err
		}
		return t.lost, nil
	}
	if h := &v.history; !h.met || h.timeline == timelineOf(conn) {
		return "", nil
	}
	return v.missingCommit(ctx, store, conn)
}

// acknowledged returns this process's last raise and commit of a shard, unless their loss was accepted.
func (v *server) acknowledged(shard uint32) progress {
	if p := v.spread.places[shard].progress(); p.epoch > v.history.void[shard].Load() {
		return p
	}
	return progress{}
}

// missingCommit compares the rows of the server's shards with this process's last raises and commits.
// It describes a shard that is behind, or returns "".
func (v *server) missingCommit(ctx context.Context, store *Store, conn *pgx.Conn) (lost string, err error) {
	acknowledged := make([]progress, len(v.spread.places))
	for i := range acknowledged {
		// Just after server.takeOver, the home may still be the server's predecessor, which has the same store.
		if v.spread.places[i].home.Load().store.Load() == store {
			acknowledged[i] = v.acknowledged(uint32(i))
		}
	}
	var shard uint32
	var epoch, time int64
	rows, _ := conn.Query(ctx, store.expand(`SELECT shard, epoch, time FROM $shards WHERE shard >= 0 AND shard < $1`), len(acknowledged)) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{&shard, &epoch, &time}, func() error {
		if a := acknowledged[shard]; uint64(epoch) < a.epoch || a.epoch != 0 && uint64(epoch) == a.epoch && time < a.time {
			lost = fmt.Sprintf("it lacks an acknowledged commit of shard %d, so it was restored or the wrong standby was promoted", shard)
		}
		return nil
	})
	return lost, err
}

// lostError returns the error for a server that may have lost commits for the given reason.
func (v *server) lostError(reason string) error {
	return fmt.Errorf("%w: %s; to continue without the missing commits, run quern store accept %s", ErrBackwards, reason, v.name)
}

// logPromotion logs that the shards continue on a new timeline.
func (v *server) logPromotion(ctx context.Context, timeline string) {
	v.log.InfoContext(ctx, "a synchronous PostgreSQL standby was promoted, and its shards continue", slog.String("timeline", timeline))
}

// voidStates makes this process reload its shards after an operator has accepted lost commits.
func (v *server) voidStates(ctx context.Context) {
	for i := range v.history.void {
		v.history.void[i].Store(v.spread.places[i].progress().epoch)
	}
	v.log.WarnContext(ctx, "an operator has accepted that a PostgreSQL server lost commits; reloading the shards")
	v.spread.options.OnLost(fmt.Errorf("%w: the server %s has lost commits", ErrBackwards, v.name))
}

// checkEpoch returns an error if the states that this process loaded under an epoch may be newer than
// the server's. Epoch 0 stands for no states.
func (v *server) checkEpoch(shard uint32, epoch uint64) error {
	if epoch != 0 && epoch <= v.history.void[shard].Load() {
		return fmt.Errorf("%w: the server %s has lost commits since shard %d had epoch %d", ErrBackwards, v.name, shard, epoch)
	}
	return nil
}

// beat increases the server's beat, unless another process has done so since the last call, and records
// the acknowledged beats of all servers.
func (v *server) beat(ctx context.Context) {
	h := &v.history
	read := h.read.Load()
	if read != h.waited {
		h.waited = read
		return
	}
	seen := make(map[string]int64)
	for _, other := range v.spread.view.Load().servers {
		seen[other.name] = other.history.known.Load()
	}
	ctx, cancel := context.WithTimeout(ctx, probeEvery)
	defer cancel()
	const statement = `UPDATE $server SET beat = beat + 1, seen = seen || $2::text::jsonb, synchronous = ` + synchronous + `
	WHERE beat = $1 AND lost = '' RETURNING beat`
	store := v.store.Load()
	_ = store.attempt(ctx, func(ctx context.Context, conn *pgx.Conn) error { // the next probe shows whether the server is down
		warned := warnings(conn)
		rows, _ := conn.Query(ctx, store.expand(statement), read, encode(seen)) // ForEachRow returns the error
		var beat int64
		_, err := pgx.ForEachRow(rows, []any{&beat}, func() error { return nil })
		if err == nil && beat != 0 {
			if h.waited = beat; warnings(conn) == warned {
				h.observe(beat)
			}
		}
		return err
	})
}
