//go:build linux

package pgproc

import (
	"context"
	"errors"
	"os"
)

// Standby starts a server that streams this server's write-ahead log, and waits until the standby accepts
// connections. The caller must close the standby first.
func (s *Server) Standby(ctx context.Context) (*Server, error) {
	standby := &Server{bin: s.bin, settings: s.settings, user: s.user, version: s.version}
	if err := standby.createHome(); err != nil {
		return nil, err
	}
	_, err := standby.run(ctx, "pg_basebackup", "-D", standby.data(), "-h", s.home, "-U", Role, "--write-recovery-conf", "--checkpoint=fast", "--no-sync")
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(standby.home))
	}
	if err := standby.Start(ctx); err != nil {
		return nil, errors.Join(err, standby.Close())
	}
	return standby, nil
}

// URLWith is like URL, but the URL also lists a standby.
func (s *Server) URLWith(standby *Server, parameters ...string) string {
	return urlOf(s.home+","+standby.home, Role, "", Role, parameters)
}
