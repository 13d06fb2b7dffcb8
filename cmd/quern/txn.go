package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/cli"
	"github.com/quern-io/quern/internal/textfile"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type txnCommand struct {
	remote
	ID   string `name:"id" type:"name" placeholder:"ID" help:"Idempotency key: a repeat with the same id within 24 hours counts once."`
	File string `arg:"" optional:"" default:"-" local:"" help:"The file with the commands; - reads them from stdin."`
}

// Help implements kong.HelpProvider.
func (k *txnCommand) Help() string {
	return `FILE has a command on each line, as it stands behind "quern": counter add, get, set, cas, reset and expire;
map put, get and delete. Conditions are lines, too:

    # takes 3 from the stock if there are 3, and notes the order
    if counter {sku7}stock >= 3
    counter add {sku7}stock -3
    map put {sku7}order:1 'three, for Ann' --if-absent

The others are "if map KEY present", "if map KEY absent", "if map KEY VERSION" and "if lock KEY TOKEN". Words are
quoted as in a shell, or a line is a JSON array of them. All keys must be of one shard: keys with the same tag, the
part in braces, always are.

Each command prints what it prints alone. Where one is refused, or a condition does not hold, nothing is changed and
the exit code is 1.`
}

// maxTxnFile bounds what is read: more than any node takes.
const maxTxnFile = 4 << 20

// Run commits all lines together. Each command runs twice: first on a connection that notes
// what it asks for, then on one that has the answers.
func (k *txnCommand) Run(ctx context.Context, a *app) error {
	lines, err := k.read(a)
	if err != nil {
		return err
	}
	q := &quernv1.TransactionServiceCommitRequest{IdempotencyKey: k.ID}
	var commands []txnLine
	for _, l := range lines {
		if l.words[0] == "if" {
			c, err := condition(l.words[1:])
			if err != nil {
				return l.wrong(err)
			}
			q.Conditions = append(q.Conditions, c)
			continue
		}
		noted, err := l.note(ctx)
		if err != nil {
			return l.wrong(err)
		}
		l.operations = len(noted)
		q.Operations = append(q.Operations, noted...)
		commands = append(commands, l)
	}
	if len(q.GetOperations())+len(q.GetConditions()) == 0 {
		return cli.Usagef("there is no command to carry out")
	}
	q.Key = keyOf(q)
	var reply quernv1.TransactionServiceCommitResponse
	err = k.call(ctx, a, func(ctx context.Context, c connection) error {
		return c.Invoke(ctx, &handles.Operation{ //nolint:wrapcheck // a *failure.Error says it all
			Method: handles.TransactionCommit, Key: q.GetKey(), IdempotencyKey: k.ID, Request: q, Reply: &reply,
		})
	})
	if err != nil {
		return err
	}
	answers := reply.GetResults()
	for _, l := range commands {
		if len(answers) < l.operations {
			return failure.New(failure.OutcomeUnknown, "%d results came back for %d operations", len(reply.GetResults()), len(q.GetOperations()))
		}
		if k.JSON {
			l.words = append(l.words[:2:2], append([]string{"--json"}, l.words[2:]...)...)
		}
		l.print(ctx, a, answers[:l.operations])
		answers = answers[l.operations:]
	}
	return nil
}

// read returns the lines that have words.
func (k *txnCommand) read(a *app) (lines []txnLine, err error) {
	in, name := a.stdin, "stdin"
	if k.File != "-" {
		f, err := os.Open(k.File)
		if err != nil {
			return nil, fmt.Errorf("reading the commands: %w", err)
		}
		defer f.Close() //nolint:errcheck // was only read
		in, name = f, k.File
	}
	text, err := io.ReadAll(io.LimitReader(in, maxTxnFile+1))
	if err == nil && len(text) > maxTxnFile {
		err = failure.New(failure.Limit, "there are more than %d bytes", maxTxnFile)
	}
	if err == nil {
		text, err = textfile.UTF8(text)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the commands from %s: %w", name, err)
	}
	scanner := bufio.NewScanner(bytes.NewReader(text)) // takes a carriage return for a part of the line's end
	scanner.Buffer(nil, maxTxnFile+1)
	for n := 1; scanner.Scan(); n++ {
		l := txnLine{number: n}
		if l.words, err = split(scanner.Text()); err != nil {
			return nil, l.wrong(err)
		}
		if len(l.words) > 0 {
			lines = append(lines, l)
		}
	}
	return lines, scanner.Err() //nolint:wrapcheck // there is room for all
}

// txnLine is a line of a transaction. operations is how many of the transaction's are its
// command's.
type txnLine struct {
	number, operations int
	words              []string
}

func (l txnLine) wrong(err error) error { return cli.Usagef("line %d: %w", l.number, err) }

// ofTransaction are the flags that only the transaction as a whole can have.
var ofTransaction = []string{"--addr", "--timeout", "--json", "--id"}

// note returns the operations that a command asks for.
func (l txnLine) note(ctx context.Context) ([]*quernv1.TransactionOperation, error) {
	if len(l.words) < 2 || l.words[0] != "counter" && l.words[0] != "map" || slices.Contains([]string{"watch", "list", "clear"}, l.words[1]) {
		return nil, fmt.Errorf("%q cannot be a part of a transaction; see quern txn --help", strings.Join(l.words[:min(2, len(l.words))], " "))
	}
	for _, word := range l.words {
		if name, _, _ := strings.Cut(word, "="); slices.Contains(ofTransaction, name) {
			return nil, fmt.Errorf("%s is the whole transaction's: quern txn %s", name, name)
		}
		if word == "--" {
			break
		}
	}
	var noted noter
	if err := l.run(ctx, &noted, io.Discard, io.Discard); len(noted.operations) == 0 {
		if err == nil {
			err = errors.New("the command does nothing")
		}
		return nil, err
	}
	return noted.operations, noted.err
}

// print has the command print its answers.
func (l txnLine) print(ctx context.Context, a *app, answers []*quernv1.TransactionResult) {
	_ = l.run(ctx, &answerer{answers: answers}, a.stdout, a.stderr) // an entry that is absent is no failure of the whole
}

func (l txnLine) run(ctx context.Context, to connection, stdout, stderr io.Writer) error {
	a := &app{stdin: noInput{}, stdout: stdout, stderr: stderr}
	a.out = &output{Writer: stdout}
	a.dial = func(context.Context, string, client.Options) (connection, error) { return to, nil }
	return a.execute(ctx, l.words)
}

// noInput is the standard input of a command in a transaction.
type noInput struct{}

// Read implements io.Reader.
func (noInput) Read([]byte) (int, error) {
	return 0, errors.New("a command in a transaction has none; write the value itself")
}

// noter is a connection that notes the operations of a transaction.
type noter struct {
	connection

	operations []*quernv1.TransactionOperation
	err        error
}

// Invoke implements handles.Invoker.
func (n *noter) Invoke(_ context.Context, op *handles.Operation) error {
	if q, ok := op.Request.(*quernv1.TransactionServiceCommitRequest); ok {
		n.operations = append(n.operations, q.GetOperations()...)
		return nil
	}
	one := new(quernv1.TransactionOperation)
	request := proto.Clone(op.Request).ProtoReflect() // a handle uses its own again
	if f := fieldOf(one, request.Descriptor()); f != nil {
		one.ProtoReflect().Set(f, protoreflect.ValueOfMessage(request))
	} else {
		n.err = fmt.Errorf("%s cannot be a part of a transaction", op.Method.Procedure)
	}
	n.operations = append(n.operations, one)
	return nil
}

// Close implements connection.
func (*noter) Close() error { return nil }

// answerer is a connection that has the answers to the operations of one command.
type answerer struct {
	connection

	answers []*quernv1.TransactionResult
}

// Invoke implements handles.Invoker.
func (r *answerer) Invoke(_ context.Context, op *handles.Operation) error {
	if reply, ok := op.Reply.(*quernv1.TransactionServiceCommitResponse); ok {
		reply.Results = r.answers
		return nil
	}
	answer := r.answers[0]
	if f := fieldOf(answer, op.Reply.ProtoReflect().Descriptor()); f != nil {
		proto.Merge(op.Reply, answer.ProtoReflect().Get(f).Message().Interface())
	}
	return nil
}

// Close implements connection.
func (*answerer) Close() error { return nil }

// fieldOf returns the field of a message that has messages of a type, nil for none.
func fieldOf(m proto.Message, of protoreflect.MessageDescriptor) protoreflect.FieldDescriptor {
	fields := m.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Message() == of {
			return f
		}
	}
	return nil
}

// keyOf returns a key of the transaction's shard.
func keyOf(q *quernv1.TransactionServiceCommitRequest) (key string) {
	first := func(m proto.Message) {
		m.ProtoReflect().Range(func(_ protoreflect.FieldDescriptor, v protoreflect.Value) bool {
			if one, ok := v.Message().Interface().(interface{ GetKey() string }); ok {
				key = one.GetKey()
			}
			return false
		})
	}
	if len(q.GetOperations()) > 0 {
		first(q.GetOperations()[0])
	} else {
		first(q.GetConditions()[0])
	}
	return key
}

var comparisons = map[string]handles.Comparison{
	"=": handles.Equal, "==": handles.Equal, "!=": handles.NotEqual,
	"<": handles.Less, "<=": handles.LessOrEqual, ">": handles.Greater, ">=": handles.GreaterOrEqual,
}

// condition reads what stands behind "if".
func condition(words []string) (*quernv1.TransactionCondition, error) {
	switch {
	case len(words) == 4 && words[0] == "counter":
		is, ok := comparisons[words[2]]
		if !ok {
			return nil, fmt.Errorf("%q is none of = != < <= > >=", words[2])
		}
		n, err := strconv.ParseInt(words[3], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("%q is not a decimal number of 64 bits", words[3])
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
				return nil, fmt.Errorf("%q is neither present, nor absent, nor a version", words[2])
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
		return nil, errors.New("a condition is: if counter KEY >= N, if map KEY present|absent|VERSION, or if lock KEY TOKEN")
	}
}

// split returns the words of a line: those of a JSON array, or as a shell has them, without
// its variables and patterns. A # at a word's beginning ends the line.
func split(line string) (words []string, err error) {
	if strings.HasPrefix(strings.TrimSpace(line), "[") {
		if err := json.Unmarshal([]byte(line), &words); err != nil {
			return nil, fmt.Errorf("this is no JSON array of words: %w", err)
		}
		return words, nil
	}
	var word []byte
	open, quote := false, byte(0) // whether a word has begun, and what ends the quoted part
	for i := 0; i < len(line); i++ {
		switch c := line[i]; {
		case c == '\\' && quote != '\'' && i+1 < len(line):
			if i++; quote == '"' && line[i] != '"' && line[i] != '\\' {
				word = append(word, '\\')
			}
			word, open = append(word, line[i]), true
		case quote != 0 && c == quote:
			quote = 0
		case quote != 0:
			word = append(word, c)
		case c == '\'' || c == '"':
			quote, open = c, true
		case c == ' ' || c == '\t':
			if open {
				words, word, open = append(words, string(word)), nil, false
			}
		case c == '#' && !open:
			return words, nil
		default:
			word, open = append(word, c), true
		}
	}
	if quote != 0 {
		return nil, fmt.Errorf("the quote %c is not closed", quote)
	}
	if open {
		words = append(words, string(word))
	}
	return words, nil
}
