package memnet_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/memnet"
)

const clientIP, serverIP, serverAddr = "10.0.0.1", "10.0.0.2", "10.0.0.2:80"

// A pair is a connection between two machines.
type pair struct {
	*memnet.Network

	client, server *memnet.Host
	near, far      net.Conn
}

// connect returns a connected pair. It must be called in a synctest bubble.
func connect(t *testing.T) pair {
	t.Helper()
	p := pair{Network: memnet.New(1, time.Millisecond)}
	p.client, p.server = p.Host(clientIP), p.Host(serverIP)
	l, err := p.server.Listen(t.Context(), serverAddr)
	if err == nil {
		p.near, err = p.client.Dial(t.Context(), serverAddr)
	}
	if err == nil {
		p.far, err = l.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// exchange writes text to one end, and returns the data that the other end reads within a second.
func exchange(from, to net.Conn, text string) (string, error) {
	if _, err := io.WriteString(from, text); err != nil {
		return "", err
	}
	_ = to.SetReadDeadline(time.Now().Add(time.Second))
	got, err := io.ReadAll(to)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = nil
	}
	return string(got), err
}

func TestCutHoldsOneDirectionBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := connect(t)
		heal := p.Cut(clientIP, serverIP, false)
		if got, err := exchange(p.near, p.far, "a"); got != "" || err != nil {
			t.Errorf("through the cut: %q, %v", got, err)
		}
		if got, err := exchange(p.far, p.near, "b"); got != "b" || err != nil {
			t.Errorf("the other way: %q, %v", got, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := p.client.Dial(ctx, serverAddr); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("dial through the cut: %v", err)
		}
		heal()
		if got, err := exchange(p.near, p.far, "c"); got != "ac" || err != nil {
			t.Errorf("after the cut: %q, %v", got, err)
		}
	})
}

func TestLongCutBreaksConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := connect(t)
		began := time.Now()
		p.Cut(clientIP, serverIP, true)
		if _, err := p.near.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) || time.Since(began) != memnet.KeepAlive {
			t.Errorf("%v after %v", err, time.Since(began))
		}
	})
}

func TestRejectConcernsOnlyTheDialer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := connect(t)
		p.Reject(serverIP, clientIP)
		if got, err := exchange(p.far, p.near, "a"); got != "a" || err != nil {
			t.Errorf("on a connection that the other machine opened: %q, %v", got, err)
		}
		heal := p.Reject(clientIP, serverIP)
		if _, err := exchange(p.far, p.near, "b"); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("on a rejected connection: %v", err)
		}
		if _, err := p.client.Dial(t.Context(), serverAddr); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("dial while rejected: %v", err)
		}
		heal()
		if _, err := p.client.Dial(t.Context(), serverAddr); err != nil {
			t.Errorf("dial afterwards: %v", err)
		}
	})
}

func TestPauseAndKill(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := connect(t)
		resume := p.server.Pause()
		if got, err := exchange(p.far, p.near, "a"); got != "" || err != nil {
			t.Errorf("from a paused process: %q, %v", got, err)
		}
		resume()
		p.server.Kill()
		_ = p.near.SetReadDeadline(time.Time{})
		if got, err := io.ReadAll(p.near); string(got) != "a" || err != nil {
			t.Errorf("from a killed process: %q, %v", got, err)
		}
		if _, err := p.near.Write([]byte("b")); !errors.Is(err, syscall.EPIPE) {
			t.Errorf("write to a killed process: %v", err)
		}
		if _, err := p.client.Dial(t.Context(), serverAddr); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("dial a killed process: %v", err)
		}
	})
}

// gRPC retries without a pause from a failed write until its reader fails too. Meanwhile, a bubble's clock would stand still.
func TestReadEndsOnceAWriteHasFailed(t *testing.T) {
	t.Parallel()
	for name, withhold := range map[string]func(pair){
		"lost": func(p pair) {
			p.LoseLarge(serverIP, clientIP, 1)
			_, _ = io.WriteString(p.far, "large")
		},
		"late": func(p pair) {
			defer p.Delay(serverIP, clientIP, time.Minute)()
			_, _ = io.WriteString(p.far, "slow")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				p := connect(t)
				defer p.near.Close()
				withhold(p)
				p.server.Kill()
				read := make(chan error, 1)
				go func() {
					_, err := io.ReadAll(p.near)
					read <- err
				}()
				time.Sleep(time.Second)
				if _, err := io.WriteString(p.near, "b"); !errors.Is(err, syscall.EPIPE) {
					t.Fatalf("write to a killed process: %v", err)
				}
				failed := time.Now()
				if err := <-read; !errors.Is(err, syscall.ECONNRESET) || time.Since(failed) > 0 {
					t.Errorf("the read ended after %v with %v", time.Since(failed), err)
				}
			})
		})
	}
}
