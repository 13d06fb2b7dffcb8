package s3

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/minio/minio-go/v7/pkg/signer"
)

// TestRequestAddress checks where a request goes, and that its signature covers that address.
func TestRequestAddress(t *testing.T) {
	for _, c := range []struct{ path, style, want string }{
		{"/storage/v1/s3/", "auto", "s3.localhost/storage/v1/s3/bucket/a%2Bb"},
		{"", "virtual", "bucket.s3.localhost/a%2Bb"},
	} {
		setKey(t, "AWS_ENDPOINT_URL", "http://s3.localhost"+c.path)
		setFiles(t, "", "[default]\nregion = north\ns3 =\n  addressing_style = "+c.style)
		synctest.Test(t, func(t *testing.T) { // the clock stands still, so equal requests get equal signatures
			serve := func(conn net.Conn) {
				defer conn.Close()
				r, err := http.ReadRequest(bufio.NewReader(conn))
				if err != nil {
					t.Error(err)
					return
				}
				if got := r.Host + r.URL.EscapedPath(); got != c.want {
					t.Errorf("the request went to %s, want %s", got, c.want)
				}
				got := r.Header.Get("Authorization")
				if want := signer.SignV4(*r, keyID, keySecret, "", "north").Header.Get("Authorization"); got != want {
					t.Errorf("the signature is %s, want %s", got, want)
				}
				_, _ = io.WriteString(conn, "HTTP/1.1 204 No Content\r\n\r\n")
			}
			at, err := Parse("s3://bucket")
			if err != nil {
				t.Fatal(err)
			}
			b, err := Open(at, func(context.Context, string) (net.Conn, error) {
				client, server := net.Pipe()
				go serve(server)
				return client, nil
			})
			if err != nil {
				t.Fatal(err)
			}
			defer b.Close()
			if err := b.Delete(t.Context(), "a+b"); err != nil {
				t.Error(err)
			}
		})
	}
}
