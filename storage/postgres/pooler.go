package postgres

import (
	"context"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5"
)

// pooler records what is known about a connection pooler between the node and the server.
type pooler struct {
	sync.Mutex

	keeps bool // the pooler is known to use session pooling
}

const keepSessions = "use session pooling (PgBouncer: pool_mode=session), or connect directly to the server"

// keeps rejects a pooler that gives a session's server connection to other clients between
// transactions, because the store's locks belong to sessions. A pooler is detected by a server
// process id that differs from the id that was announced when connecting. The pooler's mode is
// tested only once.
func (s *Store) keeps(ctx context.Context, conn *pgx.Conn) error {
	if pooled, _ := conn.PgConn().CustomData()[pooledKey].(bool); !pooled {
		return nil
	}
	s.pooler.Lock()
	defer s.pooler.Unlock()
	if s.pooler.keeps {
		return nil
	}
	other, err := s.dial(ctx, conn.Config())
	if err != nil {
		return err
	}
	defer closeConn(ctx, other)
	kept, err := apart(ctx, conn, other)
	if err != nil {
		return fmt.Errorf("postgres: cannot hold two sessions through the pooler; %s: %w", keepSessions, err)
	}
	if !kept {
		return fmt.Errorf("%w: transaction pooling cannot work, because the store's locks belong to sessions: %s", ErrUnfit, keepSessions)
	}
	s.pooler.keeps = true
	return nil
}

// apart reports whether each of two sessions stays on its own server process. The function detects
// both ways in which a pooler can share connections. If the pooler hands out the most recently used
// connection, the second session gets the first session's process and holds that process in a
// transaction. If the pooler hands out connections in rotation, the process ids change from one
// query to the next.
func apart(ctx context.Context, conn, other *pgx.Conn) (bool, error) {
	var first [2]int
	for pass := range 4 {
		if pass == 3 {
			if _, err := other.Exec(ctx, "begin"); err != nil {
				return false, err
			}
		}
		for turn := range 2 {
			i := (turn + pass) % 2 // vary the order, since strict alternation could match the pooler's rotation
			pid, err := process(ctx, []*pgx.Conn{other, conn}[i])
			if err != nil {
				return false, err
			}
			if pass == 0 {
				first[i] = pid
			}
			if pid != first[i] || pid == first[1-i] {
				return false, nil
			}
		}
	}
	return true, nil
}

// process returns the id of the server process that serves conn.
func process(ctx context.Context, conn *pgx.Conn) (pid int, err error) {
	err = conn.QueryRow(ctx, "SELECT pg_backend_pid()", pgx.QueryExecModeExec).Scan(&pid)
	return pid, err
}
