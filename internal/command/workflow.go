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
	"strings"
	"text/tabwriter"
	"time"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/workflow"
)

type workflowCommands struct {
	List   workflowListCommand  `cmd:"" help:"List the runs of a workflow by phase, each with its problem, its outcome or its progress."`
	Show   workflowShowCommand  `cmd:"" help:"Print the phase of a run, and its operations in the order in which they began."`
	Retry  workflowRetryCommand `cmd:"" help:"Let a blocked run try again now, repeat the last steps of a failed run, or start the pending steps of a running one again."`
	Cancel workflowEndCommand   `cmd:"" help:"Cancel a run. It waits for the steps that have begun, and runs its undo functions."`
	Abort  workflowEndCommand   `cmd:"" help:"End a run at once, without its undo functions."`
	Erase  workflowEraseCommand `cmd:"" help:"Abort a run, and purge it."`
	Check  workflowCheckCommand `cmd:"" help:"List the runs that this binary's code would block. It exits with 1 if any of them is not blocked already. Run it with your new program before you deploy that."`
}

// workflowTarget has the arguments that name a workflow.
type workflowTarget struct {
	remote
	Kind string `arg:"" type:"name" help:"The workflow, such as Order."`
}

func (k *workflowTarget) methods() workflow.Workflow[json.RawMessage, json.RawMessage] {
	return workflow.New[json.RawMessage, json.RawMessage](grains.Name(k.Kind))
}

func (k *workflowTarget) errNoRun(key string) error {
	return workflow.NotFound.Refuse("%s/%s has no run", k.Kind, key)
}

type workflowListCommand struct {
	workflowTarget
	Phase string `enum:"blocked,failed,queued,running,stopped,succeeded," default:"" placeholder:"PHASE" help:"List only the runs that are blocked, failed, queued, running, stopped or succeeded."`
}

// Run prints one line for each run. Within a phase, the run that has been in it longest comes first.
func (k *workflowListCommand) Run(ctx context.Context, a *app) error {
	in := &quernv1.KeyServiceFindRequest{Kind: k.Kind, Index: "workflow_phase"}
	if k.Phase != "" {
		in.From, in.To = k.Phase+",0", fmt.Sprint(k.Phase, ",", int64(math.MaxInt64))
	}
	return k.withKind(ctx, a, workflows, k.Kind, func(c handles.Invoker, _ []string) error {
		for g, err := range invoke.FindGrains(ctx, c, in) {
			var run struct { // has the same names as the run's state
				Key      string          `json:"key"`
				Phase    string          `json:"phase"`
				Since    int64           `json:"since"`
				Problem  string          `json:"problem,omitempty"`
				Fault    *workflow.Fault `json:"fault,omitempty"`
				Result   json.RawMessage `json:"result,omitempty"`
				Progress json.RawMessage `json:"progress,omitempty"`
			}
			if err := cmp.Or(err, a.out.err, json.Unmarshal([]byte(g.GetState()), &run)); err != nil {
				return err
			}
			run.Key = g.GetKey()
			run.Phase = cmp.Or(run.Phase, string(workflow.Queued)) // that phase is not stored by name
			detail := cmp.Or(run.Problem, faultText(run.Fault), shorten(cmp.Or(string(run.Result), string(run.Progress))))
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
			return cmp.Or(err, k.errNoRun(k.Key))
		}
		records := []workflow.Record{}
		page, unread := k.methods().History.Call(ctx, c, k.Key, "")
		for len(page) > 0 {
			records = append(records, page...)
			page, unread = k.methods().History.Call(ctx, c, k.Key, page[len(page)-1].Name)
		}
		slices.SortFunc(records, func(a, b workflow.Record) int { return cmp.Compare(a.Seq, b.Seq) })
		var messages []waitingMessage
		list, err := invokeGrain(ctx, c, invoke.GrainRead, &quernv1.GrainCommand{Key: k.Key, Kind: k.Kind, Method: invoke.GrainMessages})
		if err := cmp.Or(unread, err, json.Unmarshal(list, &messages)); err != nil {
			return err
		}
		if k.JSON {
			a.printJSON(map[string]any{"kind": k.Kind, "key": k.Key, "status": s, "history": records, "messages": list})
			return nil
		}
		detail := cmp.Or(s.Problem, faultText(s.Fault), string(s.Result), string(s.Progress), "-")
		fmt.Fprintf(a.stdout, "%s since %s: %s\n", s.Phase, timeCell(s.Since), a.out.cell(detail))
		if s.Cancel != nil && !s.Phase.Final() {
			fmt.Fprintf(a.stdout, "canceled (%s), but waits for the operations that have begun\n", a.out.cell(s.Cancel.Message))
		}
		if s.Cancel == nil && s.Lingering != "" {
			fmt.Fprintf(a.stdout, "waits for %s, which it has canceled\n", a.out.cell(s.Lingering))
		}
		t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
		fmt.Fprintln(t, "\nBEGAN\tENDED\tDUE\tTYPE\tOPERATION\tTARGET\tOUTCOME")
		lookups := 20 // each is a call
		for _, r := range records {
			outcome := "pending"
			switch {
			case !r.Ended.IsZero():
				outcome = cmp.Or(faultText(r.Fault), shorten(string(r.Result)))
			case s.Phase.Final():
				outcome = "unknown"
			case r.Type != "job" && r.Type != "child":
				outcome += noteIfLost(r, messages)
			case lookups > 0:
				lookups--
				outcome += ": " + describePerformer(ctx, c, r)
			}
			fmt.Fprintln(t, a.out.row(timeCell(r.Began), timeCell(r.Ended), timeCell(r.Due), r.Type, r.Name, r.Target, outcome))
		}
		_ = t.Flush() // a.out records the error
		printMessages(a, slices.DeleteFunc(messages, func(m waitingMessage) bool { return m.Why == "" }))
		return nil
	})
}

// noteIfLost returns a note if a pending operation lacks its task or its timer, and otherwise "".
func noteIfLost(r workflow.Record, messages []waitingMessage) string {
	serves := func(m waitingMessage) bool {
		var request struct{ Path, Tag string }
		_ = json.Unmarshal(m.Request, &request) // other messages have other requests
		return m.Omitted > 0 || cmp.Or(request.Path, request.Tag) == r.Name
	}
	if (r.Type == "signal" && r.Due.IsZero()) || slices.ContainsFunc(messages, serves) {
		return ""
	}
	return ", without a task or a timer; if that lasts, run quern workflow retry"
}

// describePerformer says how far the queue or the child has got with a pending operation.
func describePerformer(ctx context.Context, c handles.Invoker, r workflow.Record) string {
	kind, key, _ := strings.Cut(r.Target, "/")
	if r.Type == "child" {
		s, err := (&workflowTarget{Kind: kind}).methods().Status.Call(ctx, c, key, struct{}{})
		if err != nil {
			return oneLine(err.Error())
		}
		return strings.TrimSuffix(fmt.Sprintf("the child is %s: %s", cmp.Or(s.Phase, "missing"), s.Problem), ": ")
	}
	jobs, err := (&queueTarget{Kind: kind}).methods().Pending.Call(ctx, c, key, r.Job)
	switch {
	case err != nil:
		return "job " + r.Job + ": " + oneLine(err.Error())
	case len(jobs) == 0 || jobs[0].ID != r.Job:
		return "job " + r.Job + " is missing"
	default:
		return "job " + r.Job + " is " + jobText(jobs[0])
	}
}

type workflowEraseCommand workflowShowCommand

// Run erases the run.
func (k *workflowEraseCommand) Run(ctx context.Context, a *app) error {
	return k.withKind(ctx, a, workflows, k.Kind, func(c handles.Invoker, _ []string) error {
		return k.changeEach(a, &k.Key, nil, 0, func(key string) (string, error) {
			if s, err := k.methods().Status.Call(ctx, c, key, struct{}{}); err != nil || s.Phase == "" {
				return "", cmp.Or(err, k.errNoRun(key))
			}
			_, err := k.methods().Erase.Call(ctx, c, key, struct{}{})
			return "erased", err
		})
	})
}

// workflowRetryCommand identifies either one run or, with --all, the runs in a phase.
type workflowRetryCommand struct {
	workflowTarget
	All   bool           `help:"Act on all runs in the phase that --phase names."`
	Phase workflow.Phase `enum:"blocked,failed,queued,running," default:"" placeholder:"PHASE" help:"The phase for --all: blocked, failed, queued or running."`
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
	if k.Phase == workflow.Failed {
		return cli.Usagef("--phase failed: those runs have already ended")
	}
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
			if phase == now.Phase {
				return "still " + string(phase) + "; see quern workflow show", err
			}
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
	if _, err := hidden.Of[grains.Kind]().Engines(a.serve.Kinds); err != nil {
		return err
	}
	return k.withKind(ctx, a, workflows, "", func(c handles.Invoker, served []string) error {
		var blocked error
		for _, kind := range a.serve.Kinds {
			name := string(kind.Name())
			if !slices.Contains(served, name) {
				name = string(kind.StoredName())
			}
			problems, err := workflow.CheckIn(ctx, c, kind, a.serve.Kinds)
			skipped := errors.Is(err, failure.UnknownKind) || errors.Is(err, failure.InvalidField) // it is new, or no workflow
			if err != nil && (!skipped || slices.Contains(served, name)) {
				return err
			}
			for _, key := range slices.Sorted(maps.Keys(problems)) {
				now, err := (&workflowTarget{Kind: name}).methods().Status.Call(ctx, c, key, struct{}{})
				if err != nil {
					return err
				}
				if withoutSite(now.Problem) == withoutSite(problems[key]) {
					fmt.Fprintf(a.stderr, "quern: %s is blocked already, and would stay so\n", printable(name+"/"+key))
					continue
				}
				k.print(a, a.out.row(name, key, problems[key]), map[string]string{"kind": name, "key": key, "problem": problems[key]})
				blocked = errReported
			}
			served = slices.DeleteFunc(served, func(other string) bool { return other == name })
		}
		if len(served) > 0 {
			return fmt.Errorf("this program lacks the workflows %v, so it would not continue their runs", served)
		}
		if blocked == nil {
			fmt.Fprintln(a.stderr, "quern: the program would block no run; grainstest.CheckTypes checks its stored types")
		}
		return blocked
	})
}

// withoutSite returns a run's problem without its line of code, which differs between builds.
func withoutSite(problem string) string {
	text, _, _ := strings.Cut(problem, " (at ")
	return text
}

func faultText(f *workflow.Fault) string {
	if f == nil {
		return ""
	}
	return strings.TrimSuffix(f.Refusal+f.Reason+": "+f.Message, ": ")
}

// timeCell formats a time for a table. The zero time has no text.
func timeCell(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}
