//go:build long

package server_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/server"
)

// These constants set the size of a flood of frames. They also limit the resources that the server
// may use during the flood.
const (
	floodFrames  = 100_000 // the test sends only a tenth as many under the race detector, which distorts memory use
	floodStreams = 100     // Config.MaxStreams
	floodBytes   = 64 << 20
)

// This backend blocks the calls on one key until the test ends.
type flooded struct {
	fake
	release    chan struct{}
	held, most atomic.Int64
}

func (f *flooded) Invoke(ctx context.Context, op *handles.Operation) error {
	if op.Key != "" {
		return f.fake.Invoke(ctx, op)
	}
	n := f.held.Add(1)
	defer f.held.Add(-1)
	for most := f.most.Load(); n > most; most = f.most.Load() {
		if f.most.CompareAndSwap(most, n) {
			break
		}
	}
	<-f.release
	return nil
}

// TestFloods sends more small frames than any legitimate client needs. The server may throttle or
// close the connection, but must neither use excessive memory nor fail the calls of other clients.
func TestFloods(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100)) // fix GOGC, because peak memory includes as much garbage as GOGC allows
	headers := requestHeaders(t, addPath)
	for _, flood := range []struct {
		name  string
		frame func(f *http2.Framer, i uint32) error
	}{
		{"ping", func(f *http2.Framer, _ uint32) error { return f.WritePing(false, [8]byte{}) }},
		{"settings", func(f *http2.Framer, _ uint32) error { return f.WriteSettings() }},
		{"window", func(f *http2.Framer, _ uint32) error { return f.WriteWindowUpdate(0, 1) }},
		{"empty data", func(f *http2.Framer, i uint32) error {
			if i == 0 {
				return f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndHeaders: true, BlockFragment: headers})
			}
			return f.WriteData(1, false, nil)
		}},
		{"rapid reset", func(f *http2.Framer, i uint32) error { // CVE-2023-44487
			return errors.Join(
				f.WriteHeaders(http2.HeadersFrameParam{StreamID: 2*i + 1, EndHeaders: true, BlockFragment: headers}),
				f.WriteData(2*i+1, true, make([]byte, 5)),
				f.WriteRSTStream(2*i+1, http2.ErrCodeCancel))
		}},
		{"late reset", func(f *http2.Framer, i uint32) error { // resets a call that has already started
			err := errors.Join(
				f.WriteHeaders(http2.HeadersFrameParam{StreamID: 2*i + 1, EndHeaders: true, BlockFragment: headers}),
				f.WriteData(2*i+1, true, make([]byte, 5)))
			if late := uint32(floodStreams / 2); i >= late {
				err = errors.Join(err, f.WriteRSTStream(2*(i-late)+1, http2.ErrCodeCancel))
			}
			return err
		}},
	} {
		for _, unread := range []bool{false, true} {
			t.Run(flood.name+map[bool]string{true: ", replies unread"}[unread], func(t *testing.T) {
				b := &flooded{release: make(chan struct{})}
				s := start(t, b, func(c *server.Config) { c.MaxStreams = floodStreams })
				t.Cleanup(func() { close(b.release) }) // must run before the server stops
				for _, addr := range []string{s.GRPCAddr(), s.HTTPAddr()} {
					floodOne(t, s, addr, unread, flood.frame)
				}
				most := b.most.Load()
				t.Logf("at most %d of its calls at a time", most)
				if most > 2*floodStreams {
					t.Errorf("%d calls at a time from two connections of %d streams", most, floodStreams)
				}
			})
		}
	}
}

// floodOne floods one listener while another client makes calls.
func floodOne(t *testing.T, s *server.Server, addr string, unread bool, frame func(*http2.Framer, uint32) error) {
	t.Helper()
	raw := stranger(t, addr)
	var reading sync.WaitGroup
	defer reading.Wait()
	defer raw.Close()
	if !unread {
		reading.Go(func() { _, _ = io.Copy(io.Discard, raw) })
	}
	c := dial(t, s)
	before := usage()
	var batch bytes.Buffer
	batch.WriteString(http2.ClientPreface)
	f := http2.NewFramer(&batch, nil)
	if err := f.WriteSettings(); err != nil {
		t.Fatal(err)
	}
	peak, sent, frames := 0, 0, floodFrames
	if tier.Race {
		frames /= 10
	}
	for ; sent < frames; sent++ {
		if err := frame(f, uint32(sent)); err != nil {
			t.Fatal(err)
		}
		if batch.Len() < 64<<10 {
			continue
		}
		_ = raw.SetWriteDeadline(time.Now().Add(time.Second))
		if _, err := raw.Write(batch.Bytes()); err != nil {
			break // the server has closed or throttled the connection
		}
		batch.Reset()
		if _, err := c.Counter("k").Add(t.Context(), 1); err != nil {
			t.Fatalf("another client: %v", err)
		}
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		peak = max(peak, int(m.HeapAlloc+m.StackInuse))
	}
	if _, err := c.Counter("k").Add(t.Context(), 1); err != nil {
		t.Errorf("another client: %v", err)
	}
	after := usage()
	t.Logf("%s: %d frames, %d KiB at the peak, %d KiB kept", addr, sent,
		(peak-before.heap-before.stack)>>10, (after.heap+after.stack-before.heap-before.stack)>>10)
	if took := peak - before.heap - before.stack; took > floodBytes && !tier.Race {
		t.Errorf("the flood took %d bytes, at most %d", took, floodBytes)
	}
}
