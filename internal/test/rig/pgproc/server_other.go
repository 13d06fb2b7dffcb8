//go:build !linux

package pgproc

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Role is the name of a new server's superuser and of its database.
const Role = "quern"

// Server is a stub, because private servers are supported only on Linux.
type Server struct{}

var errSystem = fmt.Errorf("pgproc: private servers require Linux: %w", errors.ErrUnsupported)

// Start is not supported on this platform.
func Start(context.Context, ...string) (*Server, error) { return nil, errSystem }

// Start is not supported on this platform.
func (*Server) Start(context.Context) error { return errSystem }

// StartAs is not supported on this platform.
func (*Server) StartAs(context.Context, string) error { return errSystem }

// Stop does nothing.
func (*Server) Stop() error { return nil }

// Kill does nothing.
func (*Server) Kill() error { return nil }

// Close does nothing.
func (*Server) Close() error { return nil }

// Pause does nothing.
func (*Server) Pause() func() { return func() {} }

// URL returns "".
func (*Server) URL(...string) string { return "" }

// URLAs returns "".
func (*Server) URLAs(string, string, string, ...string) string { return "" }

// Socket returns "".
func (*Server) Socket() string { return "" }

// CPU returns 0.
func (*Server) CPU() time.Duration { return 0 }

// Version returns "".
func (*Server) Version() string { return "" }

// Log returns "".
func (*Server) Log() string { return "" }

// Standby is not supported on this platform.
func (*Server) Standby(context.Context) (*Server, error) { return nil, errSystem }

// BaseBackup always fails.
func (*Server) BaseBackup(context.Context) (*Server, error) { return nil, errSystem }

// RecoverTo always fails.
func (*Server) RecoverTo(context.Context, string) error { return errSystem }

// Archiving returns no settings.
func Archiving() []string { return nil }

// URLWith returns "".
func (*Server) URLWith(*Server, ...string) string { return "" }

// Bouncer is a stub, because a private PgBouncer is supported only on Linux.
type Bouncer struct{}

// StartBouncer is not supported on this platform.
func StartBouncer(context.Context, *Server, ...string) (*Bouncer, error) { return nil, errSystem }

// URL returns "".
func (*Bouncer) URL(...string) string { return "" }

// Version returns "".
func (*Bouncer) Version() string { return "" }

// Log returns "".
func (*Bouncer) Log() string { return "" }

// Close does nothing.
func (*Bouncer) Close() error { return nil }

// Write is not supported on this platform.
func (*Server) Write(string, []byte) error { return errSystem }

// Reload is not supported on this platform.
func (*Server) Reload(context.Context) error { return errSystem }
