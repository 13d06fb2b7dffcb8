package command

import (
	"context"
	"log/slog"
	"os"
	"os/user"
	"strconv"

	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/text/secret"
)

// audit writes the line of the audit trail for a command that has worked on a store without a node. The
// line goes to stderr, and names the user of the operating system.
func (a *app) audit(ctx context.Context, command, from, to string, err error) {
	name := "uid " + strconv.Itoa(os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	result := "ok"
	if err != nil {
		result = "failed"
	}
	log := slog.New(slog.NewTextHandler(a.stderr, nil))
	access.LogCommand(ctx, log, command, name, result, slog.String("from", secret.Hide(from)), slog.String("to", secret.Hide(to)))
}
