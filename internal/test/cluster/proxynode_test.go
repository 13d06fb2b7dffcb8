//go:build system || long

package cluster

import (
	"context"
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

// siteEnv is the environment variable that turns the test binary into a program with a web port. Its value is the
// time that the program's Start takes.
const siteEnv = "QUERN_TEST_CLUSTER_SITE"

type mailbox struct{ Letters int }

// Both methods reply with the number of letters.
var (
	putLetter = grains.Write[struct{}, int]("Mailbox", "Put")
	popLetter = grains.Write[struct{}, int]("Mailbox", "Pop").Waits()
)

func (m *mailbox) put(*grains.Turn, struct{}) (int, error) {
	m.Letters++
	return m.Letters, nil
}

func (m *mailbox) pop(t *grains.Turn, _ struct{}) (int, error) {
	if m.Letters == 0 {
		return 0, t.Wait("", time.Hour)
	}
	m.Letters--
	return m.Letters, nil
}

// echoSocket makes the handshake of a WebSocket, and then returns all bytes. A proxy does not look at those.
func echoSocket(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Upgrade") != "websocket" || !strings.EqualFold(r.Header.Get("Connection"), "upgrade") {
		w.WriteHeader(http.StatusUpgradeRequired)
		return
	}
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer conn.Close()
	accept := sha1.Sum([]byte(r.Header.Get("Sec-WebSocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11")) // RFC 6455, section 4.2.2
	fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: %s\r\n\r\n",
		base64.StdEncoding.EncodeToString(accept[:]))
	_, _ = io.Copy(conn, conn)
}

func siteMain(warmUp string) {
	_ = os.Unsetenv(siteEnv) // or the node would report it as unknown
	start := func(_ context.Context, node *quern.Node) (http.Handler, error) {
		d, err := time.ParseDuration(warmUp)
		time.Sleep(d)
		api := node.Web(putLetter.Allow(grains.Anyone), popLetter.Allow(grains.Anyone))
		var running atomic.Int32
		mux := http.NewServeMux()
		mux.HandleFunc("/running", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, running.Load()) })
		mux.HandleFunc("/socket", echoSocket)
		mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
			running.Add(1)
			defer running.Add(-1)
			api.ServeHTTP(w, r)
		})
		return mux, err
	}
	mailboxes := grains.New("Mailbox", grains.OnWrite(putLetter, (*mailbox).put), grains.OnWrite(popLetter, (*mailbox).pop))
	serve.Program{Kinds: []*grains.Kind{mailboxes}, Start: start}.Main()
}
