package command

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/duration"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type mapCommands struct {
	Put    mapPutCommand    `cmd:"" help:"Set an entry and print its new version."`
	Get    mapGetCommand    `cmd:"" help:"Print an entry's value; exit with 1 if the entry does not exist."`
	Delete mapDeleteCommand `cmd:"" help:"Delete an entry and print its last version."`
	List   mapListCommand   `cmd:"" help:"List entries in key order."`
	Clear  mapClearCommand  `cmd:"" help:"Delete all entries whose keys have a given prefix, and print how many were deleted."`
	Watch  mapWatchCommand  `cmd:"" help:"Print an entry's value and every change to it, until interrupted."`
}

// entry is the --json output of all map commands.
type entry struct {
	Key string `json:"key"`
	// Value is null if the entry's bytes are not valid UTF-8. ValueBase64 then holds the bytes
	// instead.
	Value       *string `json:"value"`
	ValueBase64 []byte  `json:"value_base64,omitempty"`
	Version     uint64  `json:"version,string"` // a string, because the number exceeds 2^53
	// Found is true if the entry existed before the command.
	Found bool `json:"found"`
}

// expiringEntry is the --json output of the commands that read.
type expiringEntry struct {
	entry
	TTLMillis int64 `json:"ttl_ms"` // the time until the entry expires, or 0 if it never does
}

func newEntry(key string, value []byte, version uint64, found bool) entry {
	e := entry{Key: key, Version: version, Found: found}
	if utf8.Valid(value) {
		e.Value = new(string(value))
	} else {
		e.ValueBase64 = value
	}
	return e
}

// version is a flag value that holds the version of an entry.
type version uint64

// Decode implements kong.MapperValue.
func (v *version) Decode(ctx *kong.DecodeContext) error {
	text, err := cli.Argument(ctx)
	if err != nil {
		return err
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return cli.Usagef("invalid version %q: must be an unsigned 64-bit decimal integer", text)
	}
	*v = version(n)
	return nil
}

type entryKey struct {
	remote
	Key string `arg:"" type:"name" help:"The entry's key, 1 to 512 bytes of UTF-8."`
}

type entryWrite struct {
	entryKey
	guarded
	IfVersion *version `placeholder:"N" help:"Fail unless the entry has this version; 0 means that it must not exist."`
	ID        string   `name:"id" type:"name" placeholder:"ID" help:"Idempotency key: a command that is repeated with the same ID is applied only once. By default, nodes remember an ID for 24 hours."`
}

type mapPutCommand struct {
	entryWrite
	Value    string        `arg:"" help:"The value, up to 64 KiB, or - to read it from stdin."`
	IfAbsent bool          `help:"Fail if the entry already exists."`
	TTL      time.Duration `name:"ttl" placeholder:"D" help:"Expire the entry after this duration, such as 90s or 1h30m (default: never)."`
}

// Run sets the value. It invokes the method directly instead of through package handles, whose API
// does not report whether the entry existed.
func (k *mapPutCommand) Run(ctx context.Context, a *app) error {
	if k.IfAbsent && k.IfVersion != nil && *k.IfVersion != 0 {
		return cli.Usagef("--if-absent: cannot be combined with --if-version %d", *k.IfVersion)
	}
	if k.TTL < 0 {
		return cli.Usagef("--ttl %v: must not be negative", duration.Format(k.TTL))
	}
	value, err := k.value(a)
	if err != nil {
		return err
	}
	q := &quernv1.MapServicePutRequest{
		Key: k.Key, IdempotencyKey: k.ID, Guard: k.message(), Value: value, IfVersion: (*uint64)(k.IfVersion), IfAbsent: k.IfAbsent,
	}
	if k.TTL != 0 {
		q.Ttl = durationpb.New(k.TTL)
	}
	var reply quernv1.MapServicePutResponse
	if err := k.invoke(ctx, a, invoke.MapPut, q, &reply); err != nil {
		return err
	}
	k.print(a, reply.GetVersion(), newEntry(k.Key, value, reply.GetVersion(), reply.GetFound()))
	return nil
}

// maxStdin limits how much is read from stdin. The limit is more than any node accepts.
const maxStdin = 1 << 20

// value returns the argument, or the contents of stdin if the argument is "-".
func (k *mapPutCommand) value(a *app) ([]byte, error) {
	if k.Value != "-" {
		return []byte(k.Value), nil
	}
	value, err := io.ReadAll(io.LimitReader(a.stdin, maxStdin+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("reading the value from stdin: %w", err)
	case len(value) > maxStdin:
		return nil, failure.New(failure.Limit, "the value on stdin is too large: limit %d bytes", maxStdin)
	}
	return value, nil
}

type mapGetCommand struct {
	entryKey
	guarded
	Raw bool `help:"Print the exact bytes of the value, without a trailing newline."`
}

// Run prints the entry's value.
func (k *mapGetCommand) Run(ctx context.Context, a *app) error {
	if k.Raw && k.JSON {
		return cli.Usagef("--raw: cannot be combined with --json")
	}
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		v, err := withGuard(handles.NewMapEntry(c, k.Key), k.Guard).Get(ctx)
		if err != nil {
			return err
		}
		switch {
		case k.JSON:
			a.printJSON(expiringEntry{newEntry(k.Key, v.Value, v.Version, v.Found()), millis(v.TTL)})
		case !v.Found():
			fmt.Fprintln(a.stderr, "quern: the entry does not exist")
		case !k.Raw && a.out.terminal:
			fmt.Fprintln(a.stdout, printableLines(string(v.Value)))
		case !k.Raw && utf8.Valid(v.Value):
			fmt.Fprintf(a.stdout, "%s\n", v.Value)
		default:
			_, _ = a.out.writeRaw(v.Value) // a trailing newline would look like part of the value
		}
		if !v.Found() {
			return errReported
		}
		return nil
	})
}

type mapDeleteCommand struct{ entryWrite }

// Run deletes the entry. It invokes the method directly instead of through package handles, whose
// API does not return the version.
func (k *mapDeleteCommand) Run(ctx context.Context, a *app) error {
	q := &quernv1.MapServiceDeleteRequest{Key: k.Key, IdempotencyKey: k.ID, Guard: k.message(), IfVersion: (*uint64)(k.IfVersion)}
	var reply quernv1.MapServiceDeleteResponse
	if err := k.invoke(ctx, a, invoke.MapDelete, q, &reply); err != nil {
		return err
	}
	k.print(a, reply.GetVersion(), newEntry(k.Key, nil, reply.GetVersion(), reply.GetFound()))
	if !k.JSON && !reply.GetFound() {
		fmt.Fprintln(a.stderr, "quern: the entry does not exist, so nothing was deleted")
	}
	return nil
}
