package command

import (
	"bytes"
	"context"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// silent is a connection to a node that accepts every call and never replies.
type silent struct{ fakeConnection }

func (silent) Invoke(ctx context.Context, _ *handles.Operation) error {
	<-ctx.Done()
	return failure.Wrap(ctx.Err(), failure.DeadlineExceeded, "no reply")
}

func (silent) Watch(ctx context.Context, _ *handles.Watch) error {
	<-ctx.Done()
	return invoke.WatchEnded(ctx)
}

func (silent) Status(ctx context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (silent) Where(ctx context.Context, _ string) (*quernv1.ClusterServiceWhereResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// Every command must time out if the node never replies. If a command does not time out, this test
// hangs.
func TestCommandsEndIfTheNodeIsSilent(t *testing.T) {
	for args, code := range map[string]int{
		"counter get k": exitUnknown, "counter add k": exitUnknown, "counter watch k": exitUnknown,
		"map put k v": exitUnknown, "map get k": exitUnknown, "map watch k": exitUnknown,
		"lock acquire k --owner o --wait 1ms": exitUnknown, "lock release k --owner o": exitUnknown,
		"lock get k": exitUnknown, "lock watch k": exitUnknown,
		"lock run k --wait 0s -- true": exitNotLocked, "lock run k --wait 1ms --exit-codes -- true": notServed.code,
		"cluster status": exitUnknown, "cluster where k": exitUnknown, "bench run": exitUnknown,
	} {
		a := &app{stdout: io.Discard, stderr: io.Discard}
		a.dial = func(context.Context, string, client.Options) (connection, error) { return silent{}, nil }
		if got := a.run(t.Context(), slices.Insert(strings.Fields(args), 2, "--timeout", "20ms")); got != code {
			t.Errorf("%s: exit code %d, want %d", args, got, code)
		}
	}
}

// A command that times out reports why its previous attempt failed.
func TestTimeoutReportsThePreviousError(t *testing.T) {
	for _, args := range []string{"lock run k --wait 0s -- true", "lock acquire k --owner o"} {
		var stderr bytes.Buffer
		a := &app{stdout: io.Discard, stderr: &stderr}
		a.dial = func(_ context.Context, _ string, o client.Options) (connection, error) {
			o.Hooks.Retried("", failure.New(failure.StoreUnavailable, "no server:\n\ta: refused\n\tb: refused"))
			return silent{}, nil
		}
		a.run(t.Context(), slices.Insert(strings.Fields(args), 2, "--timeout", "20ms"))
		if !strings.Contains(stderr.String(), "STORE_UNAVAILABLE: no server: a: refused; b: refused\n") {
			t.Errorf("%s: %s", args, &stderr)
		}
	}
}
