package listen

import (
	"errors"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// TestWriteTimeoutIsOfAWrite checks that the write timeout does not close a connection that is
// merely idle, but does close a connection whose client stops reading.
func TestWriteTimeoutIsOfAWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const writeTimeout = time.Minute
		near, far := net.Pipe()
		defer near.Close()
		c := &conn{Conn: far, of: &Listener{cfg: Config{WriteTimeout: writeTimeout}, all: new(descriptors)}}
		for range 3 {
			read := make(chan error, 1)
			go func() {
				_, err := near.Read(make([]byte, 1))
				read <- err
			}()
			if _, err := c.Write([]byte("x")); err != nil {
				t.Fatal(err)
			}
			if err := <-read; err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * writeTimeout)
		}
		began := time.Now()
		if _, err := c.Write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != writeTimeout {
			t.Errorf("%v after %v", err, time.Since(began))
		}
		if _, err := near.Read(make([]byte, 1)); err == nil {
			t.Error("the connection is open")
		}
	})
}
