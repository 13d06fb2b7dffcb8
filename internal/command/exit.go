package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"connectrpc.com/connect"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/secret"
	"github.com/quern-io/quern/internal/wire"
)

// Exit codes. Scripts depend on these values, so the values must not change.
const (
	exitDone        = 0
	exitFailed      = 1
	exitUsage       = 2
	exitUnknown     = 3
	exitUnreachable = 4
)

// errReported means that the command failed and has already printed its result. The process exits
// with 1 and prints nothing more.
var errReported = errors.New("the command's result is a failure")

// exitError is an error with a specific exit code. The field err is nil if the failure has already
// been reported.
type exitError struct {
	code int
	err  error
}

func (e *exitError) Error() string { return fmt.Sprintf("exit code %d: %v", e.code, e.err) }

func (e *exitError) Unwrap() error { return e.err }

// report is the --json output for an error.
type report struct {
	Code      string `json:"code"`
	Reason    string `json:"reason"`
	Message   string `json:"message"`
	Retryable bool   `json:"retryable"`
	Outcome   string `json:"outcome"`
	// Refusal is the name with which a user-defined kind refused the command, such as NO_FUNDS.
	// Details holds the additional data of the refusal.
	Refusal string            `json:"refusal,omitempty"`
	Details map[string]string `json:"details,omitempty"`
	// RetryAfter is the delay of a refusal that means "not now", such as "1m30s".
	RetryAfter string `json:"retryAfter,omitempty"`
}

// fail prints an error and returns the exit code. JSON goes to stdout, and plain text to stderr.
func (a *app) fail(err error, asJSON bool) int {
	err = a.hint(err)
	if errors.Is(err, errReported) {
		return exitFailed
	}
	if e := (*exitError)(nil); errors.As(err, &e) {
		if e.err != nil {
			r, _ := classify(e.err)
			fmt.Fprintln(a.stderr, "quern:", text(e.err, r))
		}
		return e.code
	}
	r, code := classify(err)
	if asJSON {
		r.Message = secret.Hide(r.Message)
		a.printJSON(struct {
			Error report `json:"error"`
		}{r})
		return code
	}
	fmt.Fprintln(a.stderr, "quern:", text(err, r))
	if u := (*cli.UsageError)(nil); errors.As(err, &u) && u.Help != "" {
		fmt.Fprintf(a.stderr, "Run \"%s\" for help.\n", u.Help)
	}
	if code == exitUnknown && a.writes {
		fmt.Fprintln(a.stderr, "quern: outcome unknown: the command may have been applied")
	}
	return code
}

// text formats an error for the user. The text starts with the failure reason, if there is one.
func text(err error, r report) string {
	if f := (*failure.Error)(nil); errors.As(err, &f) && r.Reason == f.Reason.String() {
		return oneLine(f.Error())
	}
	return oneLine(r.Message)
}

// oneLine formats a message to be printed on a single line, after the prefix "quern:". oneLine
// removes the line breaks that errors.Join and some libraries put between errors.
func oneLine(message string) string {
	message = strings.TrimRight(strings.TrimPrefix(message, "quern: "), "\n")
	return escapeControls(secret.Hide(lineEnds.Replace(message)))
}

var lineEnds = strings.NewReplacer(":\n\t", ": ", "\n\t", "; ", "\n", "; ")

func classify(err error) (report, int) {
	var f *failure.Error
	var n *cli.NodeError
	switch {
	case isUsage(err):
		return report{Code: "invalid_argument", Reason: "USAGE", Message: err.Error(), Retryable: false, Outcome: failure.NotDone.String()}, exitUsage
	case errors.As(err, &n):
		return report{Code: "failed_precondition", Reason: "FAILED", Message: err.Error(), Retryable: false, Outcome: failure.NotDone.String()}, exitFailed
	case errors.Is(err, client.ErrUnreachable):
		return report{Code: connect.CodeUnavailable.String(), Reason: "UNREACHABLE", Message: err.Error(), Retryable: true, Outcome: failure.NotDone.String()}, exitUnreachable
	case errors.As(err, &f):
		return reportOf(f)
	case errors.Is(err, context.DeadlineExceeded):
		return reportOf(failure.Wrap(err, failure.DeadlineExceeded, "timed out"))
	case errors.Is(err, context.Canceled):
		return reportOf(failure.Wrap(err, failure.Canceled, "interrupted"))
	default:
		return report{Code: "failed_precondition", Reason: "FAILED", Message: err.Error(), Retryable: false, Outcome: failure.NotDone.String()}, exitFailed
	}
}

func isUsage(err error) bool {
	var u *cli.UsageError
	return errors.As(err, &u) || errors.Is(err, quern.ErrConfig) || errors.Is(err, bench.ErrConfig)
}

// reportOf returns the report and the exit code for a failure.
func reportOf(f *failure.Error) (report, int) {
	r := report{
		Code:      connect.Code(wire.Code(f)).String(),
		Reason:    f.Reason.String(),
		Message:   f.Message,
		Retryable: f.Retryable(),
		Outcome:   f.Outcome().String(),
		Refusal:   string(f.Refusal()),
		Details:   f.Details(),
	}
	if f.NotNow() {
		r.RetryAfter = f.RetryAfter.String()
	}
	if f.Outcome() == failure.Unknown {
		return r, exitUnknown
	}
	return r, exitFailed
}

// printJSON prints v as one line of JSON, without escaping HTML characters.
func (a *app) printJSON(v any) {
	e := json.NewEncoder(a.stdout)
	e.SetEscapeHTML(false)
	_ = e.Encode(v) // a.out records the error
}
