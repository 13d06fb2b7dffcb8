package backup_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/node/s3"
	"github.com/quern-io/quern/storage/embedded/backup"
)

// tieredServer is an S3 server whose objects have storage classes.
type tieredServer struct {
	mu       sync.Mutex
	objects  objects
	classes  map[string]string
	readable bool // whether objects with a class can be read
}

func (s *tieredServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch key := strings.TrimPrefix(r.URL.Path, "/bucket/"); {
	case r.Method == http.MethodPut:
		s.objects[key], _ = io.ReadAll(r.Body)
	case r.Method == http.MethodDelete:
		delete(s.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case key == "":
		sizes, _ := (&bucket{objects: s.objects}).List(r.Context(), r.FormValue("prefix"), r.FormValue("delimiter") == "")
		fmt.Fprint(w, "<ListBucketResult>")
		for key, size := range sizes {
			fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><StorageClass>%s</StorageClass></Contents>", key, size, s.classes[key])
		}
		fmt.Fprint(w, "</ListBucketResult>")
	case s.classes[key] != "" && !s.readable:
		http.Error(w, "<Error><Code>InvalidObjectState</Code></Error>", http.StatusForbidden)
	default:
		w.Header().Set("Last-Modified", "Mon, 02 Jan 2006 15:04:05 GMT")
		_, _ = w.Write(s.objects[key])
	}
}

// move gives a class to the objects whose keys have the given suffix.
func (s *tieredServer) move(suffix, class string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.objects {
		if strings.HasSuffix(key, suffix) {
			s.classes[key] = class
		}
	}
}

// TestArchivedObjects checks that a new backup relies on no object that a lifecycle rule has archived.
func TestArchivedObjects(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "KEYID")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "hush")
	t.Setenv("AWS_CONFIG_FILE", os.DevNull)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)
	for _, c := range []struct {
		suffix, class string
		// The field "listed" is set if the class alone shows that an object is archived.
		readable, listed bool
	}{
		{".sst", "GLACIER", false, true},
		{".sst", "GLACIER", true, true}, // a copy has been retrieved for a few days
		{"", "DEEP_ARCHIVE", false, true},
		{".sst", "INTELLIGENT_TIERING", false, false},
		{".sst", "INTELLIGENT_TIERING", true, false},
		{"", "GLACIER_IR", true, false},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			tiers := &tieredServer{objects: objects{}, classes: map[string]string{}, readable: c.readable}
			server := httptest.NewServer(tiers)
			defer server.Close()
			at, err := s3.Parse("s3://bucket?endpoint=" + server.URL)
			must(err)
			b, err := s3.Open(at, nil)
			must(err)
			defer b.Close()
			s := newToy(t, vfs.NewMem(), "/a")
			o := backup.Options{FS: s.fs, Source: s.source, Bucket: b}
			first, _, err := backup.Write(t.Context(), s, o)
			must(err)

			tiers.move(c.suffix, c.class)
			if latest, err := backup.Latest(t.Context(), s.Info(), o); err != nil || (latest == nil) != c.listed {
				t.Errorf("there is a latest backup: %t, %v", latest != nil, err)
			}
			if err := first.Check(t.Context(), func(backup.Progress) {}); !c.readable && !strings.Contains(fmt.Sprint(err), "archive") {
				t.Errorf("the check of the archived backup returned %v", err)
			}
			second, added, err := backup.Write(t.Context(), s, o)
			must(err)
			must(second.Check(t.Context(), func(backup.Progress) {}))
			if (added == second.Bytes) != (c.listed || !c.readable) {
				t.Errorf("the second backup uploaded %d of %d bytes", added, second.Bytes)
			}
			n, err := backup.Prune(t.Context(), s.Info(), o, 1)
			if blind := c.suffix == "" && !c.readable; (err != nil) != blind || (n == 0) != blind {
				t.Errorf("%d backups were pruned: %v", n, err)
			}

			// An archived manifest keeps only the files that it can list.
			third, _, err := backup.Write(t.Context(), s, o)
			must(err)
			before, err := b.List(t.Context(), "files/", true)
			must(err)
			_, pruneErr := backup.Prune(t.Context(), s.Info(), o, 1)
			after, err := b.List(t.Context(), "files/", true)
			must(err)
			if len(after) >= len(before) {
				t.Errorf("no file was deleted: %v", pruneErr)
			}
			must(third.Check(t.Context(), func(backup.Progress) {}))
			if pruneErr != nil {
				tiers.move("", "")
				must(first.Check(t.Context(), func(backup.Progress) {}))
			}
		})
	}
}

// TestUnreadableManifestKeepsAnotherLog prunes beside a replaced store, whose older backup cannot say what it needs.
func TestUnreadableManifestKeepsAnotherLog(t *testing.T) {
	t.Parallel()
	s, b := newToy(t, vfs.NewMem(), "/a"), &bucket{objects: objects{}}
	o := backup.Options{FS: s.fs, Source: "replaced", Bucket: b, TakeOver: true}
	_, source := backup.Log(s.Info(), o)
	o.Chain = source + "/00000002-aaaaaaaa"
	if _, _, err := backup.Write(t.Context(), s, o); err != nil {
		t.Fatal(err)
	}
	b.objects["1999-01-01T00-00-00Z-aaaaaaaa"+backup.ManifestSuffix] = []byte("unreadable")
	segment := func(last int) string {
		return fmt.Sprintf("log/%s/00000001-aaaaaaaa/%012x/%016x-%016x-19990101T000000.000Z-1-0-aaaaaaaa", source, 0, last, last-1)
	}
	for _, last := range []int{1, 2} {
		b.objects[segment(last)] = []byte("commits")
	}
	o.Source = s.source
	_, _ = backup.Prune(t.Context(), s.Info(), o, 1) // it reports the manifest
	if b.objects[segment(1)] == nil {
		t.Error("the log has been pruned")
	}
}
