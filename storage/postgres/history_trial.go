package postgres

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/big"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// confirmTimeout is how long a process waits for the owners of all shards to confirm their commits.
const confirmTimeout = 15 * time.Second

// Reasons why a server may have lost commits. They are stored in its row, so they must not change.
const (
	lostBeats        = "it is at an earlier time than the rest of the store, so it was restored or a standby that lacked commits was promoted"
	lostCommit       = "it lacks an acknowledged commit of shard %d, so it was restored or the wrong standby was promoted"
	lostInstance     = "its data was copied from another PostgreSQL instance"
	lostTimeline     = "it is on an earlier timeline than before, so a former primary has returned"
	lostAsynchronous = "it was promoted or restored, and its commits did not wait for a synchronous standby"
	lostDoubt        = "a node has found that it may lack commits"
)

const harmlessIfComplete = "nothing is lost if it is a complete copy"

// unproven reports whether a reason also applies to a server that has all commits.
func unproven(lost string) bool {
	return lost == lostInstance || lost == lostAsynchronous || lost == lostDoubt
}

// A trial decides once whether a server has lost commits. It runs inside history.admitting.
type trial struct {
	store     *Store
	conn      *pgx.Conn
	table     string // has the server's row
	timeline  string // of conn
	thorough  bool   // look for this process's last commits
	accept    bool   // accept a loss
	inherited string // a loss from the time when the store had one server

	own          ownBeat
	known        int64 // the highest beat that was acknowledged, as far as this process knows
	row          serverRow
	newEra       bool // a loss was accepted since this process last used the server
	lossReported bool // a process that does not use the row has found a loss
}

// run judges the server, records the verdict and publishes it.
func (t *trial) run(ctx context.Context) (_ *verdict, err error) {
	s, h := t.store, &t.store.history
	if err := t.read(ctx); err != nil {
		return nil, err
	}
	v := verdict{table: t.table, timeline: t.timeline, era: t.row.era()}
	if v.lost, err = t.judge(ctx); err != nil {
		return nil, err
	}
	if v.lost == lostAsynchronous && t.row.lost == "" && !t.accept {
		if v, err = t.confirm(ctx, v); err != nil {
			return nil, err
		}
	}
	if v.pending {
		return s.publish(v), nil
	}
	err = t.record(ctx, v.lost)
	if v.lost != "" && !t.accept {
		h.unrecorded = err != nil
		return s.publish(v), nil
	}
	if err != nil {
		return nil, err
	}
	if (t.newEra || v.lost != "") && h.table != "" {
		s.voidStates(ctx)
	}
	h.table, h.unrecorded = t.table, false
	h.read.Store(t.row.beat)
	if t.table == serverTable {
		for _, other := range s.server.Load().spread.view.Load().servers {
			other.observe(t.row.seen[other.name])
		}
	}
	return s.publish(verdict{table: t.table, timeline: t.timeline, era: t.row.era()}), nil
}

// read collects the evidence. It reads the row last, so that a server with all commits has reached the
// known beat.
func (t *trial) read(ctx context.Context) (err error) {
	s, h := t.store, &t.store.history
	if own := h.own.Load(); own != nil && own.table == t.table {
		t.own, t.known = *own, own.beat
	}
	var others peers
	if t.table == serverTable {
		t.known = max(t.known, s.server.Load().known.Load())
	} else if others, err = s.readPeers(ctx, t.conn); err != nil {
		return err
	}
	if t.row, err = s.readRow(ctx, t.conn, t.table); err != nil {
		return err
	}
	s.barrier.needed.Store(t.row.waits)
	var era int64 // a new table starts in era 0
	if h.table == t.table {
		era = h.read.Load() >> eraShift
		t.known = max(t.known, era<<eraShift)
	}
	t.newEra = h.table != "" && t.row.era() > era && !t.row.continues(era)
	t.accept = t.accept || others.accept
	h.dismissed = others.doubt && (h.dismissed || t.accept || t.newEra)
	t.lossReported = others.doubt && !h.dismissed
	return nil
}

// judge returns the reason why the server may have lost commits, or "" if it has all of them.
func (t *trial) judge(ctx context.Context) (lost string, err error) {
	if t.row.lost != "" {
		return t.row.lost, nil
	}
	if !t.newEra {
		if lost, err = t.recollect(ctx); lost != "" || err != nil {
			return lost, err
		}
	}
	switch {
	case t.row.beat < t.known:
		return lostBeats, nil
	case t.lossReported:
		return lostDoubt, nil
	default:
		return succession(t.row.timeline, t.timeline, t.row.synchronous), nil
	}
}

// recollect is like judge, but compares the server with what only this process knows.
func (t *trial) recollect(ctx context.Context) (lost string, err error) {
	h := &t.store.history
	last := h.verdict.Load()
	switch end, ended := t.row.seen[endKey+t.own.timeline]; {
	case t.inherited != "":
		return t.inherited, nil
	case h.unrecorded && last.timeline == t.timeline && t.row.continues(last.era):
		return last.lost, nil
	case ended && end < t.own.beat && t.row.continues(end>>eraShift):
		return lostBeats, nil // other processes have continued the beat since the failover
	case last.lost == "":
		lost = succession(last.timeline, t.timeline, t.row.name != "")
	}
	if lost == "" && t.thorough {
		_, lost, err = t.findCommits(ctx)
	}
	return lost, err
}

// differ reports whether two timelines are known to be different.
func differ(a, b string) bool { return a != b && a != "" && b != "" }

// succession returns the reason why a server on the timeline now may lack commits of the timeline was, or "".
// The argument synchronous tells whether those commits waited for a standby.
func succession(was, now string, synchronous bool) (lost string) {
	system := func(timeline string) string { return strings.Split(timeline, "/")[0] }
	switch {
	case !differ(was, now):
		return ""
	case system(was) != system(now):
		return lostInstance
	case now < was: // the numbers have a fixed width
		return lostTimeline
	case !synchronous:
		return lostAsynchronous
	default:
		return ""
	}
}

// findCommits looks for this process's last raise or commit of each shard, and describes one that is
// missing. It also returns the epochs of all shards that the server has.
func (t *trial) findCommits(ctx context.Context) (epochs map[uint32]uint64, lost string, err error) {
	s := t.store
	wanted := make([]progress, s.info.Shards)
	times, ids := make([]int64, len(wanted)), make([]int64, len(wanted))
	for shard := range s.info.Shards {
		if s.isHome(shard) {
			wanted[shard] = s.acknowledged(shard)
			times[shard], ids[shard] = wanted[shard].time, wanted[shard].id
		}
	}
	listed := `w.id = 0`
	if !s.bare.Load() {
		listed += ` OR coalesce((SELECT true FROM $commits c WHERE (c.shard, c.time, c.id) = (s.shard, w.time, w.id)), false)`
	}
	query := `SELECT s.shard, s.epoch, ` + s.shardTime() + `, ` + listed + ` FROM $shards s,
	LATERAL (SELECT ($1::bigint[])[s.shard + 1] AS time, ($2::bigint[])[s.shard + 1] AS id) w WHERE w.id IS NOT NULL`
	var shard uint32
	var epoch, time int64
	var found bool
	epochs = make(map[uint32]uint64)
	rows, _ := t.conn.Query(ctx, s.expand(query), times, ids) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{&shard, &epoch, &time, &found}, func() error {
		epochs[shard] = uint64(epoch)
		w := wanted[shard]
		order := cmp.Or(cmp.Compare(uint64(epoch), w.epoch), cmp.Compare(time, w.time))
		if w.epoch != 0 && (order < 0 || (order == 0 && !found)) {
			lost = fmt.Sprintf(lostCommit, shard)
		}
		return nil
	})
	return epochs, lost, err
}

// confirm revises the verdict on a promoted asynchronous standby. Only a shard's owner commits to it, so
// nothing is lost if every shard has an owner that finds its own last commit on the server.
func (t *trial) confirm(ctx context.Context, failed verdict) (verdict, error) {
	s, h := t.store, &t.store.history
	if s.options.Owns == nil || s.bare.Load() || t.row.name == "" {
		return failed, nil
	}
	v := failed
	v.lost, v.pending = "", true
	if *h.verdict.Load() != v {
		h.deadline = time.Now().Add(s.options.hooks.confirmTimeout)
	}
	s.publish(v) // from here on, no commit on the former primary is acknowledged
	epochs, lost, err := t.findCommits(ctx)
	if err != nil || lost != "" {
		failed.lost = lost
		return failed, err
	}
	prefix := confirmedKey + t.timeline + " "
	confirmed := new(big.Int)
	for key, beat := range t.row.seen {
		if shards, ok := new(big.Int).SetString(strings.TrimPrefix(key, prefix), 16); ok && strings.HasPrefix(key, prefix) && beat == t.row.beat {
			confirmed.Or(confirmed, shards)
		}
	}
	added, missing := false, false
	for shard := range s.info.Shards {
		switch {
		case confirmed.Bit(int(shard)) == 1:
		case t.vouches(shard, epochs):
			confirmed.SetBit(confirmed, int(shard), 1)
			added = true
		default:
			missing = true
		}
	}
	switch {
	case !missing:
		v.pending = false
	case time.Now().After(h.deadline):
		v = failed
	case added:
		next := t.row
		next.seen = map[string]int64{prefix + confirmed.Text(16): t.row.beat}
		err = s.writeRow(ctx, t.conn, t.table, t.row, next)
	}
	return v, err
}

// vouches reports whether this process owns a shard, and the server has the shard's row if and only if it
// should. The argument epochs holds the server's rows.
func (t *trial) vouches(shard uint32, epochs map[uint32]uint64) bool {
	s := t.store
	own := s.acknowledged(shard).epoch
	if own == 0 || t.newEra || !s.options.Owns(shard) {
		return false
	}
	if v := s.server.Load(); v != nil && v.spread.moving(shard) {
		return false // the server may have lost a part of the copy
	}
	epoch, has := epochs[shard]
	if s.isHome(shard) {
		return epoch == own
	}
	return !has
}

// record brings the server's row up to date with the result of the trial.
func (t *trial) record(ctx context.Context, lost string) error {
	s, old := t.store, t.row
	next := serverRow{
		name: s.name(), beat: old.beat, seen: make(map[string]int64),
		timeline: cmp.Or(t.timeline, old.timeline), synchronous: old.waits, lost: lost,
	}
	accepted := lost != "" && t.accept
	promoted := lost == "" && differ(old.timeline, t.timeline)
	switch {
	case accepted:
		next.beat, next.lost = nextEra(max(old.beat, t.known)), ""
	case promoted:
		next.seen[endKey+old.timeline] = old.beat
	case old.lost != "":
		return nil
	case lost == "" && old.name != "" && next.timeline == old.timeline && !s.inMemory(t.table):
		return nil
	}
	if accepted {
		if err := s.endLineages(ctx, t.conn); err != nil {
			return err
		}
	}
	if err := s.writeRow(ctx, t.conn, t.table, old, next); err != nil {
		return err
	}
	t.row.beat = next.beat
	if accepted {
		s.warnOfAcceptance(ctx, lost)
	} else if promoted {
		s.options.Logger.InfoContext(ctx, "a PostgreSQL standby was promoted, and its shards continue", slog.String("timeline", t.timeline))
	}
	return nil
}

// warnOfAcceptance reports that the store continues in spite of the given reason.
func (s *Store) warnOfAcceptance(ctx context.Context, lost string) {
	if unproven(lost) {
		s.options.Logger.WarnContext(ctx, "continuing with a PostgreSQL server whose commits cannot be verified", slog.String("reason", lost))
	} else {
		s.options.Logger.WarnContext(ctx, "continuing with a PostgreSQL server that may have lost commits", slog.String("reason", lost))
	}
}
