package command

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/textfile"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type txnCommand struct {
	remote
	ID   string `name:"id" type:"name" placeholder:"ID" help:"Idempotency key: a command that is repeated with the same ID is applied only once. The ID belongs to each key that the commands name. By default, nodes remember an ID for 24 hours."`
	File string `arg:"" optional:"" default:"-" local:"" help:"The file with the commands, or - to read them from stdin."`
}

// Help implements kong.HelpProvider.
func (k *txnCommand) Help() string {
	return `FILE contains one command per line, without the leading "quern". You can use the counter commands add, get, set,
cas, reset and expire, the map commands put, get and delete, and "grain call". A line that starts with "if" is a
condition:

    # if at least 3 items are in stock, take 3 and record the order
    if counter {sku7}stock >= 3
    counter add {sku7}stock -3
    map put {sku7}order:1 'three, for Ann' --if-absent

The other conditions are "if map KEY present", "if map KEY absent", "if map KEY VERSION" and "if lock KEY TOKEN".
Quote words as in a shell, or write the line as a JSON array of strings. The key of the first command selects the
transaction's home shard. A lock in a condition must be in that shard.

Each command prints its normal output. If a command is refused or a condition does not hold, nothing is changed and
the exit code is 1.`
}

// maxTxnFile limits the size of the input. The limit is more than any node accepts.
const maxTxnFile = 4 << 20

// Run commits all lines as one transaction. Each command runs twice. The first run uses a
// connection that only records the command's operations. The second run, after the commit, uses a
// connection that replays the results of those operations, so that the command prints its normal
// output.
func (k *txnCommand) Run(ctx context.Context, a *app) error {
	lines, err := k.read(a)
	if err != nil {
		return err
	}
	inner := newTxnApp()
	q, commands, err := compose(ctx, inner, lines)
	if err != nil {
		return err
	}
	q.IdempotencyKey = k.ID
	q.Key = keyOf(q)
	var reply quernv1.TransactionServiceCommitResponse
	err = k.call(ctx, a, func(ctx context.Context, c connection) error {
		if err := claimID(ctx, c, q); err != nil {
			return err
		}
		return c.Invoke(ctx, operation(handles.TransactionCommit, q, &reply))
	})
	if err != nil {
		return err
	}
	inner.stdout = a.stdout
	inner.stderr = a.stderr
	inner.out = a.out
	results := reply.GetResults()
	for _, l := range commands {
		if len(results) < l.operations {
			return failure.New(failure.OutcomeUnknown, "received %d results for %d operations", len(reply.GetResults()), len(q.GetOperations()))
		}
		if k.JSON {
			l.words = slices.Insert(l.words, 2, "--json")
		}
		inner.txn = &replayer{results: results[:l.operations]}
		_ = inner.execute(ctx, l.words) // ignore errors, such as "map get" of an absent entry, because the commit succeeded
		results = results[l.operations:]
	}
	return nil
}

// newTxnApp returns an app for the lines of a transaction, which prints nothing.
func newTxnApp() *app {
	return &app{stdin: noInput{}, stdout: io.Discard, stderr: io.Discard, out: newOutput(io.Discard), parsers: make(map[string]*kong.Kong)}
}

// compose builds the transaction that the lines describe. It also returns the lines that are
// commands rather than conditions. compose stops with an error at the first line that exceeds a
// limit.
func compose(ctx context.Context, a *app, lines []txnLine) (q *quernv1.TransactionServiceCommitRequest, commands []txnLine, err error) {
	q = new(quernv1.TransactionServiceCommitRequest)
	for _, l := range lines {
		var count int
		what := "operations"
		if l.words[0] == "if" {
			c, err := condition(l.words[1:])
			if err != nil {
				return nil, nil, l.lineError(err)
			}
			q.Conditions = append(q.Conditions, c)
			what, count = "conditions", len(q.GetConditions())
		} else {
			recorded, err := l.record(ctx, a)
			if err != nil {
				return nil, nil, l.lineError(err)
			}
			l.operations = len(recorded)
			q.Operations, commands = append(q.Operations, recorded...), append(commands, l)
			count = len(q.GetOperations())
		}
		if count > grains.MaxTransactionSteps {
			return nil, nil, failure.New(failure.InvalidField, "line %d: too many %s: limit %d", l.number, what, grains.MaxTransactionSteps)
		}
	}
	if len(lines) == 0 {
		return nil, nil, cli.Usagef("the transaction has no commands")
	}
	return q, commands, nil
}

// read reads the input and returns its non-empty lines.
func (k *txnCommand) read(a *app) ([]txnLine, error) {
	in, name := a.stdin, "stdin"
	if k.File != "-" {
		f, err := os.Open(k.File)
		if err != nil {
			return nil, fmt.Errorf("reading the commands: %w", err)
		}
		defer f.Close()
		in, name = f, k.File
	}
	text, err := io.ReadAll(io.LimitReader(in, maxTxnFile+1))
	if err == nil && len(text) > maxTxnFile {
		err = failure.New(failure.Limit, "the input is too large: limit %d bytes", maxTxnFile)
	}
	if err == nil {
		text, err = textfile.UTF8(text)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the commands from %s: %w", name, err)
	}
	return splitLines(text)
}

// splitLines splits text into lines of words, and skips empty lines and comments.
func splitLines(text []byte) (lines []txnLine, err error) {
	if !bytes.Contains(text, []byte("\n")) {
		text = bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
	}
	scanner := bufio.NewScanner(bytes.NewReader(text)) // also strips a carriage return at the end of a line
	scanner.Buffer(nil, len(text)+2)
	for n := 1; scanner.Scan(); n++ {
		l := txnLine{number: n}
		if l.words, err = split(scanner.Text()); err != nil {
			return nil, l.lineError(err)
		}
		if len(l.words) > 0 {
			lines = append(lines, l)
		}
	}
	return lines, scanner.Err()
}

// txnLine is one line of a transaction. The field operations is the number of operations that the
// line's command contributes.
type txnLine struct {
	number, operations int
	words              []string
}

func (l txnLine) lineError(err error) error { return cli.Usagef("line %d: %w", l.number, err) }

// transactionFlags lists the flags that apply only to the transaction as a whole.
var transactionFlags = []string{"--addr", "--timeout", "--json", "--id"}

// mayJoin reports whether the line's command can be part of a transaction.
func (l txnLine) mayJoin() bool {
	switch {
	case len(l.words) < 2:
		return false
	case l.words[0] == "counter", l.words[0] == "map":
		return !slices.Contains([]string{"watch", "list", "clear"}, l.words[1])
	default:
		return l.words[0] == "grain" && l.words[1] == "call"
	}
}

// record returns the operations that the line's command would send.
func (l txnLine) record(ctx context.Context, a *app) ([]*quernv1.TransactionOperation, error) {
	if !l.mayJoin() {
		return nil, fmt.Errorf("%q cannot be part of a transaction; see quern txn --help", strings.Join(l.words[:min(2, len(l.words))], " "))
	}
	for _, word := range l.words {
		if name, _, _ := strings.Cut(word, "="); slices.Contains(transactionFlags, name) {
			return nil, fmt.Errorf("%s applies to the whole transaction; use quern txn %s", name, name)
		}
		if word == "--" {
			break
		}
	}
	var recorded recorder
	a.txn = &recorded
	if err := a.execute(ctx, l.words); len(recorded.operations) == 0 {
		return nil, cmp.Or(err, errors.New("the command does nothing"))
	}
	return recorded.operations, recorded.err
}

// noInput is the standard input of a command in a transaction.
type noInput struct{}

// Read implements io.Reader.
func (noInput) Read([]byte) (int, error) {
	return 0, errors.New("stdin is not available in a transaction; write the value on the line")
}

// recorder is a connection that records operations instead of sending them.
type recorder struct {
	connection

	operations []*quernv1.TransactionOperation
	err        error
}

// Invoke implements handles.Invoker.
func (n *recorder) Invoke(_ context.Context, op *handles.Operation) error {
	if q, ok := op.Request.(*quernv1.TransactionServiceCommitRequest); ok {
		if add := q.GetOperations()[0].GetCounterAdd(); add != nil {
			add.Guard = q.GetGuard() // the enclosing request is discarded, so move the request's guard to the operation
		}
		n.operations = append(n.operations, q.GetOperations()...)
		return nil
	}
	one := new(quernv1.TransactionOperation)
	request := proto.Clone(op.Request).ProtoReflect() // the handle reuses its request
	if q, ok := op.Request.(*quernv1.GrainCommand); ok {
		one.Operation = &quernv1.TransactionOperation_Call{Call: &quernv1.TransactionCall{
			Kind: q.GetKind(), Key: q.GetKey(), Method: q.GetMethod(), Json: string(q.GetRequest()), Strict: q.GetStrict(), Guard: q.GetGuard(),
		}}
		if q.GetIdempotencyKey() != "" {
			n.err = errors.New("an idempotency key applies to the whole transaction; use quern txn --id")
		}
	} else if f := fieldOf(one, request.Descriptor()); f != nil {
		one.ProtoReflect().Set(f, protoreflect.ValueOfMessage(request))
	} else {
		n.err = fmt.Errorf("%s cannot be part of a transaction", op.Method.Procedure)
	}
	n.operations = append(n.operations, one)
	return nil
}

// Close implements connection.
func (*recorder) Close() error { return nil }

// replayer is a connection that returns the stored results of one command's operations.
type replayer struct {
	connection

	results []*quernv1.TransactionResult
}

// Invoke implements handles.Invoker.
func (r *replayer) Invoke(_ context.Context, op *handles.Operation) error {
	if reply, ok := op.Reply.(*quernv1.TransactionServiceCommitResponse); ok {
		reply.Results = r.results
		return nil
	}
	answer := r.results[0]
	if reply, ok := op.Reply.(*quernv1.GrainReply); ok {
		reply.Reply = []byte(answer.GetCall().GetJson())
	}
	if f := fieldOf(answer, op.Reply.ProtoReflect().Descriptor()); f != nil {
		proto.Merge(op.Reply, answer.ProtoReflect().Get(f).Message().Interface())
	}
	return nil
}

// Close implements connection.
func (*replayer) Close() error { return nil }

// fieldOf returns the field of m that has the given message type, or nil.
func fieldOf(m proto.Message, of protoreflect.MessageDescriptor) protoreflect.FieldDescriptor {
	fields := m.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Message() == of {
			return f
		}
	}
	return nil
}

// keyOf returns the key that selects the transaction's shard.
func keyOf(q *quernv1.TransactionServiceCommitRequest) string {
	if len(q.GetOperations()) > 0 {
		return stepKey(q.GetOperations()[0])
	}
	return stepKey(q.GetConditions()[0])
}

// stepKey returns the key of an operation or a condition.
func stepKey(step proto.Message) (key string) {
	step.ProtoReflect().Range(func(_ protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		if one, ok := v.Message().Interface().(interface{ GetKey() string }); ok {
			key = one.GetKey()
		}
		return false
	})
	return key
}

var comparisons = map[string]handles.Comparison{
	"=": handles.Equal, "==": handles.Equal, "!=": handles.NotEqual,
	"<": handles.Less, "<=": handles.LessOrEqual, ">": handles.Greater, ">=": handles.GreaterOrEqual,
}

// condition parses the words that follow "if".
func condition(words []string) (*quernv1.TransactionCondition, error) {
	for _, word := range words {
		if err := cli.CheckName(word); err != nil {
			return nil, err
		}
	}
	switch {
	case len(words) == 4 && words[0] == "counter":
		is, ok := comparisons[words[2]]
		if !ok {
			return nil, fmt.Errorf("invalid comparison %q: must be one of = != < <= > >=", words[2])
		}
		n, err := strconv.ParseInt(words[3], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("%q is not a 64-bit decimal integer", words[3])
		}
		return &quernv1.TransactionCondition{Condition: &quernv1.TransactionCondition_Counter{
			Counter: &quernv1.CounterCondition{Key: words[1], Comparison: quernv1.Comparison(is), Value: n},
		}}, nil
	case len(words) == 3 && words[0] == "map":
		entry := &quernv1.MapCondition{Key: words[1]}
		switch words[2] {
		case "present", "absent":
			entry.Expected = &quernv1.MapCondition_Present{Present: words[2] == "present"}
		default:
			n, err := strconv.ParseUint(words[2], 10, 64)
			if err != nil {
				return nil, fmt.Errorf("invalid map condition %q: must be present, absent or a version", words[2])
			}
			entry.Expected = &quernv1.MapCondition_Version{Version: n}
		}
		return &quernv1.TransactionCondition{Condition: &quernv1.TransactionCondition_Map{Map: entry}}, nil
	case len(words) == 3 && words[0] == "lock":
		token, err := strconv.ParseUint(words[2], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("%q is not a fencing token", words[2])
		}
		return &quernv1.TransactionCondition{Condition: &quernv1.TransactionCondition_Lock{
			Lock: &quernv1.LockCondition{Key: words[1], Token: token},
		}}, nil
	default:
		return nil, errors.New(`invalid condition: must have the form "if counter KEY >= N", "if map KEY present|absent|VERSION" or "if lock KEY TOKEN"`)
	}
}
