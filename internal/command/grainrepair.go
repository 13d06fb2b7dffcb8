package command

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/duration"
	"github.com/quern-io/quern/internal/text/textfile"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type grainOutcomeCommand struct {
	remote
	Kind string `arg:"" type:"name" help:"The kind, such as Account, counter or transaction."`
	Key  string `arg:"" type:"name" help:"The grain's key, or the home of a transaction."`
	ID   string `arg:"" type:"name" help:"The idempotency key of the call."`
}

// Run prints what has become of the call.
func (k *grainOutcomeCommand) Run(ctx context.Context, a *app) error {
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		o, err := handles.Outcome(ctx, c, k.Kind, k.Key, k.ID)
		if err != nil {
			return err
		}
		at := o.Time.UTC().Format(time.RFC3339)
		text := map[handles.CallStatus]string{
			handles.CallApplied: "applied at " + at,
			handles.CallRefused: "refused at " + at + " with " + printable(o.Refusal),
			handles.CallErased:  "applied or refused at " + at + "; the result has been erased",
			handles.CallStarted: "started: its slow handler has no result yet",
			handles.CallNone:    "none: the call has had no effect so far, or is older than " + duration.Format(o.Retention),
		}[o.Status]
		if o.Status == handles.CallNone && k.Kind != handles.KindTransaction {
			text += "\nIf the call was part of a transaction, ask for the kind transaction and the key of its home."
		}
		k.print(a, cmp.Or(text, string(o.Status)), struct {
			Status  handles.CallStatus `json:"status"`
			Time    time.Time          `json:"time,omitzero"`
			Refusal string             `json:"refusal,omitempty"`
		}{o.Status, o.Time.UTC(), o.Refusal})
		return nil
	})
}

type grainEditCommand struct {
	remote
	Kind  string `arg:"" type:"name" help:"The kind, such as Account."`
	Key   string `arg:"" type:"name" help:"The grain's key."`
	State string `arg:"" optional:"" help:"The whole new state as JSON, or - to read it from standard input. It needs --was. By default, the state is opened in $$VISUAL or $$EDITOR."`
	Was   string `placeholder:"JSON" help:"The state that you have seen with 'quern grain show'. The edit fails if the grain has another one."`
}

// Run replaces the state, unless it has changed.
func (k *grainEditCommand) Run(ctx context.Context, a *app) error {
	if (k.State == "") != (k.Was == "") {
		return cli.Usagef("give both the new state and --was, or neither to open an editor")
	}
	in := &quernv1.MaintenanceServiceEditRequest{Kind: k.Kind, Key: k.Key}
	err := k.call(ctx, a, func(ctx context.Context, c connection) error {
		was, err := invokeGrain(ctx, c, invoke.GrainRead, &quernv1.GrainCommand{Key: k.Key, Kind: k.Kind, Method: invoke.GrainState})
		in.Was = string(was)
		return err
	})
	if err != nil {
		return err
	}
	if k.Was != "" && !sameJSON(k.Was, in.GetWas()) {
		in.Was = k.Was // the node refuses the edit, unless it has already been made
	}
	text, draft, err := k.newState(ctx, a, in.GetWas())
	if err == nil {
		text, err = textfile.UTF8(text)
	}
	if err == nil && len(bytes.TrimSpace(text)) == 0 {
		if draft != "" {
			_ = os.Remove(draft) // it holds nothing
		}
		return failure.New(failure.InvalidField, "the new state is empty, so the edit was canceled")
	}
	if err == nil {
		in.State, a.writes = string(text), true
		err = k.call(ctx, a, func(ctx context.Context, c connection) error { return c.Edit(ctx, in) })
	}
	switch {
	case err != nil && draft != "":
		fmt.Fprintf(a.stderr, "Your text is in %s.\n", draft)
	case err == nil && sameJSON(in.GetWas(), in.GetState()):
		k.print(a, "unchanged", map[string]bool{"changed": false})
	case err == nil:
		k.print(a, "edited", map[string]bool{"changed": true})
	}
	if err == nil && draft != "" {
		return os.Remove(draft)
	}
	return err
}

// newState returns the new state, and the path of the file in which the user has edited it, if any.
func (k *grainEditCommand) newState(ctx context.Context, a *app, was string) (text []byte, draft string, err error) {
	const limit = 8 * grains.MaxStateBytes // leaves room for white space and UTF-16
	switch k.State {
	case "":
		return openEditor(ctx, was)
	case "-":
		if text, err = io.ReadAll(io.LimitReader(a.stdin, limit+1)); len(text) > limit {
			err = failure.New(failure.Limit, "the new state is too large: limit %d bytes", limit)
		}
		return text, "", err
	default:
		return []byte(k.State), "", nil
	}
}

// openEditor lets the user change a state in a temporary file, which the caller must remove.
func openEditor(ctx context.Context, state string) (text []byte, path string, err error) {
	editor := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"))
	if editor == "" {
		return nil, "", cli.Usagef("set VISUAL or EDITOR, or give the new state and --was")
	}
	var indented bytes.Buffer
	if err := json.Indent(&indented, []byte(state+"\n"), "", "  "); err != nil {
		return nil, "", fmt.Errorf("the node has sent a state that is not JSON: %w", err)
	}
	file, err := os.CreateTemp("", "quern-state-*.json")
	if err != nil {
		return nil, "", err
	}
	_, err = indented.WriteTo(file)
	if err = errors.Join(err, file.Close()); err != nil {
		return nil, "", errors.Join(err, os.Remove(file.Name()))
	}
	cmd := exec.CommandContext(ctx, "sh", "-c", editor+` "$1"`, "sh", file.Name())
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return nil, file.Name(), fmt.Errorf("the editor has failed, so nothing was changed: %w", err)
	}
	text, err = os.ReadFile(file.Name())
	return text, file.Name(), err
}

// sameJSON reports whether two texts are the same JSON, apart from white space.
func sameJSON(a, b string) bool {
	var x, y bytes.Buffer
	return json.Compact(&x, []byte(a)) == nil && json.Compact(&y, []byte(b)) == nil && x.String() == y.String()
}
