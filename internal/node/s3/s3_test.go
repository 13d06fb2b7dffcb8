package s3

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const (
	keyID     = "KEYIDOFTHETEST"
	keySecret = "hush/hush+hush"
)

// setEnv replaces the AWS variables with the given names and values, and hides the home directory.
func setEnv(t *testing.T, pairs ...string) {
	t.Helper()
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("HOME", t.TempDir())
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	for i := 0; i < len(pairs); i += 2 {
		t.Setenv(pairs[i], pairs[i+1])
	}
}

func setKey(t *testing.T, more ...string) {
	t.Helper()
	setEnv(t, append(more, "AWS_ACCESS_KEY_ID", keyID, "AWS_SECRET_ACCESS_KEY", keySecret+"\r\n")...)
}

func revealsKey(err error) bool {
	text := fmt.Sprintf("%v %+v", err, errors.Unwrap(err))
	return strings.Contains(text, keyID) || strings.Contains(text, "hush")
}

// openAt opens a bucket on a test server. The bucket cannot connect to any other address.
func openAt(t *testing.T, server *httptest.Server, query string) (*Bucket, error) {
	t.Helper()
	t.Cleanup(server.Close)
	at, err := Parse("s3://bucket/prefix?endpoint=" + server.URL + query)
	if err != nil {
		t.Fatal(err)
	}
	b, err := Open(at, func(ctx context.Context, addr string) (net.Conn, error) {
		if addr != server.Listener.Addr().String() {
			t.Errorf("the client tried to connect to %s", addr)
			return nil, errors.ErrUnsupported
		}
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	})
	if err == nil {
		t.Cleanup(b.Close)
	}
	return b, err
}

func TestParse(t *testing.T) {
	setEnv(t)
	if _, err := Parse("s3://bucket/x"); err == nil || !strings.Contains(err.Error(), "AWS_ENDPOINT_URL_S3") {
		t.Errorf("without an endpoint: %v", err)
	}
	setEnv(t, "AWS_ENDPOINT_URL", "http://general.invalid", "AWS_ENDPOINT_URL_S3", " https://s3.invalid/\n", "AWS_REGION", "north")
	for text, want := range map[string]string{
		"s3://bucket":       "s3://bucket https://s3.invalid north true",
		"S3://bucket//a/b/": "s3://bucket/a/b https://s3.invalid north true",
		"s3://bucket/a%20b?endpoint=http://127.0.0.1:1&region=south": "s3://bucket/a b http://127.0.0.1:1 south true",
		"s3://bucket?endpoint=http://nas.invalid":                    "s3://bucket http://nas.invalid north false",

		"s3://":                                 "invalid bucket name",
		"s3://host:9000/bucket":                 "invalid bucket name",
		"s3://bucket/a/../b":                    "invalid path",
		"s3://bucket/%zz":                       "invalid URL",
		"s3://bucket/a#b":                       "invalid URL",
		"s3://bucket?endpoint=nas.invalid:9000": "invalid endpoint",
		"s3://bucket?endpoint=https://nas.invalid/path": "https://nas.invalid/path north",
		"s3://bucket?region=a&region=b":                 "repeated parameter",

		"s3://" + keyID + ":" + keySecret + "@bucket/x":                            "must not contain an access key",
		"s3://bucket?endpoint=https://" + keyID + ":" + keySecret + "@nas.invalid": "must not contain an access key",
		"s3://" + keyID + ":" + keySecret:                                          "invalid URL",
		"s3://bucket?secret=" + keySecret:                                          "unknown or repeated parameter",
		"s3://bucket?credentials=" + keySecret:                                     "the value instance",
	} {
		l, err := Parse(text)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(l, " ", &l.endpoint, " ", l.region, " ", l.Secured())
		}
		if !strings.Contains(got, want) || revealsKey(err) {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

// TestCredentials checks where access keys come from. Without credentials=instance, the client must
// not ask the credentials service of a container, even if the environment names one.
func TestCredentials(t *testing.T) {
	var asked atomic.Int32
	var signedBy atomic.Value
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/role" {
			asked.Add(1)
			fmt.Fprintf(w, `{"AccessKeyId":"ROLE","SecretAccessKey":"hush","Token":"hush2","Expiration":%q}`, time.Now().Add(time.Hour).Format(time.RFC3339))
			return
		}
		_, signer, _ := strings.Cut(r.Header.Get("Authorization"), "Credential=")
		signer, _, _ = strings.Cut(signer, "/")
		signedBy.Store(signer)
		w.WriteHeader(http.StatusNoContent)
	})
	file := filepath.Join(t.TempDir(), "credentials")
	write := func(content string) {
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const profiles = "[default]\r\naws_access_key_id = FILE\r\naws_secret_access_key = hush\r\n[other]\naws_access_key_id=OTHER\naws_secret_access_key=hush\n"
	for _, c := range []struct {
		file, query string
		env         []string
		want        string
	}{
		{"", "", []string{"AWS_SHARED_CREDENTIALS_FILE", ""}, "no credentials"},
		{profiles, "", nil, "FILE"},
		{profiles, "", []string{"AWS_PROFILE", "other"}, "OTHER"},
		{profiles, "", []string{"AWS_PROFILE", "missing"}, "the profile missing"},
		{profiles, "", []string{"AWS_ACCESS_KEY_ID", "ENV", "AWS_SECRET_ACCESS_KEY", "hush"}, "ENV"},
		{profiles, "", []string{"AWS_ACCESS_KEY_ID", keyID}, "only one of"},
		{"[default]\n" + keySecret + "\n", "", nil, "not a valid credentials file"},
		{"[default]\nsso_role_name = r\nsso_account_id = 1\n", "", nil, "sso_account_id, which is not supported"},
		{profiles, "&credentials=instance", nil, "ROLE"},
	} {
		server := httptest.NewServer(handler)
		write(c.file)
		setEnv(t, append([]string{"AWS_SHARED_CREDENTIALS_FILE", file, "AWS_CONTAINER_CREDENTIALS_FULL_URI", server.URL + "/role"}, c.env...)...)
		b, err := openAt(t, server, c.query)
		if err == nil {
			err = b.Delete(t.Context(), "key")
		}
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(signedBy.Load())
		}
		if !strings.Contains(got, c.want) || revealsKey(err) || (asked.Swap(0) > 0) != (c.want == "ROLE") {
			t.Errorf("%v: got %q", c, got)
		}
		if c.want == "FILE" {
			write(strings.ReplaceAll(profiles, "FILE", "ROTATED"))
			if err := b.Delete(t.Context(), "key"); err != nil || signedBy.Load() != "ROTATED" {
				t.Errorf("after the file was replaced, the key is %v: %v", signedBy.Load(), err)
			}
		}
	}
}

// TestErrors checks that errors name their cause and no key, even if the server quotes the request.
func TestErrors(t *testing.T) {
	setKey(t, "AWS_SESSION_TOKEN", "hush-token")
	status, code := 0, ""
	b, err := openAt(t, httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(status)
		fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s %s</Message></Error>", code, r.Header.Get("Authorization"), r.Header.Get("X-Amz-Security-Token"))
	})), "")
	if err != nil {
		t.Fatal(err)
	}
	for code, status = range map[string]int{"InvalidAccessKeyId": http.StatusForbidden, "NoSuchBucket": http.StatusNotFound} {
		_, get := b.Get(t.Context(), "key")
		_, list := b.List(t.Context(), "", false)
		for _, err := range []error{get, list, b.Delete(t.Context(), "key"), b.Put(t.Context(), "key", strings.NewReader("x"), 1)} {
			if err == nil || revealsKey(err) || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), code) || !strings.Contains(err.Error(), "s3://bucket/prefix") {
				t.Errorf("%s: %v", code, err)
			}
		}
	}
	code, status = "NoSuchKey", http.StatusNotFound
	if _, err := b.Get(t.Context(), "key"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing object: %v", err)
	}
}

// TestCanceledListing checks that a listing is never silently incomplete. Pruning would take the
// objects of the missing manifests for garbage.
func TestCanceledListing(t *testing.T) {
	setKey(t)
	b, err := openAt(t, httptest.NewServer(http.NotFoundHandler()), "")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if keys, err := b.List(ctx, "", false); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, %v", keys, err)
	}
}

func TestPrivateAuthority(t *testing.T) {
	for _, trusted := range []bool{false, true} {
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
		setKey(t)
		if trusted {
			path := filepath.Join(t.TempDir(), "ca.crt")
			if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600); err != nil {
				t.Fatal(err)
			}
			t.Setenv("AWS_CA_BUNDLE", path)
		}
		b, err := openAt(t, server, "")
		if err != nil {
			t.Fatal(err)
		}
		if err := b.Delete(t.Context(), "key"); (err == nil) != trusted {
			t.Errorf("trusted %t: %v", trusted, err)
		}
	}
}

// TestStalledServer checks that an upload fails if the server stops reading, but not if the server
// is merely slow.
func TestStalledServer(t *testing.T) {
	setKey(t)
	synctest.Test(t, func(t *testing.T) {
		at, err := Parse("s3://bucket?endpoint=http://127.0.0.1:1")
		if err != nil {
			t.Fatal(err)
		}
		const size = 1 << 20
		for _, stalled := range []bool{true, false} {
			b, err := Open(at, func(context.Context, string) (net.Conn, error) {
				client, server := net.Pipe()
				if !stalled {
					go func() {
						defer server.Close()
						for range size >> 16 {
							_, _ = io.CopyN(io.Discard, server, 1<<16)
							time.Sleep(stallTimeout / 2)
						}
						go io.Copy(io.Discard, server) //nolint:errcheck // it ends when the connection is closed
						time.Sleep(time.Second)
						_, _ = io.WriteString(server, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
					}()
				}
				return client, nil
			})
			if err != nil {
				t.Fatal(err)
			}
			if err := b.Put(t.Context(), "key", strings.NewReader(strings.Repeat("x", size)), size); (err != nil) != stalled {
				t.Errorf("stalled %t: %v", stalled, err)
			}
			b.Close()
		}
		time.Sleep(time.Hour) // for the servers of the canceled copies
	})
}
