package routing

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"testing"

	"github.com/quern-io/quern/internal/observe/problem"
)

func TestFallbackToPlaintextIsReported(t *testing.T) {
	t.Parallel()
	log, problems := problem.Watched(slog.New(slog.DiscardHandler))
	hangsUp := func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		return near, far.Close()
	}
	d := &nodeDialer{network: hangsUp, tls: new(tls.Config), plaintext: true, log: log}
	if _, err := d.connect(t.Context(), "n2:7411"); err != nil || len(problems.Current()) != 1 {
		t.Errorf("got %v, with the problems %v", err, problems.Current())
	}
}
