package command

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// lister holds the flags of the commands that list keys.
type lister struct {
	Addr    string        `default:"127.0.0.1:7411" env:"QUERN_ADDR" placeholder:"HOST:PORT" help:"Address of the node to call, or a comma-separated list of addresses. If a node is unreachable, the next one is tried."`
	Timeout time.Duration `default:"10s" placeholder:"D" help:"Timeout for connecting."`
	format
	Prefix   string `type:"name" placeholder:"P" help:"List only keys with the prefix P."`
	KeysOnly bool   `help:"Print only the keys, one per line. Special characters in keys are not escaped unless the output is a terminal or JSON."`
	Limit    int    `placeholder:"N" help:"Print at most N entries, or all entries if N is 0 (default: all)."`
	identity
}

// connect checks the flags, and connects to a node.
func (k *lister) connect(ctx context.Context, a *app) (connection, error) {
	if k.Limit < 0 {
		return nil, cli.Usagef("--limit %d: must not be negative", k.Limit)
	}
	return a.connectFor(ctx, k.Addr, &k.identity, k.Timeout, client.Options{Unary: true})
}

type (
	counterListCommand struct{ lister }
	mapListCommand     struct{ lister }
	lockListCommand    struct{ lister }
	grainListCommand   struct {
		lister
		Stuck bool `help:"List the messages that were refused or keep failing, on all nodes."`
		stuckFilter
		Kind *string `arg:"" optional:"" help:"The kind, such as Account, or KIND/PREFIX. With --stuck, the default is all kinds."`
	}
)

// Run lists counters.
func (k *counterListCommand) Run(ctx context.Context, a *app) error {
	return k.list(ctx, a, handles.KindCounter, func(one *quernv1.ListedKey) (string, any) {
		c := one.GetCounter()
		return strconv.FormatInt(c.GetValue(), 10), expiringCounter{newCounted(one.GetKey(), c.GetValue(), 0), millis(c.GetTtl().AsDuration())}
	})
}

// Run lists map entries.
func (k *mapListCommand) Run(ctx context.Context, a *app) error {
	return k.list(ctx, a, handles.KindMap, func(one *quernv1.ListedKey) (string, any) {
		e := one.GetMap()
		return string(e.GetValue()), expiringEntry{newEntry(one.GetKey(), e.GetValue(), e.GetVersion(), true), millis(e.GetTtl().AsDuration())}
	})
}

// Run lists the locks that have holders or waiters.
func (k *lockListCommand) Run(ctx context.Context, a *app) error {
	return k.list(ctx, a, handles.KindLock, func(one *quernv1.ListedKey) (string, any) {
		l := one.GetLock()
		result := lockState{Key: one.GetKey(), Held: len(l.GetHolders()) > 0, Waiters: int(l.GetWaiters())}
		var owners []string
		for i, h := range l.GetHolders() {
			if i == 0 {
				result.Owner = h.GetOwner()
				result.Token = h.GetToken()
				result.TTLMillis = millis(h.GetTtl().AsDuration())
			}
			owners = append(owners, h.GetOwner())
		}
		return strings.Join(owners, " "), result
	})
}

// Run lists the grains of a user-defined kind, or the stuck messages.
func (k *grainListCommand) Run(ctx context.Context, a *app) error {
	if kind, prefix, ok := strings.Cut(valueOf(k.Kind), "/"); ok {
		if k.Prefix != "" {
			return cli.Usagef("--prefix cannot be combined with KIND/PREFIX")
		}
		k.Kind, k.Prefix = &kind, prefix
	}
	switch err := checkOptional(k.Kind); {
	case err != nil:
		return err
	case k.Stuck:
		return k.listStuck(ctx, a)
	case k.Kind == nil:
		return cli.Usagef("expected <kind>, or --stuck")
	case k.stuckFilter != stuckFilter{}:
		return cli.Usagef("--status, --method and --error need --stuck")
	}
	return k.list(ctx, a, *k.Kind, func(one *quernv1.ListedKey) (string, any) {
		state := json.RawMessage(one.GetGrain())
		if len(state) == 0 {
			state = json.RawMessage("null")
		}
		return string(state), struct {
			grainReply
			ExpiresAt   time.Time         `json:"expires_at,omitzero"`
			Collections []shownCollection `json:"collections,omitempty"`
		}{grainReply{*k.Kind, one.GetKey(), state}, expiryOf(one), collectionsOf(one)}
	})
}

// grainColumns returns the further columns of a grain that has collections or an expiry, each after a tab.
func (a *app) grainColumns(one *quernv1.ListedKey) (text string) {
	if one.Collections != nil {
		text = "\t" + a.out.cell(collectionSizes(collectionsOf(one)))
	}
	if expires := expiryOf(one); !expires.IsZero() {
		text += "\t" + expiryText(expires)
	}
	return text
}

// list prints one line for each key. The function "show" formats a key's value, both as text and as
// a value for --json. A key whose value cannot be read gets no line, and makes the command fail at the end.
func (k *lister) list(ctx context.Context, a *app, kind string, show func(*quernv1.ListedKey) (string, any)) error {
	c, err := k.connect(ctx, a)
	if err != nil {
		return err
	}
	defer c.Close()
	lines := bufio.NewWriterSize(a.stdout, 64<<10)
	defer lines.Flush() //nolint:errcheck // a.out records the error
	a.stdout = lines
	shown := 0
	var unreadable []string
	for one, err := range handles.Keys(ctx, c, kind, handles.KeyOptions{Prefix: k.Prefix, Values: !k.KeysOnly, PageSize: min(k.Limit, entriesPage)}) {
		if err != nil {
			return err
		}
		switch value, result := show(one); {
		case k.KeysOnly && k.JSON:
			a.printJSON(struct {
				Key string `json:"key"`
			}{one.GetKey()})
		case k.KeysOnly && a.out.terminal:
			fmt.Fprintln(a.stdout, printable(one.GetKey()))
		case k.KeysOnly:
			fmt.Fprintln(a.stdout, one.GetKey())
		case one.GetValue() == nil:
			unreadable = append(unreadable, one.GetKey())
		case k.JSON:
			a.printJSON(result)
		default:
			_, _ = lines.WriteString(a.out.cell(one.GetKey()) + "\t" + a.out.cell(value) + a.grainColumns(one) + "\n")
		}
		shown++
		if shown == k.Limit || a.out.err != nil {
			break
		}
	}
	if a.out.err == nil && len(unreadable) > 0 {
		return fmt.Errorf("left out %d keys, such as %q, because the node cannot read their values; read one by itself to see why, or use --keys-only", len(unreadable), unreadable[0])
	}
	return a.out.err
}
