package postgres

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// dsqlRefusal is how Aurora DSQL answers the first statement of a session. It announces itself as PostgreSQL.
const dsqlRefusal = `setting configuration parameter "statement_timeout" not supported`

// checkEngine rejects the distributed engines that are known to speak PostgreSQL's protocol without having its
// locks. Some accept Quern's tables, and would fail only later. setErr is the result of the session's first statement.
func checkEngine(conn *pgconn.PgConn, setErr error) error {
	var engine string
	switch {
	case conn.ParameterStatus("crdb_version") != "":
		engine = "CockroachDB"
	case strings.Contains(conn.ParameterStatus("server_version"), "-YB-"):
		engine = "YugabyteDB"
	case setErr != nil && strings.Contains(setErr.Error(), dsqlRefusal):
		engine = "Aurora DSQL"
	default:
		return nil
	}
	return fmt.Errorf("%w: %s is not supported, because Quern relies on PostgreSQL's own locks: use PostgreSQL or the replicated store", ErrUnfit, engine)
}
