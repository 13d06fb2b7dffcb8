//go:build system

package deploy

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	engine "github.com/quern-io/quern/internal/node"
)

var (
	floods  = grains.Write[int, int]("Crowd", "Flood")
	lingers = grains.Write[int, int]("Crowd", "Linger")
	hangs   = grains.NewTask[int, int]("Crowd", "Hang")
)

// crowd returns a kind whose method Flood starts a task and sends messages to one grain. The task and the
// handler of the messages block until they are interrupted, or until the test ends.
func crowd(t *testing.T) *grains.Kind {
	t.Helper()
	block := func(ctx context.Context) (int, error) {
		select {
		case <-ctx.Done():
		case <-t.Context().Done():
		}
		return 0, nil
	}
	return grains.New("Crowd",
		grains.OnWrite(floods, func(_ *int, t *grains.Turn, messages int) (int, error) {
			hangs.Start(t, 0)
			for range messages {
				lingers.Send(t, "hot", 0)
			}
			return 0, nil
		}),
		grains.OnWrite(lingers, func(_ *int, t *grains.SlowTurn, _ int) (int, error) { return block(t) }),
		grains.OnTask(hangs, func(t *grains.TaskTurn, _ int) (int, error) { return block(t) },
			func(*int, *grains.Turn, grains.Result[int, int]) error { return nil }),
	)
}

// openCrowded opens a node on which tasks wait for a slot, and a grain has a backlog of messages. The node
// has little memory for clients.
func openCrowded(t *testing.T) *engine.Node {
	t.Helper()
	cfg := engine.Config{
		Store: engine.StoreMemory, Shards: 1, TaskLimit: 1, Kinds: []*grains.Kind{crowd(t)},
		Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0",
	}
	node, err := engine.OpenIn(t.Context(), cfg, engine.Environment{ClientMemory: 16 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := node.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	for sender := range 105 {
		if _, err := floods.Call(t.Context(), node, strconv.Itoa(sender), 100); err != nil {
			t.Fatal(err)
		}
	}
	return node
}

// stallUploads starts some requests that lack their last byte until the test ends.
func stallUploads(ctx context.Context, t *testing.T, addr string) error {
	t.Helper()
	const size = 512 << 10
	request := fmt.Appendf(nil, "POST /quern.v1.CounterService/Add HTTP/1.1\r\nHost: %s\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s",
		addr, size, strings.Repeat(" ", size-1))
	for range 8 {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		context.AfterFunc(t.Context(), func() { _ = conn.Close() })
		if err := conn.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
			return err
		}
		if _, err := conn.Write(request); err != nil {
			return err
		}
	}
	return nil
}
