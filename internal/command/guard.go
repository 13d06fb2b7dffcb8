package command

import (
	"strconv"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// guard is a flag value of the form LOCKKEY:TOKEN. The key may contain colons, so the last colon
// is the separator.
type guard handles.Guard

// Decode implements kong.MapperValue.
func (g *guard) Decode(ctx *kong.DecodeContext) error {
	text, err := cli.Argument(ctx)
	if err != nil {
		return err
	}
	at := strings.LastIndexByte(text, ':')
	if at <= 0 {
		return cli.Usagef("%q is not LOCKKEY:TOKEN", text)
	}
	token, err := strconv.ParseUint(text[at+1:], 10, 64)
	if err != nil || token == 0 {
		return cli.Usagef("%q: the token after the last colon must be a positive decimal integer", text)
	}
	*g = guard{Lock: text[:at], Token: token}
	return cli.CheckName(g.Lock)
}

// guarded adds the --guard flag to a command that writes.
type guarded struct {
	Guard *guard `placeholder:"LOCKKEY:TOKEN" help:"Guard the write with a lock's fencing token. The write is rejected if an earlier write to the key carried a higher token of the same lock."`
}

func (g guarded) message() *quernv1.Guard {
	if g.Guard == nil {
		return nil
	}
	return &quernv1.Guard{Lock: g.Guard.Lock, Token: g.Guard.Token}
}

// guards attaches the guard to the given lock handle, if the flag is set.
func (g guarded) guards(lock handles.Lock) handles.Lock {
	if g.Guard == nil {
		return lock
	}
	return lock.Guarded(handles.Guard(*g.Guard))
}
