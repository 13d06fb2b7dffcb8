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

// guarded adds the --guard flag to a command.
type guarded struct {
	Guard *guard `placeholder:"LOCKKEY:TOKEN" help:"Guard the call with a lock's fencing token. A write is rejected if an earlier read or write of the key carried a higher token of the same lock."`
}

func (g guarded) message() *quernv1.Guard {
	if g.Guard == nil {
		return nil
	}
	return &quernv1.Guard{Lock: g.Guard.Lock, Token: g.Guard.Token}
}

// withGuard returns a handle with the flag's guard, which may be nil.
func withGuard[H interface{ Guarded(handles.Guard) H }](handle H, g *guard) H {
	if g == nil {
		return handle
	}
	return handle.Guarded(handles.Guard(*g))
}
