package serve_test

import (
	"context"
	"net/http"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/serve"
)

// TestCommandInAnotherCommandLine gives kong none of the options of Quern's own parser.
func TestCommandInAnotherCommandLine(t *testing.T) {
	var commands struct {
		Node serve.Command `cmd:""`
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var shards uint32
	commands.Node.Start = func(_ context.Context, node *quern.Node) (http.Handler, error) {
		shards = node.Shards()
		stop()
		return nil, nil
	}
	parser, err := kong.New(&commands, kong.BindTo(ctx, (*context.Context)(nil)), kong.Writers(t.Output(), t.Output()))
	if err != nil {
		t.Fatal(err)
	}
	parsed, err := parser.Parse([]string{"node", "--data", t.TempDir(), "--shards", "4", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	if err := parsed.Run(); err != nil {
		t.Fatal(err)
	}
	if shards != 4 {
		t.Errorf("the node had %d shards, want 4", shards)
	}
}
