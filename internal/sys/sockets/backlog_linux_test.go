package sockets

import (
	"errors"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
)

func TestCloseResetsNoConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, err := Listen(t.Context(), "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		client, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		closed := make(chan error, 1)
		go func() { closed <- Close(t.Context(), l) }()
		synctest.Wait()
		server, err := l.Accept()
		if err != nil {
			t.Fatalf("a client that had connected is lost: %v", err)
		}
		defer server.Close()
		if err := <-closed; err != nil {
			t.Error(err)
		}
		if _, err := net.Dial("tcp", l.Addr().String()); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("a later client got %v, want a refusal", err)
		}
	})
}
