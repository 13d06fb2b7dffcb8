package wire_test

import (
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/wire"
)

// slowLink is a connection that receives 8 KiB every 10 ms.
type slowLink struct{ net.Conn }

func (l slowLink) Read(p []byte) (int, error) {
	time.Sleep(10 * time.Millisecond)
	return l.Conn.Read(p[:min(len(p), 8<<10)])
}

// TestSlowClientIsNotSilent checks that a client is not pinged while it is still reading large
// frames, even if the reading takes longer than KeepAlive. In this test, reading a chunk takes 80
// ms, and reading a frame takes more than a second.
func TestSlowClientIsNotSilent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, slowClient)
}

func slowClient(t *testing.T) {
	t.Helper()
	a, b := net.Pipe()
	near, far := begin(t, slowLink{a}, b, wire.ConnConfig{MaxFrame: maxFrame, WriteTimeout: time.Second, KeepAlive: 300 * time.Millisecond})
	const frames = 3
	go func() {
		for range frames {
			if err := far.Send(make([]byte, maxFrame)); err != nil {
				t.Error(err)
			}
		}
	}()
	read := make(chan int, 1)
	go func() {
		n := 0
		for ; ; n++ {
			if _, err := near.Recv(); err != nil { // answers pings
				read <- n
				return
			}
		}
	}()
	// This timer fires after all frames and a few pings have been sent.
	lasts := time.AfterFunc(10*time.Second, func() { _ = near.Send([]byte("x")) })
	defer lasts.Stop()
	if got, err := far.Recv(); string(got) != "x" || err != nil {
		t.Errorf("a client that reads slowly: %q, %v", got, err)
	}
	near.Close()
	if n := <-read; n != frames {
		t.Errorf("%d frames of %d have arrived", n, frames)
	}
}

// TestPingThatWaitsIsNotLate checks that the timeout for a pong starts when the ping has been
// written, however long the write took.
func TestPingThatWaitsIsNotLate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, pingThatWaits)
}

func pingThatWaits(t *testing.T) {
	t.Helper()
	a, b := net.Pipe()
	const keepAlive = 500 * time.Millisecond
	near, far := begin(t, a, b, wire.ConnConfig{MaxFrame: maxFrame, KeepAlive: keepAlive})
	waits := time.NewTimer(time.Hour)
	defer waits.Stop()
	pinged := make(chan struct{})
	once := sync.OnceFunc(func() {
		waits.Reset(keepAlive * 5 / 4)
		<-waits.C
		close(pinged)
	})
	far.OnIdle(once) // the callback runs just before the ping is written, and delays the ping
	ended := make(chan error, 1)
	go func() {
		<-pinged
		_, err := near.Recv() // reads the ping and answers it
		ended <- err
	}()
	go func() {
		<-pinged
		_ = near.Send([]byte("x")) // Recv reports any failure
	}()
	if got, err := far.Recv(); string(got) != "x" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
	near.Close()
	if err := <-ended; err == nil {
		t.Error("a closed stream goes on")
	}
}
