package command

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/cli"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/workflow"
)

type workflowCommands struct {
	List   workflowListCommand  `cmd:"" help:"List the runs of a workflow by phase, each with its problem, its fault or its progress."`
	Show   workflowShowCommand  `cmd:"" help:"Print the phase of a run, and its operations in the order in which they began."`
	Retry  workflowRetryCommand `cmd:"" help:"Let a blocked run try again now, or repeat the last steps of a failed run."`
	Cancel workflowEndCommand   `cmd:"" help:"Cancel a run. It waits for the steps that have begun, and runs its undo functions."`
	Abort  workflowEndCommand   `cmd:"" help:"End a run at once, without its undo functions."`
	Check  workflowCheckCommand `cmd:"" help:"List the runs that this binary's code would block. It exits with 1 if there are any. Run it with your new program before you deploy that."`
}

// workflowTarget has the arguments that name a workflow.
type workflowTarget struct {
	remote
	Kind string `arg:"" type:"name" help:"The workflow, such as Order."`
}

func (k *workflowTarget) methods() workflow.Workflow[json.RawMessage, json.RawMessage] {
	return workflow.New[json.RawMessage, json.RawMessage](grains.Name(k.Kind))
}

type workflowListCommand struct {
	workflowTarget
	Phase string `enum:"blocked,failed,running,stopped,succeeded," default:"" placeholder:"PHASE" help:"List only the runs that are blocked, failed, running, stopped or succeeded."`
}

// Run prints one line for each run. Within a phase, the run that has been in it longest comes first.
func (k *workflowListCommand) Run(ctx context.Context, a *app) error {
	in := &quernv1.KeyServiceFindRequest{Kind: k.Kind, Index: "workflow_phase"}
	if k.Phase != "" {
		in.From, in.To = k.Phase+",0", fmt.Sprint(k.Phase, ",", int64(math.MaxInt64))
	}
	return k.withKind(ctx, a, workflows, k.Kind, func(c handles.Invoker, _ []string) error {
		for g, err := range handles.FindGrains(ctx, c, in) {
			var run struct { // has the same names as the run's state
				Key      string          `json:"key"`
				Phase    string          `json:"phase"`
				Since    int64           `json:"since"`
				Problem  string          `json:"problem,omitempty"`
				Fault    *workflow.Fault `json:"fault,omitempty"`
				Progress json.RawMessage `json:"progress,omitempty"`
			}
			if err := cmp.Or(err, a.out.err, json.Unmarshal([]byte(g.GetState()), &run)); err != nil {
				return err
			}
			run.Key = g.GetKey()
			detail := cmp.Or(run.Problem, faultText(run.Fault), string(run.Progress))
			k.print(a, a.out.row(run.Key, run.Phase, timeCell(time.UnixMilli(run.Since)), detail), run)
		}
		return nil
	})
}

type workflowShowCommand struct {
	workflowTarget
	Key string `arg:"" type:"name" help:"The run's key."`
}

// Run prints the run's status and its timeline, followed by its messages and tasks that have failed.
func (k *workflowShowCommand) Run(ctx context.Context, a *app) error {
	return k.withKind(ctx, a, workflows, k.Kind, func(c handles.Invoker, _ []string) error {
		s, err := k.methods().Status.Call(ctx, c, k.Key, struct{}{})
		if err != nil || s.Phase == "" {
			return cmp.Or(err, error(workflow.NotFound.Refuse("%s/%s has no run", k.Kind, k.Key)))
		}
		records := []workflow.Record{}
		page, unread := k.methods().History.Call(ctx, c, k.Key, "")
		for len(page) > 0 {
			records = append(records, page...)
			page, unread = k.methods().History.Call(ctx, c, k.Key, page[len(page)-1].Name)
		}
		slices.SortFunc(records, func(a, b workflow.Record) int { return cmp.Compare(a.Seq, b.Seq) })
		var messages []waitingMessage
		list, err := invokeGrain(ctx, c, handles.GrainRead, &quernv1.GrainCommand{Key: k.Key, Kind: k.Kind, Method: handles.GrainMessages})
		if err := cmp.Or(unread, err, json.Unmarshal(list, &messages)); err != nil {
			return err
		}
		if k.JSON {
			a.printJSON(map[string]any{"kind": k.Kind, "key": k.Key, "status": s, "history": records, "messages": list})
			return nil
		}
		detail := cmp.Or(s.Problem, faultText(s.Fault), string(s.Result), string(s.Progress), "-")
		fmt.Fprintf(a.stdout, "%s since %s: %s\n\n", s.Phase, timeCell(s.Since), a.out.cell(detail))
		t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
		fmt.Fprintln(t, "BEGAN\tENDED\tDUE\tTYPE\tOPERATION\tTARGET\tOUTCOME")
		for _, r := range records {
			outcome := cmp.Or(faultText(r.Fault), shorten(string(r.Result)))
			if r.Ended.IsZero() {
				outcome = "pending"
			}
			fmt.Fprintln(t, a.out.row(timeCell(r.Began), timeCell(r.Ended), timeCell(r.Due), r.Type, r.Name, r.Target, outcome))
		}
		_ = t.Flush() // a.out records the error
		printMessages(a, slices.DeleteFunc(messages, func(m waitingMessage) bool { return m.Why == "" }))
		return nil
	})
}

// workflowRetryCommand identifies either one run or, with --all, the runs in a phase.
type workflowRetryCommand struct {
	workflowTarget
	All   bool           `help:"Act on all runs in the phase that --phase names."`
	Phase workflow.Phase `enum:"blocked,failed,running," default:"" placeholder:"PHASE" help:"The phase for --all: blocked, failed or running."`
	Key   *string        `arg:"" optional:"" help:"The run's key."`
}

// Run retries the runs.
func (k *workflowRetryCommand) Run(ctx context.Context, a *app) error {
	return changeRuns(ctx, a, k, math.MaxInt64, k.methods().Retry, struct{}{})
}

type workflowEndCommand struct {
	workflowRetryCommand
	Reason  string  `default:"ended by an operator" type:"name" placeholder:"TEXT" help:"The reason, which becomes the message of the run's fault."`
	Confirm integer `placeholder:"N" help:"Confirm that --all may end up to N runs. If more runs are selected, none is changed."`
}

// Run cancels or aborts the runs.
func (k *workflowEndCommand) Run(ctx context.Context, a *app, parsed *kong.Context) error {
	method := k.methods().Cancel
	if parsed.Selected().Name == "abort" {
		method = k.methods().Abort
	}
	return changeRuns(ctx, a, &k.workflowRetryCommand, k.Confirm, method, k.Reason)
}

// changeRuns calls a method of each selected run, and prints the run's new phase.
func changeRuns[Q any](ctx context.Context, a *app, k *workflowRetryCommand, confirmed integer, m grains.WriteMethod[Q, workflow.Phase], in Q) error {
	if k.All == (k.Key != nil) || k.All != (k.Phase != "") {
		return cli.Usagef("expected either <key>, or --all with --phase")
	}
	return k.withKind(ctx, a, workflows, k.Kind, func(c handles.Invoker, _ []string) error {
		var keys []string // is complete before the first change, because a run can return to its phase
		if k.All {
			for key, err := range k.methods().List(ctx, c, k.Phase) {
				if err != nil {
					return err
				}
				keys = append(keys, key)
			}
		}
		return k.changeEach(a, k.Key, keys, confirmed, func(key string) (string, error) {
			now, err := k.methods().Status.Call(ctx, c, key, struct{}{})
			if err != nil || (k.All && now.Phase != k.Phase) {
				return "skipped", err
			}
			phase, err := m.Call(ctx, c, key, in)
			return string(phase), err
		})
	})
}

type workflowCheckCommand struct{ remote }

// Run prints the runs that would be blocked, and fails if there are any.
func (k *workflowCheckCommand) Run(ctx context.Context, a *app) error {
	if len(a.serve.Kinds) == 0 {
		return cli.Usagef("the check needs the code of your workflows; run it with your own program, which calls serve.Main")
	}
	return k.withKind(ctx, a, workflows, "", func(c handles.Invoker, served []string) error {
		var blocked error
		for _, kind := range a.serve.Kinds {
			name := string(kind.Name())
			problems, err := workflow.Check(ctx, c, kind)
			skipped := errors.Is(err, failure.UnknownKind) || errors.Is(err, failure.InvalidField) // it is new, or no workflow
			if err != nil && (!skipped || slices.Contains(served, name)) {
				return err
			}
			for _, key := range slices.Sorted(maps.Keys(problems)) {
				k.print(a, a.out.row(name, key, problems[key]), map[string]string{"kind": name, "key": key, "problem": problems[key]})
				blocked = errReported
			}
			served = slices.DeleteFunc(served, func(other string) bool { return other == name })
		}
		if len(served) > 0 {
			return fmt.Errorf("this program lacks the workflows %v, so it would not continue their runs", served)
		}
		if blocked == nil {
			fmt.Fprintln(a.stderr, "quern: no run would be blocked")
		}
		return blocked
	})
}

func faultText(f *workflow.Fault) string {
	if f == nil {
		return ""
	}
	return f.Refusal + f.Reason + ": " + f.Message
}

// timeCell formats a time for a table. The zero time has no text.
func timeCell(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}
