package command

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file has the commands that list, retry and drop stuck messages.

// stuckFilter holds the flags that select stuck messages.
type stuckFilter struct {
	Status string `placeholder:"STATUS" help:"Select only the stuck messages with this status: refused or failed."`
	Method string `type:"name" placeholder:"NAME" help:"Select only the stuck messages for this method or task."`
	Error  string `type:"name" placeholder:"TEXT" help:"Select only the stuck messages whose error contains this text."`
}

// messages yields the stuck messages of the grains with the given kind and key prefix, which may be
// empty. The timeout applies to each page.
func (f stuckFilter) messages(ctx context.Context, c connection, timeout time.Duration, kind, prefix string) iter.Seq2[*quernv1.StuckMessage, error] {
	return func(yield func(*quernv1.StuckMessage, error) bool) {
		if _, method, ok := strings.Cut(f.Method, "/"); ok {
			yield(nil, failure.New(failure.InvalidField, "--method takes only the name of the method, such as %s", method))
			return
		}
		q := &quernv1.MessageServiceListRequest{Kind: kind, Prefix: prefix, Status: f.Status, Method: f.Method, Error: f.Error}
		for more := true; more; more = q.GetAfter() != "" {
			asking, cancel := context.WithTimeout(ctx, timeout)
			page, err := c.ListStuck(asking, q)
			cancel()
			if err != nil {
				yield(nil, err)
				return
			}
			for _, m := range page.GetMessages() {
				if !yield(m, nil) {
					return
				}
			}
			q.After = page.GetNext()
		}
	}
}

// listStuck prints the stuck messages. The first three columns are the arguments of "grain retry".
func (k *grainListCommand) listStuck(ctx context.Context, a *app) error {
	if k.KeysOnly {
		return cli.Usagef("--keys-only cannot be combined with --stuck")
	}
	c, err := k.connect(ctx, a)
	if err != nil {
		return err
	}
	defer c.Close()
	t, header := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0), "KIND\tKEY\tMESSAGE\tSTATUS\tFROM\tTO\tMETHOD\tREQUEST\tERROR\n"
	defer t.Flush() //nolint:errcheck // a.out records the error
	shown := 0
	for m, err := range k.messages(ctx, c, k.Timeout, valueOf(k.Kind), k.Prefix) {
		switch ref := m.GetRef(); {
		case err != nil:
			return err
		case a.out.err != nil:
			return a.out.err // the output can no longer be written
		case k.JSON:
			a.printJSON(newStuckMessage(m))
		default:
			fmt.Fprintf(t, "%s%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", header, a.out.cell(ref.GetKind()), a.out.cell(ref.GetKey()), ref.GetId(), m.GetStatus(),
				a.out.cell(m.GetFrom()), a.out.cell(m.GetTo()), a.out.cell(stuckHandler(m)), a.out.cell(shorten(m.GetRequest())), a.out.cell(m.GetError()))
			header = ""
		}
		shown++
		if shown == k.Limit {
			break
		}
	}
	return nil
}

func stuckHandler(m *quernv1.StuckMessage) string {
	switch {
	case m.GetTask():
		return m.GetMethod() + " (task)"
	case m.GetSchedule() != "":
		return m.GetMethod() + " (" + m.GetSchedule() + ")"
	default:
		return m.GetMethod()
	}
}

// stuckMessage is the --json output for a stuck message.
type stuckMessage struct {
	Kind     string          `json:"kind"`
	Key      string          `json:"key"`
	ID       string          `json:"id"`
	Status   string          `json:"status"`
	From     string          `json:"from"`
	To       string          `json:"to"`
	Method   string          `json:"method"`
	Request  json.RawMessage `json:"request,omitempty"`
	Error    string          `json:"error"`
	Failures uint32          `json:"failures,omitempty"`
	SentAt   time.Time       `json:"sent_at"`
	Task     bool            `json:"task,omitempty"`
	Schedule string          `json:"schedule,omitempty"`
}

func newStuckMessage(m *quernv1.StuckMessage) stuckMessage {
	return stuckMessage{
		Kind: m.GetRef().GetKind(), Key: m.GetRef().GetKey(), ID: m.GetRef().GetId(), Status: m.GetStatus(),
		From: m.GetFrom(), To: m.GetTo(), Method: m.GetMethod(), Request: json.RawMessage(m.GetRequest()), Error: m.GetError(),
		Failures: m.GetFailures(), SentAt: time.UnixMilli(m.GetSentAtMs()).UTC(), Task: m.GetTask(), Schedule: m.GetSchedule(),
	}
}

// messageSelection identifies either one message or, with --all, many stuck messages. The arguments
// are pointers so that an empty argument, such as an unset shell variable, cannot select everything.
type messageSelection struct {
	remote
	All    bool   `help:"Act on all stuck messages, or on those that the kind, the key and the filters select."`
	Prefix string `type:"name" placeholder:"P" help:"Select only the stuck messages of grains whose keys have the prefix P."`
	stuckFilter
	Kind    *string `arg:"" optional:"" help:"The kind, such as Account."`
	Key     *string `arg:"" optional:"" help:"The grain's key."`
	Message *string `arg:"" optional:"" help:"The message's ID, as printed by 'quern grain show' or 'quern grain list --stuck'."`
}

// checkOptional is like cli.CheckName for optional arguments, which may be absent but not empty.
func checkOptional(arguments ...*string) error {
	for _, argument := range arguments {
		if argument != nil && *argument == "" {
			return cli.Usagef("an argument %w", errEmpty)
		}
		if err := cli.CheckName(valueOf(argument)); err != nil {
			return err
		}
	}
	return nil
}

func (k *messageSelection) check() error {
	switch {
	case !k.All && k.Message == nil:
		return cli.Usagef("expected <kind> <key> <message>, or --all")
	case !k.All && (k.Prefix != "" || k.stuckFilter != stuckFilter{}):
		return cli.Usagef("--prefix, --status, --method and --error need --all")
	case k.All && k.Message != nil:
		return cli.Usagef("--all cannot be combined with the ID of a message")
	case k.Key != nil && k.Prefix != "":
		return cli.Usagef("--prefix cannot be combined with a key")
	default:
		return checkOptional(k.Kind, k.Key, k.Message)
	}
}

// changeOne calls invoke.GrainRetry or invoke.GrainDrop for the message in the arguments.
func (k *messageSelection) changeOne(ctx context.Context, a *app, method string) error {
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		id, err := json.Marshal(*k.Message)
		if err != nil {
			return fmt.Errorf("encoding the message ID: %w", err)
		}
		_, err = invokeGrain(ctx, c, invoke.GrainWrite, &quernv1.GrainCommand{Key: *k.Key, Kind: *k.Kind, Method: method, Request: id})
		if err == nil && k.JSON {
			a.printJSON(grainReply{*k.Kind, *k.Key, []byte("{}")})
		}
		return err
	})
}

// selected holds the messages that a command with --all acts on.
type selected struct {
	refs       []*quernv1.MessageRef
	background int // how many of them are tasks or periodic reminders
}

// find lists the selected messages. The list must be complete before any message is retried: a
// message that is refused again returns to the end of its inbox, and would be listed again.
func (k *messageSelection) find(ctx context.Context, c connection) (found selected, _ error) {
	for m, err := range k.messages(ctx, c, k.Timeout, valueOf(k.Kind), k.Prefix+valueOf(k.Key)) {
		if err != nil {
			return found, err
		}
		if k.Key != nil && m.GetRef().GetKey() != *k.Key {
			continue
		}
		found.refs = append(found.refs, m.GetRef())
		if m.GetTask() || m.GetSchedule() != "" {
			found.background++
		}
	}
	return found, nil
}

// messagesPerCall is the number of messages that one call retries or drops. The retries at one grain
// take a commit each, and must all fit into the call's timeout.
const messagesPerCall = 200

// changeAll passes the selected messages to the function "change", if the function "approve" returns
// nil for them. The argument "verb" is "retried" or "dropped".
func (k *messageSelection) changeAll(ctx context.Context, a *app, verb string, approve func(selected) error,
	change func(connection, context.Context, []*quernv1.MessageRef) (*quernv1.MessageResults, error),
) error {
	c, err := a.connectFor(ctx, k.Addr, &k.identity, k.Timeout, client.Options{Unary: true})
	if err != nil {
		return err
	}
	defer c.Close()
	found, err := k.find(ctx, c)
	if err == nil {
		err = approve(found)
	}
	if err != nil {
		return err
	}
	shown, sum := newProgress(a.stderr), new(quernv1.MessageResults)
	defer shown.clear()
	for refs := range slices.Chunk(found.refs, messagesPerCall) {
		asking, cancel := context.WithTimeout(ctx, k.Timeout)
		a.writes = true
		results, err := change(c, asking, refs)
		cancel()
		switch {
		case err != nil && sum.GetDone() > 0:
			return failure.New(failure.OutcomeUnknown, "%s %d of %d messages; run the command again for the rest: %s", verb, sum.GetDone(), len(found.refs), oneLine(err.Error()))
		case err != nil:
			return err
		}
		sum.Done, sum.Gone = sum.GetDone()+results.GetDone(), sum.GetGone()+results.GetGone()
		sum.Failures = append(sum.Failures, results.GetFailures()...)
		shown.amount(verb, int64(sum.GetDone()), int64(len(found.refs)), "messages")
	}
	shown.clear()
	return k.printResults(a, verb, sum)
}

func (k *messageSelection) printResults(a *app, verb string, sum *quernv1.MessageResults) error {
	for _, f := range sum.GetFailures() {
		fmt.Fprintf(a.stderr, "quern: message %s at %s: %s: %s\n", f.GetRef().GetId(), printable(f.GetRef().GetKind()+"/"+f.GetRef().GetKey()), f.GetReason(), oneLine(f.GetMessage()))
	}
	done, gone, failed := int(sum.GetDone()), int(sum.GetGone()), len(sum.GetFailures())
	plain := fmt.Sprintf("%d %s, %d already gone, %d failed", done, verb, gone, failed)
	k.print(a, plain, map[string]int{verb: done, "gone": gone, "failed": failed})
	if failed > 0 {
		return errReported
	}
	return nil
}

type grainRetryCommand struct{ messageSelection }

// Run retries the messages.
func (k *grainRetryCommand) Run(ctx context.Context, a *app) error {
	if err := k.check(); err != nil {
		return err
	}
	if !k.All {
		return k.changeOne(ctx, a, invoke.GrainRetry)
	}
	return k.changeAll(ctx, a, "retried", func(selected) error { return nil }, make(orderedRetries).retry)
}

// orderedRetries holds the grains at which a retry has failed. A node keeps the order of a grain's
// messages within one call, and orderedRetries keeps it from one call to the next.
type orderedRetries map[kindAndKey]bool

type kindAndKey struct{ kind, key string }

func (failed orderedRetries) retry(c connection, ctx context.Context, refs []*quernv1.MessageRef) (_ *quernv1.MessageResults, err error) { //nolint:revive // it has the type of a method of connection
	var (
		results = new(quernv1.MessageResults)
		ready   []*quernv1.MessageRef
		behind  []*quernv1.MessageFailure
	)
	for _, ref := range refs {
		if failed[kindAndKey{ref.GetKind(), ref.GetKey()}] {
			behind = append(behind, &quernv1.MessageFailure{Ref: ref, Reason: failure.ConditionFailed.String(), Message: "not retried, because it would overtake an earlier message"})
		} else {
			ready = append(ready, ref)
		}
	}
	if len(ready) > 0 {
		if results, err = c.RetryMessages(ctx, ready); err != nil {
			return nil, err
		}
	}
	for _, f := range results.GetFailures() {
		failed[kindAndKey{f.GetRef().GetKind(), f.GetRef().GetKey()}] = true
	}
	results.Failures = append(behind, results.GetFailures()...)
	return results, nil
}

type grainDropCommand struct {
	messageSelection
	Confirm integer `placeholder:"N" help:"Confirm that --all may drop up to N messages. If more messages are selected, none is dropped."`
}

// Run deletes the messages.
func (k *grainDropCommand) Run(ctx context.Context, a *app) error {
	switch err := k.check(); {
	case err != nil:
		return err
	case k.Confirm < 0:
		return cli.Usagef("--confirm %d: must not be negative", k.Confirm)
	case k.All:
		return k.changeAll(ctx, a, "dropped", k.approve, connection.DropMessages)
	case k.Confirm != 0:
		return cli.Usagef("--confirm needs --all")
	default:
		return k.changeOne(ctx, a, invoke.GrainDrop)
	}
}

// approve returns an error unless the user has confirmed the number of messages to drop.
func (k *grainDropCommand) approve(found selected) error {
	n, canceled := len(found.refs), ""
	if int64(n) <= int64(k.Confirm) {
		return nil
	}
	if found.background > 0 {
		canceled = fmt.Sprintf(" (tasks and periodic reminders among them, which would be canceled: %d)", found.background)
	}
	return failure.New(failure.ConditionFailed, `nothing was dropped; selected messages: %d%s, confirmed: %d; review them with "quern grain list --stuck", and add --confirm %d to delete them permanently`,
		n, canceled, k.Confirm, n)
}
