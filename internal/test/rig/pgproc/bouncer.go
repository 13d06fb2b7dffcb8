//go:build linux

package pgproc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// bouncerPort is the port number in the name of a Bouncer's Unix socket.
const bouncerPort = "6432"

// Bouncer is a private PgBouncer in front of a Server.
type Bouncer struct {
	server    *Server
	home      string
	libraries string
	version   string
	process   *nodeproc.Life
}

// StartBouncer starts PgBouncer in front of the given server and waits until PgBouncer accepts
// connections. Each setting is a line of pgbouncer.ini, such as "pool_mode=session". Close the
// Bouncer before the server.
func StartBouncer(ctx context.Context, server *Server, settings ...string) (*Bouncer, error) {
	program, root, err := findBouncer()
	if err != nil {
		return nil, err
	}
	b := &Bouncer{server: server, libraries: "LD_LIBRARY_PATH="} // use the system's libraries
	// Use the server's directory, because the user that runs the server can access it. That
	// directory is also cleaned up by the function named sweep.
	if b.home, err = os.MkdirTemp(server.home, "bouncer"); err != nil {
		return nil, fmt.Errorf("pgproc: %w", err)
	}
	if root != "" {
		copied := filepath.Join(b.home, "root")
		if text, err := exec.CommandContext(ctx, "cp", "-R", root, copied).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("pgproc: copy: %w\n%s", err, text)
		}
		program = filepath.Join(copied, "usr/sbin/pgbouncer")
		b.libraries = libraries(copied)
	}
	if err := b.configure(settings); err != nil {
		return nil, err
	}
	version, err := b.command(ctx, program, "--version").CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("pgproc: pgbouncer: %w\n%s", err, version)
	}
	b.version, _, _ = strings.Cut(string(version), "\n")
	// The process is stopped with a signal, so it must not depend on ctx.
	if b.process, err = launch(b.command(context.WithoutCancel(ctx), program, "-q", b.file("ini")), b.Log); err != nil {
		return nil, err
	}
	if err := b.ready(ctx); err != nil {
		return nil, errors.Join(err, b.Close())
	}
	return b, nil
}

// configure writes PgBouncer's configuration files. The configuration lets the user [Role] connect
// without a password.
func (b *Bouncer) configure(settings []string) error {
	text := fmt.Sprintf(`[databases]
* = host=%s port=5432
[pgbouncer]
listen_port = %s
unix_socket_dir = %s
auth_type = trust
auth_file = %s
logfile = %s
server_login_retry = 0.1
%s
`, b.server.home, bouncerPort, b.home, b.file("users"), b.file("log"), strings.Join(settings, "\n"))
	for name, content := range map[string]string{"ini": text, "users": fmt.Sprintf("%q \"\"\n", Role), "log": ""} {
		if err := os.WriteFile(b.file(name), []byte(content), 0o600); err != nil {
			return fmt.Errorf("pgproc: %w", err)
		}
	}
	if b.server.user == nil {
		return nil
	}
	for _, path := range []string{b.home, b.file("ini"), b.file("users"), b.file("log")} {
		if err := os.Chown(path, int(b.server.user.Uid), int(b.server.user.Gid)); err != nil {
			return fmt.Errorf("pgproc: %w", err)
		}
	}
	return nil
}

func (b *Bouncer) file(name string) string { return filepath.Join(b.home, name) }

func (b *Bouncer) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	b.server.arrange(cmd)
	cmd.Dir, cmd.Env = b.home, append(cmd.Env, b.libraries) // overrides the server's library path
	return cmd
}

// ready waits until PgBouncer accepts connections.
func (b *Bouncer) ready(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return b.process.Until(ctx, func() bool {
		conn, err := net.Dial("unix", b.file(".s.PGSQL."+bouncerPort))
		return err == nil && conn.Close() == nil
	})
}

// URL returns the URL of the database named Role, with additional query parameters.
func (b *Bouncer) URL(parameters ...string) string {
	return urlOf(b.home, Role, "", Role, append([]string{"port=" + bouncerPort}, parameters...))
}

// Version returns PgBouncer's version.
func (b *Bouncer) Version() string { return b.version }

// Log returns PgBouncer's log.
func (b *Bouncer) Log() string {
	text, err := os.ReadFile(b.file("log"))
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// Close kills PgBouncer and removes its files.
func (b *Bouncer) Close() error {
	b.process.Kill()
	return os.RemoveAll(b.home)
}
