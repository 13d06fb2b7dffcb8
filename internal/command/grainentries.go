package command

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/paging"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// entriesPage is the maximum number of entries per request.
const entriesPage = 10_000

// showEntries prints the entries of one collection, one per line.
func (k *grainShowCommand) showEntries(ctx context.Context, a *app) error {
	switch {
	case k.Limit < 0:
		return cli.Usagef("--limit %d: must not be negative", k.Limit)
	case k.After != "" && !json.Valid([]byte(k.After)):
		return cli.Usagef(`--after %s: must be a key as JSON, such as 17 or '"alice"'`, k.After)
	}
	dialing, cancel := context.WithTimeout(ctx, k.Timeout)
	defer cancel()
	c, err := a.connect(dialing, "--addr", k.Addr, &k.identity, client.Options{Unary: true})
	if err != nil {
		return err
	}
	defer c.Close()
	lines := bufio.NewWriterSize(a.stdout, 64<<10)
	defer lines.Flush() //nolint:errcheck // a.out records the error
	a.stdout = lines
	shown := 0
	for page, err := range paging.Pages(ctx, func(ctx context.Context, after string) (*quernv1.EntryPage, string, error) {
		return k.readPage(ctx, c, cmp.Or(after, k.After))
	}) {
		if err != nil {
			return err
		}
		for _, e := range page.GetEntries() {
			k.printEntry(a, e)
			shown++
			if shown == k.Limit || a.out.err != nil {
				return a.out.err
			}
		}
	}
	if shown == 0 && !k.JSON {
		k.noteIfAbsent(ctx, a, c)
	}
	return nil
}

func (k *grainShowCommand) readPage(ctx context.Context, c connection, after string) (page *quernv1.EntryPage, next string, err error) {
	ctx, cancel := context.WithTimeout(ctx, k.Timeout)
	defer cancel()
	out, err := c.GetKeys(ctx, &quernv1.KeyServiceGetRequest{Kind: k.Kind, Keys: []string{k.Key}, Entries: &quernv1.EntryQuery{
		Collection: k.Collection, After: after, Backward: k.Reverse, Limit: uint32(min(cmp.Or(k.Limit, entriesPage), entriesPage)),
	}})
	return out.GetEntries(), out.GetEntries().GetNext(), err
}

// printEntry prints an entry of a table or a feed on one line.
func (r *remote) printEntry(a *app, e *quernv1.ListedEntry) {
	var at time.Time
	if e.GetAtMs() != 0 {
		at = time.UnixMilli(e.GetAtMs()).UTC()
	}
	switch {
	case r.JSON:
		a.printJSON(struct {
			Key   json.RawMessage `json:"key"`
			At    time.Time       `json:"at,omitzero"`
			Value json.RawMessage `json:"value"`
		}{json.RawMessage(e.GetKey()), at, json.RawMessage(e.GetValue())})
	case at.IsZero():
		fmt.Fprintf(a.stdout, "%s\t%s\n", e.GetKey(), e.GetValue())
	default:
		fmt.Fprintf(a.stdout, "%s\t%s\t%s\n", e.GetKey(), at.Format("2006-01-02T15:04:05.000Z07:00"), e.GetValue())
	}
}

// shownCollection is the --json output for a collection of a grain.
type shownCollection struct {
	Name    string `json:"name"`
	KeyType string `json:"key_type,omitempty"`
	Len     uint64 `json:"len"`
	Last    uint64 `json:"last,omitempty"`
}

func collectionsOf(one *quernv1.ListedKey) (all []shownCollection) {
	for _, c := range one.GetCollections() {
		all = append(all, shownCollection{c.GetName(), c.GetKeyType(), c.GetLen(), c.GetLast()})
	}
	return all
}

// collectionSizes returns a summary such as "lines=120 members=3".
func collectionSizes(all []shownCollection) string {
	sizes := make([]string, len(all))
	for i, c := range all {
		sizes[i] = c.Name + "=" + strconv.FormatUint(c.Len, 10)
	}
	return strings.Join(sizes, " ")
}

func printCollections(a *app, all []shownCollection) {
	if len(all) == 0 {
		return
	}
	t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "\nCOLLECTION\tENTRIES\tTYPE")
	for _, c := range all {
		what := fmt.Sprintf("feed, last number %d", c.Last)
		if feed, ok := strings.CutSuffix(c.Name, kind.SubscribersSuffix); ok {
			what = "subscribers of " + a.out.cell(feed)
		} else if c.KeyType != "" {
			what = "table, keys of " + c.KeyType
		}
		fmt.Fprintf(t, "%s\t%d\t%s\n", a.out.cell(c.Name), c.Len, what)
	}
	_ = t.Flush() // a.out records the error
}
