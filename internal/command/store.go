package command

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/secret"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type storeCommands struct {
	Status  storeStatusCommand  `cmd:"" help:"List the PostgreSQL servers, the number of shards on each, and their problems."`
	Add     storeAddCommand     `cmd:"" help:"Add a server, or cancel its drain. The server gets shards when you run quern store balance."`
	Balance storeBalanceCommand `cmd:"" help:"Move shards until every server has the same number."`
	Drain   storeDrainCommand   `cmd:"" help:"Move a server's shards to the other servers."`
	Remove  storeRemoveCommand  `cmd:"" help:"Remove a drained server, so that you can switch it off."`
	Accept  storeAcceptCommand  `cmd:"" help:"Continue with a server that was copied, or that may have lost commits in a failover or a restore."`
	Compact storeCompactCommand `cmd:"" help:"Remove deleted and purged data from the disks of all nodes."`
}

type (
	namedServer struct {
		remote
		Server string `arg:"" help:"The server's name."`
	}
	storeStatusCommand struct{ remote }
	storeAddCommand    struct {
		remote
		Server string `arg:"" help:"A name for the server."`
		URL    string `arg:"" name:"url" help:"The server's URL (postgres://…), without a password. Every node must be able to use it."`
	}
	storeBalanceCommand struct {
		remote
		Wait optionalDuration `placeholder:"[D]" help:"Wait until the shards have moved, and print the progress. Give up after D, or after 1h if D is omitted."`
	}
	storeDrainCommand struct {
		namedServer
		Wait optionalDuration `placeholder:"[D]" help:"Wait until the shards have moved, and print the progress. Give up after D, or after 1h if D is omitted."`
	}
	storeRemoveCommand struct{ namedServer }
	storeAcceptCommand struct{ namedServer }
)

// storeResult is the --json output of all store commands.
type storeResult struct {
	Servers      []storeServer `json:"servers"`
	ShardsToMove uint32        `json:"shards_to_move"`
	// IncompleteShards lists the shards whose move was among the commits whose loss was accepted.
	IncompleteShards []uint32 `json:"incomplete_shards,omitempty"`
}

type storeServer struct {
	Server string `json:"server"`
	URL    string `json:"url"`
	// State is "up", "draining", "drained" or "unavailable". An unavailable server is down, or the node
	// refuses to use it; Problem has the reason.
	State   string `json:"state"`
	Shards  uint32 `json:"shards"`
	Planned uint32 `json:"shards_planned"`
	Problem string `json:"problem,omitempty"`
	// Warnings describes the checks that the node cannot make on the server.
	Warnings []string `json:"warnings,omitempty"`
}

// Run lists the servers.
func (k *storeStatusCommand) Run(ctx context.Context, a *app) error {
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		s, err := c.StoreStatus(ctx)
		if err == nil {
			k.printStore(a, storeResultOf(s), "")
		}
		return err
	})
}

// Run adds a server.
func (k *storeAddCommand) Run(ctx context.Context, a *app) error {
	if secret.Hide(k.URL) != k.URL {
		return cli.Usagef("the URL contains a password, which would be stored; put the password in the PGPASSFILE file of every node")
	}
	return k.changeStore(ctx, a, &quernv1.StoreServiceChangeRequest{Action: "add", Server: k.Server, Url: k.URL}, 0,
		fixedHint("To give "+k.Server+" its share of the shards, run quern store balance --wait."))
}

// Run balances the shards.
func (k *storeBalanceCommand) Run(ctx context.Context, a *app) error {
	return k.changeStore(ctx, a, &quernv1.StoreServiceChangeRequest{Action: "balance"}, k.Wait, fixedHint(""))
}

// Run moves a server's shards to other servers.
func (k *storeDrainCommand) Run(ctx context.Context, a *app) error {
	return k.changeStore(ctx, a, &quernv1.StoreServiceChangeRequest{Action: "drain", Server: k.Server}, k.Wait, k.hint)
}

// hint returns the next step of a drain.
func (k *storeDrainCommand) hint(r storeResult) string {
	if slices.ContainsFunc(r.Servers, func(v storeServer) bool { return v.Server == k.Server && v.Shards == 0 }) {
		return k.Server + " has no shards. To take it out of the store, run quern store remove " + k.Server + "."
	}
	return "When " + k.Server + " is drained, run quern store remove " + k.Server + "."
}

// Run removes a server.
func (k *storeRemoveCommand) Run(ctx context.Context, a *app) error {
	return k.changeStore(ctx, a, &quernv1.StoreServiceChangeRequest{Action: "remove", Server: k.Server}, 0,
		fixedHint("Before you switch "+k.Server+" off, make sure that the --store of every node names another server."))
}

// Run accepts a server's lost commits.
func (k *storeAcceptCommand) Run(ctx context.Context, a *app) error {
	return k.changeStore(ctx, a, &quernv1.StoreServiceChangeRequest{Action: "accept", Server: k.Server}, 0,
		fixedHint("The shards of "+k.Server+" continue with the data that it has. Nothing is lost if that data is complete."))
}

// fixedHint returns a hint that does not depend on the state of the servers.
func fixedHint(text string) func(storeResult) string {
	return func(storeResult) string { return text }
}

// storeChecks is the time that a change may need, in addition to --timeout, to find out that servers
// do not respond.
const storeChecks = 20 * time.Second

// changeStore makes a change, waits for the moves unless wait is 0, and prints the servers and a hint.
func (r *remote) changeStore(ctx context.Context, a *app, in *quernv1.StoreServiceChangeRequest, wait optionalDuration, hintFor func(storeResult) string) error {
	return r.within(ctx, a, storeChecks+time.Duration(wait), client.Options{Unary: true}, func(ctx context.Context, c connection) error {
		out, err := c.ChangeStore(ctx, in)
		if err != nil {
			return err
		}
		var s *quernv1.StoreServiceStatusResponse
		if wait == 0 {
			s, err = c.StoreStatus(ctx)
		} else {
			s, err = a.awaitMoves(ctx, c, time.Duration(wait))
		}
		if err != nil {
			return err
		}
		result := storeResultOf(s)
		hint := hintFor(result)
		result.IncompleteShards = out.GetIncompleteShards()
		if len(result.IncompleteShards) > 0 {
			hint += fmt.Sprintf("\nThe move of shards %v to %s was lost, so some or all of their records may be missing.", result.IncompleteShards, in.GetServer())
		}
		r.printStore(a, result, hint)
		return nil
	})
}

// awaitMoves waits until no shard has to move and the servers that are up have deleted their obsolete
// copies. It prints the progress to stderr whenever it changes, and outlasts the failure of a node.
func (a *app) awaitMoves(ctx context.Context, c connection, wait time.Duration) (*quernv1.StoreServiceStatusResponse, error) {
	again, timeout := time.NewTicker(drainPoll), time.NewTimer(wait)
	defer again.Stop()
	defer timeout.Stop()
	for last := ""; ; {
		s, err := c.StoreStatus(ctx)
		progress := movesLeft(s)
		if f, ok := errors.AsType[*failure.Error](err); ok && (f.Retryable() || f.Outcome() == failure.Unknown) {
			progress = oneLine(err.Error())
		} else if err != nil || progress == "" {
			return s, err
		}
		if progress != last {
			fmt.Fprintln(a.stderr, progress)
			last = progress
		}
		select {
		case <-again.C:
		case <-timeout.C:
			return nil, failure.New(failure.DeadlineExceeded, "gave up waiting after %v, but the moves continue: %s", wait, last)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// movesLeft describes the work that remains, or returns "" if there is none.
func movesLeft(s *quernv1.StoreServiceStatusResponse) string {
	var copies uint32
	var down []byte
	for _, v := range s.GetServers() {
		if v.GetProblem() != "" {
			down = fmt.Appendf(down, "; %s is unavailable", v.GetName())
		} else {
			copies += v.GetCopies()
		}
	}
	switch {
	case s.GetShardsToMove() > 0:
		return fmt.Sprintf("shards left to move: %d%s", s.GetShardsToMove(), down)
	case copies > 0:
		return fmt.Sprintf("old copies left to delete: %d%s", copies, down)
	default:
		return ""
	}
}

func storeResultOf(s *quernv1.StoreServiceStatusResponse) storeResult {
	r := storeResult{ShardsToMove: s.GetShardsToMove()}
	for _, v := range s.GetServers() {
		state := "up"
		switch {
		case v.GetProblem() != "":
			state = "unavailable"
		case v.GetDraining() && v.GetShards() > 0:
			state = "draining"
		case v.GetDraining():
			state = "drained"
		}
		r.Servers = append(r.Servers, storeServer{v.GetName(), v.GetUrl(), state, v.GetShards(), v.GetShardsPlanned(), v.GetProblem(), v.GetWarnings()})
	}
	return r
}

func (r *remote) printStore(a *app, s storeResult, hint string) {
	if r.JSON {
		a.printJSON(s)
		return
	}
	t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "SERVER\tSTATE\tSHARDS\tPLANNED\tURL")
	for _, v := range s.Servers {
		fmt.Fprintf(t, "%s\t%s\t%d\t%d\t%s\n", v.Server, v.State, v.Shards, v.Planned, v.URL)
	}
	_ = t.Flush() // a.out has the error
	for _, v := range s.Servers {
		if v.Problem != "" {
			fmt.Fprintf(a.stdout, "\n%s\n", oneLine(v.Problem))
		}
		for _, warning := range v.Warnings {
			fmt.Fprintf(a.stdout, "\nwarning for %s: %s\n", v.Server, oneLine(warning))
		}
	}
	if s.ShardsToMove > 0 {
		fmt.Fprintf(a.stdout, "\nshards left to move: %d\n", s.ShardsToMove)
	}
	if hint != "" {
		fmt.Fprintf(a.stdout, "\n%s\n", hint)
	}
}
