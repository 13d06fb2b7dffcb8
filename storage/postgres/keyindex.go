package postgres

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/sys/backoff"
)

// The primary key begins with the shard, so a range of all shards takes a search in each of them. The index by key has the
// records that pages read in one order. The server maintains it, whichever release writes, and no result depends on it.
// It is created together with the tables. If the schema of an only server lacks it, a review starts a build.

// indexedKeys is the predicate of the index. It selects index entries, markers and states, except for those of unindexedKinds.
// The planner uses the index only for statements that repeat it. It must never change, unless the index gets a new name.
const indexedKeys = `substr(key, 1, 1) IN ('i', 'j', 's') AND substr(key, 1, 9) <> '\x7307'::bytea || 'counter' AND ` +
	`substr(key, 1, 5) <> '\x7303'::bytea || 'map' AND substr(key, 1, 6) <> '\x7304'::bytea || 'lock' AND ` +
	`substr(key, 1, 10) <> '\x7308'::bytea || '$session'`

// createKeyIndex returns the statement that gives a table its index by key. what is INDEX or INDEX CONCURRENTLY.
func createKeyIndex(what, table string) string {
	return `CREATE ` + what + ` ` + table + `_by_key ON $` + table + ` (key, shard) WHERE ` + indexedKeys
}

// keyIndexLock names the advisory lock of a build.
const keyIndexLock = "index by key"

// unindexedKinds has the prefixes of the states that indexedKeys excludes.
var unindexedKinds = []string{"s\x07counter", "s\x03map", "s\x04lock", "s\x08$session"}

// isIndexed reports whether all keys with a prefix meet indexedKeys.
func isIndexed(prefix []byte) bool {
	for _, excluded := range unindexedKinds {
		if n := min(len(prefix), len(excluded)); string(prefix[:n]) == excluded[:n] {
			return false
		}
	}
	return strings.IndexByte("ijs", prefix[0]) >= 0
}

// keyIndexUsable is an SQL condition that holds if the index is valid. The table of hot records needs one too.
const keyIndexUsable = `EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('$states_by_key') AND indisvalid) AND
	(to_regclass('$hot') IS NULL OR EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('$hot_by_key') AND indisvalid))`

const (
	// keyIndexRecheck is how long a store assumes that a missing index is still missing.
	keyIndexRecheck = time.Second
	// keyIndexPatience is how long a build waits for older transactions. It keeps vacuum from the table meanwhile.
	keyIndexPatience = time.Minute
	// The delay between two builds doubles from the first of these to the second while they fail.
	firstKeyIndexRetry, lastKeyIndexRetry = 10 * time.Second, time.Hour
)

// keyIndex is what a store knows about the index by key.
type keyIndex struct {
	builder sync.WaitGroup

	mu        sync.Mutex
	missingAt time.Time // when a read last found no usable index
	building  bool
	nextBuild time.Time
	delay     time.Duration // after the last failure
	obstacle  string        // why the last review has started no build of a missing index
}

func (k *keyIndex) knownMissing() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return time.Since(k.missingAt) < keyIndexRecheck
}

func (k *keyIndex) noteMissing() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.missingAt = time.Now()
}

// wait returns once no build is running. The store's context must have ended.
func (k *keyIndex) wait() {
	k.mu.Lock() // a build that has not seen the end of the context is counted by now
	building := k.building
	k.mu.Unlock()
	if building {
		k.builder.Wait()
	}
}

// tendKeyIndex starts a build if the index is not usable, and nothing speaks against it. Otherwise it logs the reason once.
func (s *Store) tendKeyIndex(ctx context.Context) {
	var usable, replicates bool
	err := s.runOnce(ctx, s.checked(func(ctx context.Context, conn *pgx.Conn) error {
		if err := conn.QueryRow(ctx, s.expand(`SELECT `+keyIndexUsable)).Scan(&usable); err != nil || usable {
			return err
		}
		return conn.QueryRow(ctx, `SELECT `+published).Scan(&replicates)
	}))
	k := &s.keyIndex
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.building || s.quit.Err() != nil || (err != nil && !refused(err)) { // the next review reports an outage
		return
	}
	var obstacle string
	level := slog.LevelWarn
	switch {
	case usable:
	case s.options.noBuild:
		obstacle = "the URL has build_index=off"
	case err != nil:
		obstacle = fmt.Sprintf("the server does not tell whether the database uses logical replication (%v)", err)
	case replicates:
		obstacle = "the database uses logical replication, which DDL can break"
	case s.times.blocking.Load():
		obstacle = "the build must wait for a long transaction, or for the build of another node"
		level = slog.LevelInfo
	case !time.Now().Before(k.nextBuild):
		s.startKeyIndex()
	}
	if obstacle != "" && obstacle != k.obstacle {
		s.options.Logger.Log(ctx, level, "pages search each shard until the index states_by_key is created; see quern help postgres", slog.String("reason", obstacle))
	}
	k.obstacle = obstacle
}

// startKeyIndex starts a build. s.keyIndex.mu must be held.
func (s *Store) startKeyIndex() {
	k := &s.keyIndex
	k.building = true
	k.builder.Go(func() {
		err := s.buildKeyIndex(s.quit)
		if err != nil && s.quit.Err() == nil {
			s.warnOfKeyIndex(err)
		}
		k.mu.Lock()
		defer k.mu.Unlock()
		k.building = false
		if err != nil {
			k.delay = backoff.Grow(k.delay, firstKeyIndexRetry, lastKeyIndexRetry)
		} else {
			k.delay = 0
			k.missingAt = time.Time{}
		}
		k.nextBuild = time.Now().Add(k.delay)
	})
}

// warnOfKeyIndex logs the failure of a build.
func (s *Store) warnOfKeyIndex(err error) {
	log := s.options.Logger.With(slog.Any("err", err))
	if sqlState(err) == codeNoPrivilege {
		log.WarnContext(s.quit, "cannot create the index states_by_key, so pages search each shard; the role must own Quern's tables and have CREATE on their schema")
	} else {
		log.WarnContext(s.quit, "cannot create the index states_by_key, retrying; until then, pages search each shard")
	}
}

// buildKeyIndex creates the indexes that are missing or invalid, without blocking commits. It does nothing while another
// process does that. It has its own connection, because it lasts long and changes the session's settings.
func (s *Store) buildKeyIndex(ctx context.Context) error {
	conn, err := s.dial(ctx, s.pool.Config().ConnConfig)
	if err != nil {
		return err
	}
	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), sharedTimeout)
		defer cancel()
		_ = conn.Close(closing) // the server releases the lock in any case
	}()
	if err := s.afterConnect(ctx, conn); err != nil {
		return err
	}
	var alone bool
	if err := conn.QueryRow(ctx, `SELECT pg_try_advisory_lock($1)`, s.advisory(keyIndexLock)).Scan(&alone); err != nil || !alone {
		return err
	}
	if _, err := conn.Exec(ctx, fmt.Sprintf(`SET statement_timeout = 0; SET lock_timeout = %d`, keyIndexPatience.Milliseconds())); err != nil {
		return err
	}
	for _, table := range []string{"states", "hot"} {
		if err := s.indexTable(ctx, conn, table); err != nil {
			return err
		}
	}
	return nil
}

// indexTable gives a table a valid index by key, if the table exists.
func (s *Store) indexTable(ctx context.Context, conn *pgx.Conn, name string) error {
	const query = `SELECT to_regclass($1) IS NOT NULL, (SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass($1 || '_by_key'))`
	table := s.expand("$" + name)
	var exists bool
	var valid *bool // nil if there is no index
	if err := conn.QueryRow(ctx, query, table).Scan(&exists, &valid); err != nil || !exists || (valid != nil && *valid) {
		return err
	}
	if valid != nil { // a build has been interrupted, or an operator's is running
		const running = `SELECT EXISTS (SELECT FROM pg_stat_progress_create_index
	WHERE datname = current_database() AND coalesce(relid = to_regclass($1), true))` // the view hides the table of another role's build
		var busy bool
		if err := conn.QueryRow(ctx, running, table).Scan(&busy); err != nil || busy {
			return err
		}
		if _, err := conn.Exec(ctx, `DROP INDEX CONCURRENTLY `+table+`_by_key`); err != nil {
			return err
		}
	}
	log := s.options.Logger.With(slog.String("index", table+"_by_key"))
	log.InfoContext(ctx, "creating the global index")
	if _, err := conn.Exec(ctx, s.expand(createKeyIndex("INDEX CONCURRENTLY", name))); err != nil {
		return err
	}
	log.InfoContext(ctx, "created the global index")
	return nil
}
