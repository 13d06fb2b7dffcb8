package command

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"text/tabwriter"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/workflow"
)

type queueCommands struct {
	Show      queueShowCommand      `cmd:"" help:"Print how many jobs a queue has, its limits, and its first running, failing, delayed and dead jobs."`
	Pause     queuePauseCommand     `cmd:"" help:"Keep the jobs of a queue from starting. Running attempts go on."`
	Resume    queuePauseCommand     `cmd:"" help:"Let the jobs of a paused queue start again."`
	Retry     queueRetryCommand     `cmd:"" help:"Put a dead job back into its queue. With --all, retry all dead jobs."`
	Drop      queueDropCommand      `cmd:"" help:"Delete a dead or waiting job. With --all, delete all dead jobs, or all waiting ones."`
	Interrupt queueInterruptCommand `cmd:"" help:"Fail the attempt of a running job."`
}

// queueTarget has the arguments that name a queue.
type queueTarget struct {
	remote
	Kind string `arg:"" type:"name" help:"The queue's kind, such as Labels."`
	Key  string `arg:"" type:"name" help:"The queue's key; quern grain list prints the keys."`
}

func (k *queueTarget) methods() workflow.Queue[json.RawMessage, json.RawMessage] {
	return workflow.NewQueue[json.RawMessage, json.RawMessage](grains.Name(k.Kind))
}

type queueShowCommand struct{ queueTarget }

// Run prints the queue.
func (k *queueShowCommand) Run(ctx context.Context, a *app) error {
	return k.withKind(ctx, a, queues, k.Kind, func(c handles.Invoker, _ []string) error {
		q, unread := k.methods().Describe.Call(ctx, c, k.Key, struct{}{})
		dead, err := k.methods().Dead.Call(ctx, c, k.Key, "")
		pending, unlisted := k.methods().Pending.Call(ctx, c, k.Key, "")
		if err := cmp.Or(unread, unlisted, err); err != nil {
			return err
		}
		if k.JSON {
			a.printJSON(map[string]any{"kind": k.Kind, "key": k.Key, "queue": q, "pending": pending, "dead": dead})
			return nil
		}
		t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
		fmt.Fprintln(t, "WAITING\tRUNNING\tDEAD\tPAUSED\tPERFORMER\tOLDEST DUE")
		fmt.Fprintf(t, "%d\t%d\t%d\t%t\t%s\n", q.Waiting, q.Running, q.Dead, q.Paused, a.out.row(q.Performer, timeCell(q.Oldest)))
		fmt.Fprintf(t, "\ntotal limit\t%+v\nlimit of each group\t%+v\n", q.Limits.Total, q.Limits.Group)
		for _, o := range q.Overrides {
			fmt.Fprintf(t, "override for %s\t%+v\n", a.out.cell(*cmp.Or(o.Group, new("the total"))), valueOf(o.Limit))
		}
		header := "\nJOB\tGROUP\tSTATUS\n"
		for _, j := range pending {
			if j.Running || j.Fault != nil || !j.At.IsZero() {
				fmt.Fprintln(t, header+a.out.row(j.ID, j.Group, jobText(j)))
				header = ""
			}
		}
		header = "\nDEAD JOB\tGROUP\tREQUEST\tFAULT\n"
		for _, j := range dead {
			fmt.Fprintln(t, header+a.out.row(j.ID, j.Group, shorten(cmp.Or(j.Unreadable, string(j.Request))), faultText(j.Fault)))
			header = ""
		}
		return t.Flush()
	})
}

func jobText(j workflow.PendingJob) string {
	text := fmt.Sprint("waiting, attempts: ", j.Attempts)
	if j.Running {
		text = fmt.Sprint("running, attempt ", j.Attempts)
	}
	if !j.At.IsZero() {
		text += ", due at " + timeCell(j.At)
	}
	if j.Fault != nil {
		text += ", last error: " + faultText(j.Fault)
	}
	return text
}

type queuePauseCommand struct {
	queueTarget
	Idle bool `help:"Also accept a queue that is not stored, because it has no jobs. Otherwise, its key counts as a typo."`
}

// Run pauses or resumes the queue.
func (k *queuePauseCommand) Run(ctx context.Context, a *app, parsed *kong.Context) error {
	return k.withKind(ctx, a, queues, k.Kind, func(c handles.Invoker, _ []string) error {
		verb := parsed.Selected().Name
		q, err := k.methods().Describe.Call(ctx, c, k.Key, struct{}{})
		if err != nil || (!q.Exists && !k.Idle) {
			return cmp.Or(err, error(workflow.NotFound.Refuse("%s/%s has no jobs; check the key, or add --idle", k.Kind, k.Key)))
		}
		_, err = k.methods().Pause.Call(ctx, c, k.Key, verb == "pause")
		if err == nil {
			k.print(a, verb+"d", map[string]bool{"paused": verb == "pause"})
		}
		return err
	})
}

// queueRetryCommand identifies either one job or, with --all, the dead jobs of a queue.
type queueRetryCommand struct {
	queueTarget
	All bool    `help:"Act on all dead jobs of the queue."`
	Job *string `arg:"" optional:"" help:"The job's ID, as printed by 'quern queue show'."`
}

// Run retries the jobs.
func (k *queueRetryCommand) Run(ctx context.Context, a *app) error {
	return k.change(ctx, a, k.deadJobs, math.MaxInt64, k.methods().Retry, "retried")
}

type queueDropCommand struct {
	queueRetryCommand
	Waiting bool    `help:"With --all, drop the waiting jobs instead of the dead ones."`
	Group   *string `help:"With --waiting, drop only the jobs of this group."`
	Confirm integer `placeholder:"N" help:"Confirm that --all may drop up to N jobs. If more jobs are selected, none is dropped."`
}

// Run deletes the jobs.
func (k *queueDropCommand) Run(ctx context.Context, a *app) error {
	list := k.deadJobs
	if (k.Waiting && !k.All) || (k.Group != nil && !k.Waiting) {
		return cli.Usagef("--waiting needs --all, and --group needs --waiting")
	} else if k.Waiting {
		list = k.waitingJobs
	}
	return k.change(ctx, a, list, k.Confirm, k.methods().Drop, "dropped")
}

type queueInterruptCommand struct {
	queueTarget
	Job string `arg:"" type:"name" help:"The job's ID, as printed by 'quern queue show'."`
}

// Run interrupts the job.
func (k *queueInterruptCommand) Run(ctx context.Context, a *app) error {
	one := queueRetryCommand{queueTarget: k.queueTarget, Job: &k.Job}
	return one.change(ctx, a, nil, 0, k.methods().Interrupt, "interrupted")
}

// A jobLister returns the IDs of the jobs that --all selects.
type jobLister func(context.Context, handles.Invoker) ([]string, error)

func (k *queueRetryCommand) deadJobs(ctx context.Context, c handles.Invoker) (ids []string, _ error) {
	for after := ""; ; after = ids[len(ids)-1] {
		page, err := k.methods().Dead.Call(ctx, c, k.Key, after)
		if len(page) == 0 {
			return ids, err
		}
		for _, j := range page {
			ids = append(ids, j.ID)
		}
	}
}

func (k *queueDropCommand) waitingJobs(ctx context.Context, c handles.Invoker) (ids []string, _ error) {
	for from := ""; ; {
		page, err := k.methods().Pending.Call(ctx, c, k.Key, from)
		if len(page) == 0 {
			return ids, err
		}
		for _, j := range page {
			if !j.Running && (k.Group == nil || j.Group == *k.Group) {
				ids = append(ids, j.ID)
			}
			from = j.ID + "\x00"
		}
	}
}

func (k *queueRetryCommand) change(ctx context.Context, a *app, list jobLister, confirmed integer, m grains.WriteMethod[string, struct{}], verb string) error {
	if k.All == (k.Job != nil) || checkOptional(k.Job) != nil {
		return cli.Usagef("expected either <job>, or --all")
	}
	return k.withKind(ctx, a, queues, k.Kind, func(c handles.Invoker, _ []string) (err error) {
		var ids []string
		if k.All {
			if ids, err = list(ctx, c); err != nil {
				return err
			}
		}
		return k.changeEach(a, k.Job, ids, confirmed, func(id string) (string, error) {
			_, err := m.Call(ctx, c, k.Key, id)
			return verb, err
		})
	})
}

// A family recognizes its kinds by a read method and its reply, which every user who may read a key can see.
type family struct{ noun, method, reply string }

var workflows, queues = family{"workflow", "workflow_records", "workflow.page"}, family{"queue", "Describe", "workflow.QueueInfo"}

// kindsIn returns the names of the family's kinds.
func (f family) kindsIn(listed *quernv1.KindServiceListResponse) (kinds []string) {
	marks := func(m *quernv1.ListedMethod) bool { return m.GetName() == f.method && m.GetReplyType() == f.reply }
	for _, k := range listed.GetKinds() {
		if slices.ContainsFunc(k.GetMethods(), marks) {
			kinds = append(kinds, k.GetName())
		}
	}
	return kinds
}

// withKind connects to a node, and calls f with the node's kinds of a family. Those must include the given kind, unless it is
// empty, because any kind may have a method such as Cancel. The timeout applies to each call.
func (r *remote) withKind(ctx context.Context, a *app, of family, kind string, f func(handles.Invoker, []string) error) error {
	c, err := a.connectFor(ctx, r.Addr, &r.identity, r.Timeout, client.Options{Unary: true})
	if err != nil {
		return err
	}
	defer c.Close()
	asking, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	listed, err := c.ListKinds(asking)
	kinds := of.kindsIn(listed)
	if err != nil || (kind != "" && !slices.Contains(kinds, kind)) {
		return cmp.Or(err, error(failure.New(failure.UnknownKind, "the node has no %s %q that you may read; it has %v", of.noun, kind, kinds)))
	}
	return a.explain(f(timedCalls{writeTracker{c, &a.writes}, r.Timeout}, kinds))
}

// changeEach changes one run or job, or else all, and prints a line for each. It goes on after a refusal.
func (r *remote) changeEach(a *app, one *string, all []string, confirmed integer, change func(string) (string, error)) (result error) {
	if int64(len(all)) > int64(confirmed) {
		return failure.New(failure.ConditionFailed, "nothing was changed; selected: %d, confirmed: %d; review them, and add --confirm %[1]d", len(all), confirmed)
	}
	if one != nil {
		all = []string{*one}
	} else if len(all) == 0 {
		fmt.Fprintln(a.stderr, "quern: --all selects nothing; see --help")
	}
	for i, name := range all {
		outcome, err := change(name)
		switch {
		case one == nil && errors.Is(err, failure.Refused):
			outcome, result = oneLine(err.Error()), errReported
		case err != nil && i > 0:
			return failure.New(failure.OutcomeUnknown, "stopped at %q, after %d of %d: %v", name, i, len(all), err)
		case err != nil:
			return err
		}
		r.print(a, a.out.row(name, outcome), map[string]string{"name": name, "outcome": outcome})
	}
	return result
}
