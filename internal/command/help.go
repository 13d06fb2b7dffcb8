package command

import (
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"golang.org/x/term"

	"github.com/quern-io/quern/docs"
)

// topics lists the topics of the manual in reading order.
var topics = []string{
	"start", "shop", "patterns", "actors", "grains", "collections", "messages", "transactions", "background", "workflows", "queues", "agents", "queries", "live",
	"invariants", "recipes", "rate-limits", "web", "login", "tenants", "go", "http", "protobuf", "testing", "types", "erasure", "production", "history", "alternatives",
	"concepts", "generate", "declarations", "counters", "callers", "mistakes", "process", "cli", "configuration", "errors", "limits", "guarantees", "operations", "access", "observability",
	"troubleshooting", "console", "proxies", "kubernetes", "replication", "postgres", "servers", "memory", "backup", "moving", "overload", "crashes", "clocks",
	"libraries", "upgrade", "formats", "benchmarks", "verification", "architecture",
}

// terms has the page that introduces each of these common terms. They are accepted as topics.
var terms = map[string]string{
	"backpressure":         "reference/messages.md",
	"cdc":                  "guide/queries.md",
	"cron":                 "guide/messages.md",
	"dead-letter":          "reference/messages.md",
	"dependency-injection": "guide/grains.md",
	"docker":               "guide/production.md",
	"embedding":            "reference/process.md",
	"indexes":              "guide/queries.md",
	"load-shedding":        "reference/overload.md",
	"locks":                "reference/counters.md",
	"logging":              "guide/grains.md",
	"multi-tenancy":        "guide/tenants.md",
	"outbox":               "guide/messages.md",
	"pagination":           "guide/queries.md",
	"pubsub":               "guide/messages.md",
	"saga":                 "guide/workflows.md",
	"split-brain":          "reference/guarantees.md",
	"tls":                  "reference/access.md",
	"websocket":            "guide/web.md",
	"websockets":           "guide/web.md",
}

// topicText returns a topic's page in the guide, followed by its page in the reference. A topic may have
// only one of the two. The text is empty if there is no such topic.
func topicText(name string) string {
	paths := []string{"guide/" + name + ".md", "reference/" + name + ".md", "internals/" + name + ".md", name + ".md"}
	if path, ok := terms[name]; ok {
		paths = []string{path}
	}
	var pages []string
	for _, path := range paths {
		if page, err := docs.Pages.ReadFile(path); err == nil {
			pages = append(pages, string(page))
		}
	}
	return strings.Join(pages, "\n")
}

// exitCodes documents the exit codes of all commands except "lock run".
const exitCodes = `
    0      success
    1      refused or failed; this includes "map get" if the entry does not exist, and "lock acquire" if it does not get the lock
    2      usage error
    3      outcome unknown: the command may have been applied, or it succeeded but its result could not be written
    4      no node could be reached
    141    the output pipe was closed by its reader
`

// printHelp prints the parser's help. For the top-level help it also lists the pages of the manual
// and the exit codes.
func printHelp(options kong.HelpOptions, parsed *kong.Context) error {
	if err := kong.DefaultHelpPrinter(options, parsed); err != nil || parsed.Selected() != nil {
		return err
	}
	w := parsed.Stdout
	fmt.Fprint(w, "\nPages of the manual, printed by \"quern help TOPIC\":\n\n")
	for _, name := range topics {
		title, _, _ := strings.Cut(topicText(name), "\n")
		fmt.Fprintf(w, "    %-14s %s\n", name, strings.TrimLeft(title, "# "))
	}
	also := "These terms also name a page: " + strings.Join(slices.Sorted(maps.Keys(terms)), ", ") + "\n"
	fmt.Fprint(w, "\n", readable(also, widthOf(w)))
	fmt.Fprint(w, "\nExit codes:\n", exitCodes)
	return nil
}

type helpCommand struct {
	Topic []string `arg:"" optional:"" suggest:"${topics}" help:"A page of the manual, such as 'operations', or a command, such as 'lock run'. If omitted, all pages and commands are listed."`
}

// Run prints a page of the manual, or the --help output of a command.
func (k *helpCommand) Run(ctx context.Context, a *app) error {
	if len(k.Topic) == 1 {
		if text := topicText(k.Topic[0]); text != "" {
			fmt.Fprint(a.stdout, readable(text, widthOf(a.out.Writer)))
			return nil
		}
	}
	return a.execute(ctx, append(k.Topic, "--help"))
}

// widthOf returns the line width to use for w: the width of the terminal, clamped to a readable
// range.
func widthOf(w io.Writer) int {
	const least, most = 60, 110
	if f, ok := w.(*os.File); ok {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil {
			return min(max(width, least), most)
		}
	}
	return most
}
