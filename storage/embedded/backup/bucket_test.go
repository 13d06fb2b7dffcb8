package backup_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded/backup"
	"github.com/quern-io/quern/storage/embedded/salvage"
)

// objects holds the content of a bucket.
type objects map[string][]byte

// backups returns the names of the backups that have a manifest and a mark, oldest first. It fails
// the test if one of them lacks a file.
func (o objects) backups(t *testing.T) (names []string) {
	t.Helper()
	for _, key := range slices.Sorted(maps.Keys(o)) {
		name, ok := strings.CutSuffix(key, ".manifest")
		if !ok || o[name+".done"] == nil {
			continue
		}
		for _, file := range o.listedIn(key) {
			if _, ok := o[file]; !ok {
				t.Errorf("the backup %s lacks %s", name, file)
			}
		}
		names = append(names, name)
	}
	return names
}

func (o objects) listedIn(manifest string) (keys []string) {
	for line := range bytes.Lines(o[manifest]) {
		var e struct{ Name, In string }
		if json.Unmarshal(line, &e) == nil && e.Name != "" {
			keys = append(keys, "files/"+e.In+"/"+e.Name)
		}
	}
	return keys
}

// garbage returns the objects that belong to no finished backup.
func (o objects) garbage(t *testing.T) []string {
	t.Helper()
	left := maps.Clone(o)
	for _, name := range o.backups(t) {
		for _, key := range append(o.listedIn(name+".manifest"), name+".manifest", name+".done") {
			delete(left, key)
		}
	}
	return slices.Sorted(maps.Keys(left))
}

// bucket is one process's connection to a bucket. The function before, if set, can delay or fail
// each request. A listing takes one request for each page of three keys, so it is not atomic.
type bucket struct {
	objects objects
	before  func(op, key string) error
	// cut, if set, is the key whose download breaks off.
	cut string
	// fetched counts the bytes that ReadAt has returned.
	fetched int64
}

func (b *bucket) request(op, key string) error {
	if b.before == nil {
		return nil
	}
	return b.before(op, key)
}

func (*bucket) String() string { return "s3://bucket" }

func (b *bucket) Put(_ context.Context, key string, content io.ReaderAt, size int64) error {
	err := b.request("put", key)
	if err == nil {
		b.objects[key], err = io.ReadAll(io.NewSectionReader(content, 0, size))
	}
	return err
}

func (b *bucket) Get(_ context.Context, key string) (io.ReadCloser, error) {
	if err := b.request("get", key); err != nil {
		return nil, err
	}
	content, ok := b.objects[key]
	switch {
	case !ok:
		return nil, fs.ErrNotExist
	case key == b.cut:
		return io.NopCloser(io.MultiReader(bytes.NewReader(content[:len(content)/2]), iotest.ErrReader(io.ErrUnexpectedEOF))), nil
	}
	return io.NopCloser(bytes.NewReader(content)), nil
}

func (b *bucket) ReadAt(_ context.Context, key string, p []byte, offset int64) error {
	if err := b.request("get", key); err != nil {
		return err
	}
	content, ok := b.objects[key]
	if !ok {
		return fs.ErrNotExist
	}
	b.fetched += int64(len(p))
	_, err := bytes.NewReader(content).ReadAt(p, offset)
	return err
}

func (b *bucket) List(_ context.Context, dir string, recursive bool) (map[string]int64, error) {
	sizes := make(map[string]int64)
	for after := ""; ; {
		if err := b.request("list", dir); err != nil {
			return nil, err
		}
		var page []string
		for key := range b.objects {
			if rest, ok := strings.CutPrefix(key, dir); ok && key > after && (recursive || !strings.Contains(rest, "/")) {
				page = append(page, key)
			}
		}
		slices.Sort(page)
		for _, after = range page[:min(len(page), 3)] {
			sizes[after] = int64(len(b.objects[after]))
		}
		if len(page) <= 3 {
			return sizes, nil
		}
	}
}

func (b *bucket) Walk(_ context.Context, dir, after string, yield func(string) bool) error {
	if err := b.request("list", dir); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(b.objects)) {
		if strings.HasPrefix(key, dir) && key > after && !yield(key) {
			break
		}
	}
	return nil
}

func (*bucket) Archived(context.Context, string) (bool, error) { return false, nil }

func (b *bucket) Delete(_ context.Context, key string) error {
	err := b.request("delete", key)
	if err == nil {
		delete(b.objects, key)
	}
	return err
}

func (r *rig) upload(to *bucket) (made *backup.Backup, name string, added int64) {
	r.Helper()
	made, added, err := backup.Write(r.Context(), r.store, backup.Options{Bucket: to, FS: r.fs})
	if err != nil {
		r.Fatal(err)
	}
	return made, strings.TrimPrefix(made.Dir, "s3://bucket/"), added
}

func (r *rig) download(from *bucket, name, to string) error {
	b, err := backup.FindIn(r.Context(), r.fs, from, name)
	if err != nil {
		return err
	}
	return b.Restore(r.Context(), to, func(backup.Progress) {}, unprepared)
}

func unprepared(context.Context, storage.Store) error { return nil }

// TestUploads checks that each backup in a bucket restores to what the store held, that only changes
// are uploaded, and that a backup outlives the backup that uploaded its tables.
func TestUploads(t *testing.T) {
	t.Parallel()
	r, b := newRig(t), &bucket{objects: objects{}}
	const keys, filler = 200, 500
	r.put(1, 0, keys, filler)
	r.settle()
	first, _, added := r.upload(b)
	if added < keys*shards*filler || added != first.Bytes {
		t.Errorf("the first backup has %d bytes and uploaded %d", first.Bytes, added)
	}
	_, same, added := r.upload(b)
	if added > 20_000 {
		t.Errorf("a backup without a change uploaded %d bytes", added)
	}
	r.put(2, 0, keys, 0)
	_, last, _ := r.upload(b)
	if n, err := backup.Prune(t.Context(), r.store.Info(), backup.Options{Bucket: b}, 2); n != 1 || err != nil || len(b.objects.garbage(t)) > 0 {
		t.Errorf("deleted %d and left %v: %v", n, b.objects.garbage(t), err)
	}
	for name, want := range map[string]uint64{same: 1, last: 2, "": 2} {
		if err := r.download(b, name, "/restored"+name); err != nil {
			t.Fatal(err)
		}
		if got := value(t, open(t, r.fs, "/restored"+name), keys); got != want {
			t.Errorf("%q has %d, want %d", name, got, want)
		}
	}
	if err := r.download(b, strings.TrimPrefix(first.Dir, "s3://bucket/"), "/gone"); !errors.Is(err, backup.ErrNone) {
		t.Errorf("the deleted backup: %v", err)
	}
}

// TestDamagedUpload checks that damage in a bucket is reported as such, and that a broken connection
// is not: a user who believes in damage would restore with --skip-damaged and lose data.
func TestDamagedUpload(t *testing.T) {
	t.Parallel()
	r, b := newRig(t), &bucket{objects: objects{}}
	const keys = 200
	r.put(1, 0, keys, 500)
	made, name, _ := r.upload(b)
	files := b.objects.listedIn(name + ".manifest")
	table := slices.MaxFunc(files, func(x, y string) int { return len(b.objects[x]) - len(b.objects[y]) })
	for _, b.cut = range []string{name + ".manifest", table} {
		if err := r.download(b, "", "/restored"); err == nil || errors.Is(err, backup.ErrDamaged) {
			t.Errorf("the download of %s broke off: %v", b.cut, err)
		}
	}
	if err := made.Check(t.Context(), func(backup.Progress) {}); err == nil || errors.Is(err, backup.ErrDamaged) {
		t.Errorf("the check of %s broke off: %v", b.cut, err)
	}
	b.cut = ""
	b.objects[table][len(b.objects[table])/2] ^= 1
	if err := r.download(b, "", "/restored"); !errors.Is(err, backup.ErrDamaged) || !strings.Contains(err.Error(), table) {
		t.Errorf("a flipped bit: %v", err)
	}
	if err := made.Salvage(t.Context(), "/restored", salvage.Report{Lost: func(error) {}}, unprepared); err != nil {
		t.Fatal(err)
	}
	saved, s := 0, open(t, r.fs, "/restored")
	for shard := range uint32(shards) {
		if err := s.Scan(t.Context(), shard, nil, nil, func(_, _ []byte) bool { saved++; return true }); err != nil {
			t.Fatal(err)
		}
	}
	if saved < keys*shards/2 || saved == keys*shards {
		t.Errorf("%d of %d records were salvaged", saved, keys*shards)
	}

	// A backup that lacks a file does not count, and the next one does not build on the gap.
	delete(b.objects, table)
	if err := made.Check(t.Context(), func(backup.Progress) {}); !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("a missing table: %v", err)
	}
	if latest, err := backup.Latest(t.Context(), r.store.Info(), backup.Options{Bucket: b, FS: vfs.NewMem()}); latest != nil || err != nil {
		t.Errorf("the latest good backup is %v: %v", latest, err)
	}
	r.upload(b)
	if err := r.download(b, "", "/again"); err != nil {
		t.Error(err)
	}
}
