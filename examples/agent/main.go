// Command agent holds a conversation with a language model in the terminal. A workflow answers each
// question. Its steps stream the model's replies into a feed, and the terminal follows that feed.
//
//	go run ./examples/agent
//
// Type a question, or /stop to cancel an answer. If you kill the program during an answer and start
// it again, the step runs again and its new answer replaces the partial one. The model can also wait
// before it continues, and that wait survives a crash too. Ask it to remind you of something.
//
// By default a built-in stand-in plays the model. To use a real model, pass the URL of its chat
// completions endpoint with -url and its name with -model, and set AGENT_API_KEY if it needs a key.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

const timeout = 10 * time.Second

func main() {
	cfg := quern.Config{Logger: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	model := Model{Key: os.Getenv("AGENT_API_KEY")}
	name := flag.String("conversation", "default", "name of the conversation")
	flag.StringVar(&model.URL, "url", "", "URL of a chat completions endpoint (default: a built-in stand-in)")
	flag.StringVar(&model.Name, "model", "", "name of the model")
	flag.StringVar(&cfg.DataDir, "data", "quern-agent", "data directory")
	flag.StringVar(&cfg.Listen, "listen", "", "address of a gRPC listener for other followers, such as 127.0.0.1:7411 (default: none)")
	flag.Parse()
	if err := run(cfg, model, *name); err != nil {
		fmt.Fprintln(os.Stderr, "agent:", err)
		os.Exit(1)
	}
}

// run runs the node and the conversation until the input ends, or until SIGINT or SIGTERM.
func run(cfg quern.Config, model Model, name string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if model.URL == "" {
		listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		service := &http.Server{Handler: standIn(150 * time.Millisecond), ReadHeaderTimeout: timeout}
		go service.Serve(listener) //nolint:errcheck // if the service fails, so do the step's attempts
		defer service.Close()
		model = Model{URL: "http://" + listener.Addr().String()}
	}
	cfg.Kinds = kinds(model)
	node, err := quern.Open(ctx, cfg)
	if err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "Type a question, or /stop to cancel an answer. To simulate a crash, run: kill -9 %d\n\n", os.Getpid())
	err = converse(ctx, node, name, os.Stdin, &screen{out: os.Stdout, terminal: term.IsTerminal(int(os.Stdout.Fd()))})
	if ctx.Err() != nil {
		err = nil // a signal is a normal way to quit
	}
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	return errors.Join(err, node.Close(closing))
}

// converse sends the lines of the input to a conversation, and shows the conversation's events. Once
// the input has ended, converse returns as soon as it has shown the last answer.
func converse(ctx context.Context, to handles.Invoker, name string, input io.Reader, s *screen) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	lines, events := make(chan string), make(chan grains.Entry[Event])
	go func() {
		defer close(lines)
		scanner := bufio.NewScanner(input)
		for scanner.Scan() {
			send(ctx, lines, scanner.Text())
		}
		if err := scanner.Err(); err != nil {
			cancel(fmt.Errorf("cannot read the input: %w", err))
		}
	}()
	go func() {
		for entry, err := range Events.Follow(ctx, to, name, 0) {
			if err != nil {
				cancel(err)
				return
			}
			send(ctx, events, entry)
		}
	}()
	for shown, typed := uint64(0), lines; ctx.Err() == nil; {
		select {
		case line, ok := <-typed:
			if !ok {
				typed = nil
			} else if err := submit(ctx, to, name, line); errors.Is(err, failure.Refused) {
				fmt.Fprintf(s.out, "[%v]\n", err)
			} else if err != nil {
				return err
			}
		case entry := <-events:
			s.apply(entry.Value)
			shown = entry.Seq
		case <-ctx.Done():
		}
		if typed == nil && ctx.Err() == nil {
			if p, err := ConversationAt(to, name).Status(ctx); err != nil || !p.Answering && p.LastEvent == shown {
				return err
			}
		}
	}
	return context.Cause(ctx)
}

// submit handles one line of the input.
func submit(ctx context.Context, to handles.Invoker, name, line string) error {
	switch line {
	case "":
		return nil
	case "/stop":
		return ConversationAt(to, name).Stop(ctx)
	default:
		return ConversationAt(to, name).Ask(ctx, printable(line))
	}
}

func send[T any](ctx context.Context, to chan<- T, value T) {
	select {
	case to <- value:
	case <-ctx.Done():
	}
}
