package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/paging"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type grainVersionsCommand struct {
	remote
	Kind string `arg:"" type:"name" help:"The kind, such as Account."`
}

// versionCount is the --json output for one place and version.
type versionCount struct {
	Place   string `json:"place"`
	Version uint32 `json:"version"`
	Records uint64 `json:"records"`
	Current uint32 `json:"current_version,omitempty"`

	migrates bool
}

// Run prints the counts.
func (k *grainVersionsCommand) Run(ctx context.Context, a *app) error {
	c, err := a.connectFor(ctx, k.Addr, &k.identity, k.Timeout, client.Options{Unary: true})
	if err != nil {
		return err
	}
	defer c.Close()
	counts, err := k.count(ctx, c)
	if err == nil {
		k.printCounts(a, counts)
	}
	return err
}

// count adds up the pages of a count.
func (k *grainVersionsCommand) count(ctx context.Context, c connection) ([]versionCount, error) {
	read := func(ctx context.Context, after string) (*quernv1.MaintenanceServiceCountVersionsResponse, string, error) {
		ctx, cancel := context.WithTimeout(ctx, k.Timeout)
		defer cancel()
		page, err := c.CountVersions(ctx, &quernv1.MaintenanceServiceCountVersionsRequest{Kind: k.Kind, After: []byte(after)})
		return page, string(page.GetNext()), err
	}
	all := []versionCount{}
	for page, err := range paging.Pages(ctx, read) {
		if err != nil {
			return nil, err
		}
		for _, one := range page.GetCounts() {
			count := versionCount{Place: one.GetPlace(), Version: one.GetVersion(), Current: one.GetCurrent(), migrates: one.GetMigrates()}
			at, found := slices.BinarySearchFunc(all, count, func(a, b versionCount) int {
				return cmp.Or(cmp.Compare(a.Place, b.Place), cmp.Compare(a.Version, b.Version))
			})
			if !found {
				all = slices.Insert(all, at, count)
			}
			all[at].Records += one.GetRecords()
		}
	}
	return all, nil
}

func (k *grainVersionsCommand) printCounts(a *app, counts []versionCount) {
	if k.JSON {
		a.printJSON(map[string]any{"kind": k.Kind, "versions": counts})
		return
	}
	t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "PLACE\tVERSION\tCURRENT\tRECORDS")
	for _, c := range counts {
		current := "-"
		if c.Current != 0 {
			current = fmt.Sprint(c.Current)
		}
		fmt.Fprintf(t, "%s\t%d\t%s\t%d\n", a.out.cell(c.Place), c.Version, current, c.Records)
	}
	_ = t.Flush() // a.out records the error
}

type grainMigrateCommand struct {
	grainVersionsCommand
	Wait optionalDuration `placeholder:"[D]" help:"Wait until the migration has ended, print the progress, and count the versions. Give up after D, or after 1h if D is omitted."`
}

// Run starts the migration.
func (k *grainMigrateCommand) Run(ctx context.Context, a *app) error {
	return k.within(ctx, a, time.Duration(k.Wait), client.Options{Unary: true}, func(ctx context.Context, c connection) error {
		if _, err := c.Migrate(ctx, &quernv1.MaintenanceServiceMigrateRequest{Kind: k.Kind}); err != nil {
			return err
		}
		if k.Wait == 0 {
			k.print(a, "the migration has started; repeat the command with --wait to see it end", map[string]string{"kind": k.Kind})
			return nil
		}
		if err := k.await(ctx, a, c); err != nil {
			return err
		}
		counts, err := k.count(ctx, c)
		if err != nil {
			return err
		}
		k.printCounts(a, counts)
		// A later version means that the node which has counted still runs the old program.
		if slices.ContainsFunc(counts, func(c versionCount) bool { return c.migrates && c.Version != c.Current }) {
			return failure.New(failure.ConditionFailed, "some states or entries have another version; deploy the program on all nodes, and migrate again")
		}
		fmt.Fprintln(a.stderr, "the migration has ended: all states and entries have their current versions")
		return nil
	})
}

// await waits until no shard migrates. It prints the progress to stderr, and outlasts the failure of a node.
func (k *grainMigrateCommand) await(ctx context.Context, a *app, c connection) error {
	again := time.NewTicker(drainPoll)
	defer again.Stop()
	for last := ""; ; {
		p, err := c.Migrate(ctx, &quernv1.MaintenanceServiceMigrateRequest{Kind: k.Kind, ProgressOnly: true})
		progress := fmt.Sprintf("shards left to migrate: %d of %d", p.GetShardsLeft(), p.GetShards())
		if p.GetVisited() > 0 { // a small shard is done in one step
			progress += fmt.Sprintf(", in which %d grains are done", p.GetVisited())
		}
		switch f, _ := errors.AsType[*failure.Error](err); {
		case ctx.Err() != nil:
			return failure.Wrap(ctx.Err(), failure.DeadlineExceeded, "gave up waiting, but the migration continues: %s", last)
		case f != nil && (f.Retryable() || f.Outcome() == failure.Unknown):
			progress = oneLine(err.Error())
		case err != nil || p.GetShardsLeft() == 0:
			return err
		case p.GetFailedKey() != "":
			progress += "; " + printable(p.GetFailedKey()) + " keeps failing: " + oneLine(p.GetFailure())
		}
		if progress != last {
			fmt.Fprintln(a.stderr, progress)
			last = progress
		}
		select {
		case <-again.C:
		case <-ctx.Done():
		}
	}
}
