package postgres

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// logins holds the credentials for new connections. Password and certificate files are read again
// for each connection. An operator cannot change a password on the server and in the file at the
// same instant, so while the two passwords differ, connections alternate between the password in
// the file and the last password that the server accepted.
type logins struct {
	options Options

	mu           sync.Mutex
	current      *pgx.ConnConfig // from the last successful read of the files
	lastAccepted string          // the last password that the server accepted
	refused      bool            // the server has rejected the password from the files
	lastLogged   string          // the last warning that was logged
}

// renew copies the current credentials from the files into the configuration of a new connection.
func (l *logins) renew(ctx context.Context, cfg *pgx.ConnConfig) {
	pair := clientCertificate(l.options.URL) // first, so that parse notices a file that has been replaced meanwhile
	fresh, _, err := l.options.parse()
	if err == nil {
		setCertificate(&fresh.ConnConfig.Config, pair)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err != nil: // for example, a certificate has been replaced but its key has not yet
		l.warnOnce(ctx, "cannot load PostgreSQL credential files, using the previous credentials", err)
	case fresh.ConnConfig.Password == "" && l.lastAccepted != "":
		l.warnOnce(ctx, "PostgreSQL password is missing, using the previous password", errors.New(noPassword))
		fresh.ConnConfig.Password = l.lastAccepted
		l.current = fresh.ConnConfig
	default:
		if l.current != nil && l.current.Password != fresh.ConnConfig.Password {
			l.refused = false
		}
		l.current = fresh.ConnConfig
	}
	if l.current == nil {
		return
	}
	// The driver keeps a part of the TLS settings in a private field, which only a copy of the whole configuration has.
	own := cfg.Config
	cfg.Config = *l.current.Config.Copy()
	cfg.RuntimeParams = own.RuntimeParams
	cfg.DialFunc = own.DialFunc
	cfg.ValidateConnect = own.ValidateConnect
	cfg.OnNotice = own.OnNotice
	if l.refused && l.lastAccepted != "" {
		cfg.Password = l.lastAccepted
	}
}

// clientCertificate loads the certificate that the URL or the variables name. The driver would read the files at each
// handshake, and fail while only one of them has been replaced. The result is nil if there is no valid pair, and also for
// an encrypted key or a service file, which are left to the driver.
func clientCertificate(text string) []tls.Certificate {
	u, err := url.Parse(text)
	if err != nil {
		return nil
	}
	query := decodeQuery(u)
	setting := func(name string) string {
		if query.Has(name) {
			return strings.ReplaceAll(query.Get(name), "\x00", " ")
		}
		return os.Getenv("PG" + strings.ToUpper(name))
	}
	pair, err := tls.LoadX509KeyPair(setting("sslcert"), setting("sslkey"))
	if err != nil || setting("service") != "" {
		return nil
	}
	return []tls.Certificate{pair}
}

// setCertificate sets the client certificate for all hosts. With nil, the driver reads the files.
func setCertificate(cfg *pgconn.Config, pair []tls.Certificate) {
	for _, try := range slices.Concat(hostsOf(cfg)...) {
		if try.TLSConfig != nil {
			try.TLSConfig.Certificates = pair
		}
	}
}

// accepted records that the server accepted a password.
func (l *logins) accepted(ctx context.Context, password string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastAccepted = password
	if l.current == nil || l.current.Password == password {
		l.refused = false
		if l.lastLogged != "" {
			l.lastLogged = ""
			l.options.Logger.InfoContext(ctx, "PostgreSQL server accepts new connections")
		}
	}
}

// failed records a failed connection attempt. The method logs the reason if the operator needs to
// act.
func (l *logins) failed(ctx context.Context, err error) {
	failed, ok := errors.AsType[*pgconn.ConnectError](err)
	if !ok {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if strings.HasPrefix(sqlState(err), classBadLogin) {
		l.refused = l.current != nil && l.current.Password == failed.Config.Password
	}
	if advice := loginAdvice(err); advice != "" {
		l.warnOnce(ctx, "PostgreSQL server rejects new connections", fmt.Errorf("%s: %w", advice, err))
	}
}

// warnOnce logs a warning unless the warning is the same as the previous warning. l.mu must be
// held.
func (l *logins) warnOnce(ctx context.Context, message string, err error) {
	if l.lastLogged != message {
		l.lastLogged = message
		l.options.Logger.WarnContext(ctx, message, slog.Any("err", err)) //nolint:sloglint // all callers pass constants
	}
}

const (
	noPassword       = "there is no password: set PGPASSFILE to a file that contains HOST:PORT:DATABASE:ROLE:PASSWORD"
	wrongPassword    = "the password is wrong or has expired: set it with ALTER ROLE, and put the same password in the PGPASSFILE file, in PGPASSWORD or in the URL"
	wrongCertificate = "set PGSSLCERT and PGSSLKEY to the node's certificate and key; the server must trust the certificate authority that issued it"
	tooManyConns     = "the server has no free connection: raise max_connections or the CONNECTION LIMIT, or lower pool_max_conns in the URL of every node"
	// hungUp is the error text that appears instead of the server's reason if the server closes
	// the connection immediately.
	hungUp = "failed to write startup message"
)

// advices maps fragments of login errors to advice for the operator.
var advices = []struct{ words, advice string }{
	{"requires a valid client certificate", "set PGSSLCERT and PGSSLKEY to the node's certificate and key"},
	{"certificate authentication failed", "the node's certificate must be issued for the role, or be mapped to it in pg_ident.conf"},
	{"no pg_hba.conf entry", "add a line for this role and address to pg_hba.conf, or set sslmode to match that file"},
	{refusedTLS, "set ssl = on in postgresql.conf, or use another sslmode in the URL"},
	{"signed by unknown authority", "set PGSSLROOTCERT to the certificate authority that issued the server's certificate"},
	{"verify-ca without a root certificate", "set PGSSLROOTCERT to the certificate authority that issued the server's certificate"},
	{"certificate is valid for", "use a host name in the URL that the server's certificate is valid for"},
	{"doesn't contain any IP SANs", "use a host name in the URL that the server's certificate is valid for"},
	{"certificate is not valid for any names", "use a host name in the URL that the server's certificate is valid for"},
	{"certificate has expired or is not yet valid", "give the server a new certificate, or correct this machine's clock"},
	{"remote error: tls: ", wrongCertificate},
}

// loginAdvice returns advice for a failed login, or "" if err is not a login error.
func loginAdvice(err error) string {
	for _, a := range advices {
		if strings.Contains(err.Error(), a.words) {
			return a.advice
		}
	}
	failed, ok := errors.AsType[*pgconn.ConnectError](err)
	switch {
	case sqlState(err) == codeTooManyConns:
		return tooManyConns
	case ok && failed.Config.TLSConfig != nil && strings.Contains(err.Error(), hungUp) && !strings.Contains(failed.Error(), refusedTLS):
		return wrongCertificate
	case !strings.HasPrefix(sqlState(err), classBadLogin):
		return ""
	case ok && failed.Config.Password == "":
		return noPassword
	default:
		return wrongPassword
	}
}
