package wire_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	testTimeout = 2 * time.Minute
	maxFrame    = 1 << 20
)

// pair returns the two ends of a new connection.
func pair(tb testing.TB) (client, node *net.TCPConn) {
	tb.Helper()
	lis, err := (&net.ListenConfig{}).Listen(tb.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	defer lis.Close()
	dialled, err := (&net.Dialer{}).DialContext(tb.Context(), "tcp", lis.Addr().String())
	if err != nil {
		tb.Fatal(err)
	}
	accepted, err := lis.Accept()
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _, _ = dialled.Close(), accepted.Close() })
	return dialled.(*net.TCPConn), accepted.(*net.TCPConn)
}

// begin opens a stream on a connection.
func begin(tb testing.TB, client, node net.Conn, cfg wire.ConnConfig) (near, far *wire.Conn) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), testTimeout)
	tb.Cleanup(cancel)
	answered := make(chan *wire.Conn, 1)
	go func() {
		f, err := answer(node, cfg)
		if err != nil {
			tb.Error(err)
		}
		answered <- f
	}()
	near, err := wire.Dial(ctx, client, testTimeout, wire.ConnConfig{MaxFrame: maxFrame})
	if far = <-answered; err != nil || far == nil {
		tb.Fatal(err)
	}
	tb.Cleanup(near.Close)
	tb.Cleanup(far.Close)
	return near, far
}

func answer(node net.Conn, cfg wire.ConnConfig) (*wire.Conn, error) {
	var first [1]byte
	if _, err := node.Read(first[:]); err != nil || first[0] != wire.FirstByte {
		return nil, errors.Join(err, errors.New("no preface"))
	}
	if err := wire.ReadPreface(node); err != nil {
		return nil, err
	}
	return wire.Accept(node, cfg)
}

func TestFramesArrive(t *testing.T) {
	t.Parallel()
	tcp := func(t *testing.T) (_, _ net.Conn) {
		t.Helper()
		a, b := pair(t)
		return a, b
	}
	for name, connect := range map[string]func(*testing.T) (_, _ net.Conn){
		"TCP": tcp, "a pipe": func(*testing.T) (_, _ net.Conn) { return net.Pipe() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := connect(t)
			near, far := begin(t, a, b, wire.ConnConfig{MaxFrame: maxFrame, WriteTimeout: testTimeout, KeepAlive: testTimeout})
			sizes := []int{0, 1, 100, 16<<10 - 6, 16<<10 - 5, 16<<10 - 4, 64<<10 - 5, 64 << 10, 300_000, maxFrame, 7, 0, 5}
			random := rand.NewChaCha8([32]byte{1})
			var frames [][]byte
			for _, n := range sizes {
				b := make([]byte, n)
				_, _ = random.Read(b)
				frames = append(frames, b)
			}
			for _, way := range [][2]*wire.Conn{{near, far}, {far, near}} {
				sent := make(chan error, 1)
				go func() {
					var err error
					for _, b := range frames {
						mine := bytes.Clone(b)
						err = errors.Join(err, way[0].Send(mine))
						clear(mine) // Send must not retain the buffer
					}
					sent <- err
				}()
				for i, want := range frames {
					if got, err := way[1].Recv(); err != nil || !bytes.Equal(got, want) {
						t.Fatalf("frame %d of %d bytes: %d bytes, %v", i, len(want), len(got), err)
					}
				}
				if err := <-sent; err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// header returns a record header.
func header(kind byte, size uint32) []byte { return binary.BigEndian.AppendUint32([]byte{kind}, size) }

// TestNoMemoryBeforeTheBytes checks that the receiver allocates no memory for a record when only
// the record's length has arrived, whether the length is accepted or rejected.
func TestNoMemoryBeforeTheBytes(t *testing.T) {
	const limit = 512 << 20
	for _, tt := range []struct {
		name string
		size uint32
		want failure.Reason
	}{{"refused", limit + 1, failure.Limit}, {"the largest number", 1<<32 - 1, failure.Limit}, {"taken", limit, 0}} {
		t.Run(tt.name, func(t *testing.T) {
			raw, b := pair(t)
			near, far := begin(t, raw, b, wire.ConnConfig{MaxFrame: limit})
			defer near.Close()
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			if _, err := raw.Write(append(header(1, tt.size), make([]byte, 1000)...)); err != nil {
				t.Fatal(err)
			}
			_ = raw.CloseWrite()
			_, err := far.Recv()
			runtime.ReadMemStats(&after)
			if e, ok := errors.AsType[*failure.Error](err); tt.want != 0 && (!ok || e.Reason != tt.want) ||
				tt.want == 0 && !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("got %v", err)
			}
			if grown := after.TotalAlloc - before.TotalAlloc; grown > 4<<20 {
				t.Errorf("%d bytes were taken for 1000", grown)
			}
		})
	}
}

// TestGarbageEndsTheStream checks that malformed input ends the stream with a reason.
func TestGarbageEndsTheStream(t *testing.T) {
	t.Parallel()
	for name, raw := range map[string][]byte{
		"kind 0":               header(0, 0),
		"kind 255":             append(header(255, 3), "abc"...),
		"an end of a client":   header(2, 0),
		"a ping of a client":   header(3, 0),
		"a pong that is large": append(header(4, 1), 'x'),
		"a pong for no ping":   header(4, 0),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := pair(t)
			_, far := begin(t, a, b, wire.ConnConfig{MaxFrame: maxFrame, KeepAlive: testTimeout})
			if _, err := a.Write(raw); err != nil {
				t.Fatal(err)
			}
			if _, err := far.Recv(); !errors.Is(err, failure.InvalidField) {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestEndOfTheBytes(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		bytes []byte
		want  error
	}{
		"between records": {append(header(1, 1), 'x'), wire.ErrClientLeft},
		"in a header":     {append(append(header(1, 1), 'x'), 1, 0), io.ErrUnexpectedEOF},
		"in a frame":      {append(append(header(1, 1), 'x'), header(1, 2)...), io.ErrUnexpectedEOF},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := pair(t)
			_, far := begin(t, a, b, wire.ConnConfig{MaxFrame: maxFrame})
			if _, err := a.Write(tt.bytes); err != nil {
				t.Fatal(err)
			}
			_ = a.CloseWrite()
			if got, err := far.Recv(); string(got) != "x" || err != nil {
				t.Errorf("got %q, %v", got, err)
			}
			if _, err := far.Recv(); !errors.Is(err, tt.want) {
				t.Errorf("got %v", err)
			}
		})
	}
}

// TestEndComesBehindTheAnswers checks that the client receives all replies before the end of the
// stream, even if the client keeps sending.
func TestEndComesBehindTheAnswers(t *testing.T) {
	t.Parallel()
	for _, why := range []*failure.Error{nil, failure.New(failure.Stopping, "it ends"), failure.New(failure.Limit, "not text: \xff")} {
		a, b := pair(t)
		near, far := begin(t, a, b, wire.ConnConfig{MaxFrame: maxFrame})
		answers := bytes.Repeat([]byte("a"), 100_000)
		go func() {
			_ = far.Send(answers)
			far.End(why)
		}()
		for near.Send(make([]byte, 1000)) == nil { // until the connection is closed
			if near.Context().Err() != nil {
				break
			}
			if got, err := near.Recv(); err == nil {
				if !bytes.Equal(got, answers) {
					t.Errorf("%d bytes", len(got))
				}
				continue
			} else if !errors.Is(err, wire.ErrEnded) || why != nil && !errors.Is(err, why.Reason) {
				t.Errorf("ended with %v, not %v", err, why)
			}
			near.Close()
		}
	}
}

// TestSilentClientIsPingedAndCutOff checks that a client that answers pings stays connected, and
// that a client that does not answer is disconnected after twice the KeepAlive duration.
func TestSilentClientIsPingedAndCutOff(t *testing.T) {
	t.Parallel()
	const keepAlive = 20 * time.Second
	t.Run("answers", func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			a, b := net.Pipe()
			near, far := begin(t, a, b, wire.ConnConfig{MaxFrame: maxFrame, KeepAlive: keepAlive})
			heard := make(chan error, 1)
			go func() {
				_, err := near.Recv() // answers pings
				heard <- err
			}()
			lasts := time.AfterFunc(15*keepAlive, func() { _ = near.Send([]byte("x")) })
			defer lasts.Stop()
			if got, err := far.Recv(); string(got) != "x" || err != nil {
				t.Errorf("%q, %v", got, err)
			}
			near.Close()
			if err := <-heard; err == nil {
				t.Error("a closed stream goes on")
			}
		})
	})
	t.Run("does not answer", func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			a, b := net.Pipe()
			_, far := begin(t, a, b, wire.ConnConfig{MaxFrame: maxFrame, KeepAlive: keepAlive})
			go func() { _, _ = io.Copy(io.Discard, a) }()
			began := time.Now()
			if _, err := far.Recv(); err == nil || errors.Is(err, io.EOF) {
				t.Errorf("got %v", err)
			}
			if took := time.Since(began); took != 2*keepAlive {
				t.Errorf("cut off after %v", took)
			}
		})
	})
}

func TestWhoDoesNotReadIsCutOff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a, b := net.Pipe()
		_, far := begin(t, a, b, wire.ConnConfig{MaxFrame: maxFrame, WriteTimeout: time.Minute})
		if err := far.Send(make([]byte, 500_000)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("got %v", err)
		}
		if again := far.Send(nil); !errors.Is(again, os.ErrDeadlineExceeded) {
			t.Errorf("then %v", again)
		}
	})
}

// TestNotSpoken checks that Dial returns ErrUnsupported if the peer speaks another protocol or
// does not respond.
func TestNotSpoken(t *testing.T) {
	t.Parallel()
	for name, says := range map[string]string{
		"HTTP/1":             "HTTP/1.1 400 Bad Request\r\n\r\n",
		"HTTP/2":             "\x00\x00\x12\x04\x00\x00\x00\x00\x00",
		"the end":            "",
		"another version":    "\x89QUERN\r\n\x02\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00",
		"half a preface":     "\x89QUERN",
		"another magic":      "\x89QUIRK\r\n\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00",
		"what is not zero":   "\x89QUERN\r\n\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00",
		"more than is known": "\x89QUERN\r\n\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := pair(t)
			go func() {
				_, _ = io.WriteString(b, says)
				_ = b.CloseWrite()
			}()
			_, err := wire.Dial(t.Context(), a, testTimeout, wire.ConnConfig{MaxFrame: maxFrame})
			if !errors.Is(err, wire.ErrUnsupported) {
				t.Errorf("got %v", err)
			}
		})
	}
	t.Run("nothing", func(t *testing.T) {
		t.Parallel()
		a, _ := pair(t)
		_, err := wire.Dial(t.Context(), a, 20*time.Millisecond, wire.ConnConfig{MaxFrame: maxFrame})
		if !errors.Is(err, wire.ErrUnsupported) {
			t.Errorf("got %v", err)
		}
	})
	t.Run("a context that ends", func(t *testing.T) {
		t.Parallel()
		a, _ := pair(t)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		if _, err := wire.Dial(ctx, a, testTimeout, wire.ConnConfig{MaxFrame: maxFrame}); err == nil {
			t.Error("a stream with nobody")
		}
	})
}

// TestNoGarbage checks that sending and receiving frames does not allocate.
func TestNoGarbage(t *testing.T) {
	if tier.Race {
		t.Skip("pools drop what they hold under the race detector")
	}
	a, b := pair(t)
	near, far := begin(t, a, b, wire.ConnConfig{MaxFrame: maxFrame, WriteTimeout: testTimeout, KeepAlive: testTimeout})
	payload := make([]byte, 500)
	n := testing.AllocsPerRun(1000, func() {
		if err := near.Send(payload); err != nil {
			t.Fatal(err)
		}
		got, err := far.Recv()
		if err != nil {
			t.Fatal(err)
		}
		if err := far.Send(got); err != nil {
			t.Fatal(err)
		}
		if _, err := near.Recv(); err != nil {
			t.Fatal(err)
		}
	})
	if n >= 1 {
		t.Errorf("%.1f allocations for a frame there and back", n)
	}
}

func BenchmarkThereAndBack(b *testing.B) {
	x, y := pair(b)
	near, far := begin(b, x, y, wire.ConnConfig{MaxFrame: maxFrame, WriteTimeout: testTimeout, KeepAlive: testTimeout})
	go func() {
		for {
			got, err := far.Recv()
			if err != nil || far.Send(got) != nil {
				return
			}
		}
	}()
	payload := make([]byte, 500)
	b.ReportAllocs()
	for b.Loop() {
		if err := near.Send(payload); err != nil {
			b.Fatal(err)
		}
		if _, err := near.Recv(); err != nil {
			b.Fatal(err)
		}
	}
}
