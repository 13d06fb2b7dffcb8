//go:build system || long

package postgres_test

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
)

// An answer is one message from a server.
type answer struct {
	kind byte
	body []byte
}

func (a answer) bytes() []byte {
	out := binary.BigEndian.AppendUint32([]byte{a.kind}, uint32(4+len(a.body)))
	return append(out, a.body...)
}

// completes reports whether the message is a CommandComplete with the given tag.
func (a answer) completes(tag string) bool { return a.kind == 'C' && string(a.body) == tag+"\x00" }

// refusal builds an error message. The message has the severity twice: localized and
// untranslated.
func refusal(localized, severity, code, text string) answer {
	var body bytes.Buffer
	for _, field := range [][2]string{{"S", localized}, {"V", severity}, {"C", code}, {"M", text}} {
		body.WriteString(field[0] + field[1] + "\x00")
	}
	body.WriteByte(0)
	return answer{'E', body.Bytes()}
}

// A relay sits between a store and its server, like a pooler. It parses the server's messages and
// can replace them.
type relay struct {
	to string
	// This callback receives all of the server's messages up to the next ReadyForQuery, and
	// returns the messages to send instead. If the callback returns true as well, the connection
	// is then closed. The callback is called from many goroutines.
	each    func(said []answer) (instead []answer, end bool)
	running sync.WaitGroup
}

// startRelay starts a relay and returns the URL that reaches the server through the relay.
func startRelay(t *testing.T, server *pgproc.Server, each func(said []answer) (instead []answer, end bool)) string {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &relay{to: server.Socket(), each: each}
	r.running.Go(func() {
		for {
			near, err := lis.Accept()
			if err != nil {
				return
			}
			r.running.Go(func() { r.carry(near) })
		}
	})
	t.Cleanup(func() {
		_ = lis.Close()
		r.running.Wait()
	})
	return "postgres://" + pgproc.Role + "@" + lis.Addr().String() + "/" + pgproc.Role + "?sslmode=disable"
}

func (r *relay) carry(near net.Conn) {
	defer near.Close()
	far, err := net.Dial("unix", r.to)
	if err != nil {
		return
	}
	defer far.Close()
	r.running.Go(func() {
		_, _ = io.Copy(far, near)
		_ = far.Close()
	})
	var said []answer
	for {
		var head [5]byte
		if _, err := io.ReadFull(far, head[:]); err != nil {
			_, _ = near.Write(join(said))
			return
		}
		body := make([]byte, binary.BigEndian.Uint32(head[1:])-4)
		if _, err := io.ReadFull(far, body); err != nil {
			return
		}
		said = append(said, answer{head[0], body})
		if head[0] != 'Z' && head[0] != 'R' { // flush authentication requests too, since the client must respond
			continue
		}
		instead, end := r.each(said)
		if _, err := near.Write(join(instead)); err != nil || end {
			return
		}
		said = nil
	}
}

func join(all []answer) []byte {
	var out []byte
	for _, a := range all {
		out = append(out, a.bytes()...)
	}
	return out
}
