package server_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	"github.com/quern-io/quern/server"
)

// TestWindowsStartSmall limits the bytes that a new client can send before a handler counts them as memory.
func TestWindowsStartSmall(t *testing.T) {
	t.Parallel()
	conn := stranger(t, start(t, new(fake)).GRPCAddr())
	if _, err := io.WriteString(conn, http2.ClientPreface); err != nil {
		t.Fatal(err)
	}
	frame, err := http2.NewFramer(conn, conn).ReadFrame()
	if err != nil {
		t.Fatal(err)
	}
	if window, _ := frame.(*http2.SettingsFrame).Value(http2.SettingInitialWindowSize); window > 64<<10 {
		t.Errorf("a call starts with a window of %d bytes", window)
	}
}

// TestUploadAheadOfItsHandlerCounts sends the start of a message in one write with its headers.
func TestUploadAheadOfItsHandlerCounts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t)
		cost := func(frameBytes int) int64 {
			var headers bytes.Buffer
			encoder := hpack.NewEncoder(&headers)
			all := bytes.NewBufferString(http2.ClientPreface)
			framer := http2.NewFramer(all, nil)
			err := errors.Join(
				encoder.WriteField(hpack.HeaderField{Name: ":method", Value: "POST"}),
				encoder.WriteField(hpack.HeaderField{Name: ":authority", Value: "localhost"}),
				encoder.WriteField(hpack.HeaderField{Name: ":path", Value: "/quern.v1.GrainService/Write"}),
				encoder.WriteField(hpack.HeaderField{Name: "content-type", Value: "application/grpc"}),
				framer.WriteSettings(),
				framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: headers.Bytes(), EndHeaders: true}),
				framer.WriteData(1, false, binary.BigEndian.AppendUint32([]byte{0}, uploadBytes)),
				framer.WriteData(1, false, make([]byte, frameBytes)),
				framer.WriteData(1, false, make([]byte, frameBytes)),
			)
			if err != nil {
				t.Fatal(err)
			}
			before := c.memory.Used()
			if _, err := all.WriteTo(c.dial(memoryGRPC)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			return c.memory.Used() - before
		}
		if small, large := cost(1), cost(15_000); large < small+15_000 {
			t.Errorf("a call with 2 bytes counts as %d, and one with 30,000 as %d", small, large)
		}
	})
}

func TestWindowsGrowForADistantStream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 100 * time.Millisecond
		network := memnet.New(1, roundTrip/2)
		start(t, new(fake), func(c *server.Config) {
			c.Listen, c.HTTP = memoryGRPC, memoryHTTP
			c.Bind = network.Host("127.0.0.1").Listen
		})
		c, err := client.DialWith(t.Context(), memoryGRPC, client.Options{GRPC: true, Dial: network.Host("127.0.0.2").Dial})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		value := make([]byte, 10_000)
		var took time.Duration
		for range 10 {
			began := time.Now()
			var puts sync.WaitGroup
			for range 100 {
				puts.Go(func() {
					if _, err := handles.NewMapEntry(c, "k").Put(t.Context(), value, handles.PutOptions{}); err != nil {
						t.Error(err)
					}
				})
			}
			puts.Wait()
			took = time.Since(began)
			if took <= 4*roundTrip {
				return
			}
		}
		t.Errorf("a megabyte still takes %v", took)
	})
}
