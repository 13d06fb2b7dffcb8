package routing

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"testing"
	"time"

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

func TestBackOffAfterCountlessFailures(t *testing.T) {
	t.Parallel()
	p := new(peer)
	for range 100 {
		p.backOff(false)
	}
	for range 3 {
		began := time.Now()
		p.backOff(false)
		if delay := p.nextDial.Sub(began); delay < maxDialBackoff {
			t.Errorf("the delay is %v, want %v", delay, maxDialBackoff)
		}
	}
}
