//go:build long

package peers

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// ErrNoRedis means that Redis was not found on PATH or in .tools.
var ErrNoRedis = errors.New("peers: no redis-server on PATH or in .tools/redis; `make redis` fetches them")

// Fsync is Redis's policy for its append-only file.
type Fsync string

const (
	// NoFile disables persistence.
	NoFile Fsync = ""
	// Always syncs before each reply, which matches the guarantee of Quern's embedded store.
	Always Fsync = "always"
)

// Redis is a private Redis server on loopback. The caller must call Close.
type Redis struct {
	Version string
	tools   redisTools
	port    string
	folder  string
	server  *nodeproc.Process
}

type redisTools struct {
	server string
	env    []string
}

// StartRedis starts a private server on a free port, with its files in a temporary directory.
// StartRedis returns ErrNoRedis if Redis is not installed.
func StartRedis(ctx context.Context, fsync Fsync) (*Redis, error) {
	tools, err := findRedis()
	if err != nil {
		return nil, err
	}
	version, err := tools.command(ctx, tools.server, "--version").Output()
	if err != nil {
		return nil, fmt.Errorf("peers: redis-server --version: %w", err)
	}
	r := &Redis{tools: tools}
	for field := range strings.FieldsSeq(string(version)) {
		if v, ok := strings.CutPrefix(field, "v="); ok {
			r.Version = v
		}
	}
	if r.folder, err = os.MkdirTemp("", "quern-redis"); err != nil {
		return nil, err
	}
	if err := r.start(ctx, fsync); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

func (r *Redis) start(ctx context.Context, fsync Fsync) error {
	var err error
	ports, err := freeport.Ports(1)
	if err != nil {
		return err
	}
	r.port = ports[0]
	args := []string{
		"--port", r.port, "--bind", "127.0.0.1", "--dir", r.folder,
		"--save", "", "--daemonize", "no",
	}
	if fsync != NoFile {
		args = append(args, "--appendonly", "yes", "--appendfsync", string(fsync))
	}
	r.server, err = nodeproc.Run(r.tools.command(context.WithoutCancel(ctx), r.tools.server, args...), "")
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	return r.server.Until(ctx, func() bool { return r.ping(ctx) == nil })
}

func (r *Redis) ping(ctx context.Context) error {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", r.port))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	if err := conn.SetDeadline(time.Now().Add(time.Second)); err != nil {
		return err
	}
	if _, err := conn.Write([]byte("PING\r\n")); err != nil {
		return err
	}
	answer := make([]byte, 7)
	if _, err := conn.Read(answer); err != nil {
		return err
	}
	if !bytes.HasPrefix(answer, []byte("+PONG")) {
		return fmt.Errorf("peers: redis-server answered %q", answer)
	}
	return nil
}

// Close kills the server and removes its files.
func (r *Redis) Close() {
	if r.server != nil {
		r.server.Kill() // the server's data is not needed
	}
	_ = os.RemoveAll(r.folder) // a leftover temporary directory is harmless
}

func findRedis() (redisTools, error) {
	server, err := nodeproc.Find("redis-server", "redis")
	if err != nil {
		return redisTools{}, ErrNoRedis
	}
	tools, base := redisTools{server: server}, filepath.Join(nodeproc.Tools(), "redis")
	if !strings.HasPrefix(server, base) {
		return tools, nil // an installed Redis uses the system's libraries
	}
	var libraries []string
	for _, pattern := range []string{"usr/lib/*-linux-gnu", "lib/*-linux-gnu"} {
		found, err := filepath.Glob(filepath.Join(base, pattern))
		if err != nil {
			return redisTools{}, err
		}
		libraries = append(libraries, found...)
	}
	tools.env = append(os.Environ(), "LD_LIBRARY_PATH="+strings.Join(libraries, ":"))
	return tools, nil
}

func (t redisTools) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = t.env
	return cmd
}
