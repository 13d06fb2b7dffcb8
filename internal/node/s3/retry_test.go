package s3

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/memnet"
)

// withServer runs a test in a bubble, with a server in memory that numbers its requests from 1.
func withServer(t *testing.T, serve func(w http.ResponseWriter, r *http.Request, n int32), test func(*testing.T, *Bucket)) {
	t.Helper()
	setKey(t)
	synctest.Test(t, func(t *testing.T) {
		host := memnet.New(1, time.Millisecond).Host("127.0.0.1")
		l, err := host.Listen(t.Context(), "127.0.0.1:1")
		if err != nil {
			t.Fatal(err)
		}
		var requests atomic.Int32
		server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serve(w, r, requests.Add(1)) })}
		go server.Serve(l) //nolint:errcheck // it ends when the server is closed
		at, _ := Parse("s3://bucket?endpoint=http://127.0.0.1:1")
		b, err := Open(at, host.Dial)
		if err != nil {
			t.Fatal(err)
		}
		test(t, b)
		b.Close()
		server.Close()
		time.Sleep(time.Minute)
	})
}

// sendPart begins a response, and sends only its first bytes.
func sendPart(w http.ResponseWriter, content string, part int) {
	w.Header().Set("Content-Length", fmt.Sprint(len(content)))
	w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
	fmt.Fprint(w, content[:part])
	w.(http.Flusher).Flush()
}

func TestUnansweredUploadIsSentAgain(t *testing.T) {
	withServer(t, func(w http.ResponseWriter, r *http.Request, n int32) {
		if body, _ := io.ReadAll(r.Body); string(body) != "x" {
			w.WriteHeader(http.StatusBadRequest)
		}
		if n == 1 {
			<-r.Context().Done()
		}
	}, func(t *testing.T, b *Bucket) {
		t.Helper()
		began := time.Now()
		if err := b.Put(t.Context(), "key", strings.NewReader("x"), 1); err != nil || time.Since(began) > 2*time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestDownloadIsResumed(t *testing.T) {
	const content = "0123456789"
	withServer(t, func(w http.ResponseWriter, r *http.Request, n int32) {
		switch {
		case n == 1: // it breaks
			sendPart(w, content, 2)
		case n == 2: // it ignores the range, and stalls
			sendPart(w, content, 5)
			<-r.Context().Done()
		case n < 20:
			w.WriteHeader(http.StatusServiceUnavailable)
		default:
			http.ServeContent(w, r, "", time.Now(), strings.NewReader(content))
		}
	}, func(t *testing.T, b *Bucket) {
		t.Helper()
		b.BePatient()
		in, err := b.Get(t.Context(), "key")
		if err != nil {
			t.Fatal(err)
		}
		defer in.Close()
		if got, err := io.ReadAll(in); string(got) != content || err != nil {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

// TestBrokenErrorIsRequestedAgain breaks the response that tells a restore to use an earlier backup.
func TestBrokenErrorIsRequestedAgain(t *testing.T) {
	const missing = "<Error><Code>NoSuchKey</Code></Error>"
	withServer(t, func(w http.ResponseWriter, _ *http.Request, n int32) {
		w.Header().Set("Content-Length", fmt.Sprint(len(missing)))
		w.WriteHeader(http.StatusNotFound)
		sendPart(w, missing, len(missing)-int(n%2)*20) // every other response breaks off
	}, func(t *testing.T, b *Bucket) {
		t.Helper()
		if _, err := b.Get(t.Context(), "key"); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("got %v, want fs.ErrNotExist", err)
		}
	})
}

// TestListingInTheServersOwnOrder has a server that takes the start of a listing as a place in its order.
func TestListingInTheServersOwnOrder(t *testing.T) {
	order := []string{"d", "b", "e", "a", "c"}
	withServer(t, func(w http.ResponseWriter, r *http.Request, n int32) {
		page := "<ListBucketResult>"
		for _, key := range order[slices.Index(order, r.URL.Query().Get("start-after"))+1:] {
			page += "<Contents><Key>" + key + "</Key></Contents>"
		}
		page += "</ListBucketResult>"
		sendPart(w, page, len(page)-int(n%2)*30) // every other page breaks off
	}, func(t *testing.T, b *Bucket) {
		t.Helper()
		var got []string
		err := b.Walk(t.Context(), "", "b", func(key string) bool {
			got = append(got, key)
			return true
		})
		slices.Sort(got)
		if all := strings.Join(slices.Compact(got), ""); all != "cde" || err != nil {
			t.Errorf("got %q, %v", all, err)
		}
	})
}
