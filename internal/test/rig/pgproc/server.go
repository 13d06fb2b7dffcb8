//go:build linux

package pgproc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// Role is the name of a new server's superuser and of its database.
const Role = "quern"

const (
	// The name of a server's temporary directory starts with this prefix.
	prefix    = "quern-pg"
	pollEvery = 5 * time.Millisecond
	// startTimeout limits one startup, including crash recovery.
	startTimeout = 60 * time.Second
)

// Server is a private PostgreSQL server. The methods of a Server must not be called concurrently.
type Server struct {
	home     string
	bin      string
	settings []string
	user     *syscall.Credential // nil to run as the current user
	version  string
	process  *nodeproc.Life // nil while the server is stopped
}

// Start creates a server with an empty database named Role, and waits until the server accepts
// connections. Each setting is a postgresql.conf parameter, such as "max_connections=20".
// Connections over the Unix socket need no password, except for the role "locked".
func Start(ctx context.Context, settings ...string) (*Server, error) {
	bin, err := find()
	if err != nil {
		return nil, err
	}
	s := &Server{bin: bin, settings: settings}
	if s.user, err = unprivileged(); err != nil {
		return nil, err
	}
	sweep()
	if err := s.createHome(); err != nil {
		return nil, err
	}
	if err := s.create(ctx); err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.home))
	}
	if err := s.Start(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// createHome creates the server's temporary directory.
func (s *Server) createHome() (err error) {
	if s.home, err = os.MkdirTemp("", prefix); err != nil {
		return fmt.Errorf("pgproc: %w", err)
	}
	if err = s.own(); err == nil && s.user != nil {
		err = os.Chown(s.home, int(s.user.Uid), int(s.user.Gid))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("pgproc: %w", err), os.RemoveAll(s.home))
	}
	return nil
}

// create creates the data directory.
func (s *Server) create(ctx context.Context) error {
	if err := s.adopt(ctx); err != nil {
		return err
	}
	if template := os.Getenv("QUERN_TEST_POSTGRES"); template != "" {
		return s.copyFrom(ctx, template)
	}
	return s.initialize(ctx)
}

// initialize runs initdb and creates the database.
func (s *Server) initialize(ctx context.Context) error {
	if _, err := s.run(ctx, "initdb", "-D", s.data(), "-U", Role, "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync"); err != nil {
		return err
	}
	const hba = "local all locked scram-sha-256\nlocal all all trust\nlocal replication all trust\n"
	if err := os.WriteFile(filepath.Join(s.data(), "pg_hba.conf"), []byte(hba), 0o600); err != nil {
		return fmt.Errorf("pgproc: %w", err)
	}
	return s.single(ctx, "CREATE DATABASE "+Role)
}

// copyFrom copies the data directory from a template, which the first server of a test run
// creates. A copy takes a twentieth of the CPU time of Server.initialize. As a side effect, all
// servers in the run have the same system identifier.
func (s *Server) copyFrom(ctx context.Context, template string) error {
	lock, err := os.Create(template + ".lock")
	if err != nil {
		return fmt.Errorf("pgproc: %w", err)
	}
	defer func() { _ = lock.Close() }() // releases the lock
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return fmt.Errorf("pgproc: %w", err)
	}
	if _, err := os.Stat(template); err == nil {
		return copyFolder(ctx, template, s.data())
	}
	if err := s.initialize(ctx); err != nil {
		return err
	}
	if err := copyFolder(ctx, s.data(), template+".new"); err != nil {
		return err
	}
	return os.Rename(template+".new", template)
}

// copyFolder copies a directory, preserving file ownership.
func copyFolder(ctx context.Context, from, to string) error {
	if out, err := exec.CommandContext(ctx, "cp", "-a", from, to).CombinedOutput(); err != nil {
		return fmt.Errorf("pgproc: copy: %w\n%s", err, out)
	}
	return nil
}

// adopt reads the server's version. If the unprivileged user cannot access the installation, for
// example because it is in /root, adopt first copies the installation.
func (s *Server) adopt(ctx context.Context) error {
	out, err := s.run(ctx, "postgres", "--version")
	if errors.Is(err, os.ErrPermission) {
		root := filepath.Join(s.bin, "../../../../..") // strips usr/lib/postgresql/15/bin
		copied := filepath.Join(s.home, "server")
		if text, err := exec.CommandContext(ctx, "cp", "-R", root, copied).CombinedOutput(); err != nil {
			return fmt.Errorf("pgproc: copy: %w\n%s", err, text)
		}
		rel, err := filepath.Rel(root, s.bin)
		if err != nil {
			return fmt.Errorf("pgproc: %w", err)
		}
		s.bin = filepath.Join(copied, rel)
		out, err = s.run(ctx, "postgres", "--version")
		if err != nil {
			return err
		}
		s.version = strings.TrimSpace(out)
		return nil
	}
	s.version = strings.TrimSpace(out)
	return err
}

// run runs one of PostgreSQL's programs and returns its output.
func (s *Server) run(ctx context.Context, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(s.bin, name), args...)
	s.arrange(cmd)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("pgproc: %s: %w\n%s", name, err, out)
	}
	return string(out), nil
}

// single runs a statement in single-user mode. The server must be stopped.
func (s *Server) single(ctx context.Context, statement string) error {
	cmd := exec.CommandContext(ctx, filepath.Join(s.bin, "postgres"), "--single", "-F", "-D", s.data(), "postgres")
	s.arrange(cmd)
	cmd.Stdin = strings.NewReader(statement + "\n")
	if out, err := cmd.CombinedOutput(); err != nil || bytes.Contains(out, []byte("ERROR:")) {
		return fmt.Errorf("pgproc: %s: %w\n%s", statement, err, out)
	}
	return nil
}

// arrange sets a command's user, working directory, environment and library path.
func (s *Server) arrange(cmd *exec.Cmd) {
	cmd.Dir = s.home
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.home, "LC_ALL=C", "TZ=UTC"}
	if root := filepath.Join(s.bin, "../../../../.."); root != "/" { // strips usr/lib/postgresql/15/bin
		cmd.Env = append(cmd.Env, libraries(root))
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.user}
}

func (s *Server) data() string { return filepath.Join(s.home, "data") }

// Version returns PostgreSQL's version.
func (s *Server) Version() string { return s.version }

// Socket returns the path of the server's Unix socket.
func (s *Server) Socket() string { return filepath.Join(s.home, ".s.PGSQL.5432") }

// URL returns the URL of the database named Role, with additional query parameters.
func (s *Server) URL(parameters ...string) string { return s.URLAs(Role, "", Role, parameters...) }

// URLAs is like URL, but for the given role, password and database.
func (s *Server) URLAs(role, password, database string, parameters ...string) string {
	return urlOf(s.home, role, password, database, parameters)
}

// urlOf returns the URL of a database whose server has its Unix socket in the given directory.
func urlOf(folder, role, password, database string, parameters []string) string {
	u := url.URL{Scheme: "postgres", User: url.User(role), Path: "/" + database}
	if password != "" {
		u.User = url.UserPassword(role, password)
	}
	u.RawQuery = strings.Join(append([]string{"host=" + url.QueryEscape(folder)}, parameters...), "&")
	return u.String()
}

// Start restarts the server after Kill or Stop, and waits until the server accepts connections.
func (s *Server) Start(ctx context.Context) error {
	if s.process != nil {
		return errors.New("pgproc: the server is already running")
	}
	log, err := os.OpenFile(s.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("pgproc: %w", err)
	}
	defer func() { _ = log.Close() }() // the server has its own handle
	args := []string{
		"-D", s.data(), "-k", s.home,
		"-c", "listen_addresses=", "-c", "shared_buffers=32MB", "-c", "dynamic_shared_memory_type=mmap",
		"-c", "restore_command=false", // for StartAs
	}
	for _, setting := range s.settings {
		args = append(args, "-c", setting)
	}
	cmd := exec.Command(filepath.Join(s.bin, "postgres"), args...)
	s.arrange(cmd)
	cmd.Stdout, cmd.Stderr = log, log
	p, err := launch(cmd, s.Log)
	if err != nil {
		return err
	}
	s.process = p
	return s.ready(ctx)
}

// launch starts a program that gets SIGQUIT when this process exits for any reason. SIGQUIT makes
// PostgreSQL shut down immediately.
func launch(cmd *exec.Cmd, log func() string) (*nodeproc.Life, error) {
	cmd.SysProcAttr.Pdeathsig = syscall.SIGQUIT
	return nodeproc.StartTied(cmd, log)
}

// ready waits until the server's lock file shows that the server accepts connections.
func (s *Server) ready(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err := s.process.Until(ctx, func() bool {
		text, err := os.ReadFile(filepath.Join(s.data(), "postmaster.pid"))
		lines := strings.Split(string(text), "\n")
		return err == nil && len(lines) > 7 && accepts(lines[7]) && lines[0] == fmt.Sprint(s.process.PID())
	})
	if errors.Is(err, nodeproc.ErrExited) {
		s.process = nil
	}
	return err
}

// accepts reports whether a server in the given state accepts connections.
func accepts(state string) bool {
	state = strings.TrimSpace(state)
	return state == "ready" || state == "standby"
}

func (s *Server) logFile() string { return filepath.Join(s.home, "log") }

// Log returns the server's log.
func (s *Server) Log() string {
	text, err := os.ReadFile(s.logFile())
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// StartAs creates a signal file with the given name in a stopped server's data directory, and
// starts the server. With standby.signal, the server becomes a standby without a primary. With
// recovery.signal, the server starts a new timeline, as it would after a promotion.
func (s *Server) StartAs(ctx context.Context, signal string) error {
	path := filepath.Join(s.data(), signal)
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return fmt.Errorf("pgproc: %w", err)
	}
	if s.user != nil {
		if err := os.Chown(path, int(s.user.Uid), int(s.user.Gid)); err != nil {
			return fmt.Errorf("pgproc: %w", err)
		}
	}
	return s.Start(ctx)
}

// Write atomically creates or replaces a file in the data directory.
func (s *Server) Write(name string, text []byte) error {
	path := filepath.Join(s.data(), name)
	if err := os.WriteFile(path+".new", text, 0o600); err != nil {
		return fmt.Errorf("pgproc: %w", err)
	}
	if s.user != nil {
		if err := os.Chown(path+".new", int(s.user.Uid), int(s.user.Gid)); err != nil {
			return fmt.Errorf("pgproc: %w", err)
		}
	}
	return os.Rename(path+".new", path)
}

// Reload makes a running server reload its configuration and certificates. The reloaded settings
// apply to connections that are opened after Reload returns.
func (s *Server) Reload(ctx context.Context) error {
	const words = "received SIGHUP, reloading configuration files"
	before := strings.Count(s.Log(), words)
	if err := s.process.Signal(syscall.SIGHUP); err != nil {
		return err
	}
	return s.process.Until(ctx, func() bool { return strings.Count(s.Log(), words) > before })
}
