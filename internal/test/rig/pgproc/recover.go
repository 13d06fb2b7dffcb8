//go:build linux

package pgproc

import (
	"context"
	"errors"
	"os"
	"slices"
)

// BaseBackup returns a stopped copy of the server, for [Server.RecoverTo]. The server must keep its
// write-ahead log in the directory "archive" of its home, as the settings [Archiving] make it do. The caller
// must close the copy first.
func (s *Server) BaseBackup(ctx context.Context) (*Server, error) {
	restore := "restore_command=cp " + s.home + "/archive/%f %p"
	base := &Server{bin: s.bin, settings: []string{restore}, user: s.user, version: s.version}
	if err := base.createHome(); err != nil {
		return nil, err
	}
	if _, err := base.run(ctx, "pg_basebackup", "-D", base.data(), "-h", s.home, "-U", Role, "--checkpoint=fast", "--no-sync"); err != nil {
		return nil, errors.Join(err, os.RemoveAll(base.home))
	}
	return base, nil
}

// Archiving returns the settings that [Server.BaseBackup] needs.
func Archiving() []string {
	return []string{"archive_mode=on", "archive_command=mkdir -p ../archive && cp %p ../archive/%f"}
}

// RecoverTo starts a base backup, which replays the archived log up to a time in PostgreSQL's format. The
// server accepts connections at once, but writes only when it has reached that time.
func (s *Server) RecoverTo(ctx context.Context, at string) error {
	s.settings = slices.Concat(s.settings, []string{"recovery_target_time=" + at, "recovery_target_action=promote"})
	return s.StartAs(ctx, "recovery.signal")
}
