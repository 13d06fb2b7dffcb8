//go:build system

package compat

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/minio/minio-go/v7"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/s3proc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// serverNames holds the names of the PostgreSQL servers in the recorded store of several servers.
var serverNames = []string{"main", "pg2"}

// TestSpreadStore opens a release's store of two PostgreSQL servers twice.
func TestSpreadStore(t *testing.T) {
	eachRelease(t, recentReleases(t), func(t *testing.T, r release) {
		t.Helper()
		urls := []string{testservice.Postgres(t).URL(), testservice.Postgres(t).URL()}
		for i, name := range serverNames {
			dump := string(r.read(t, "servers-"+name+".sql"))
			for placeholder, value := range serverFacts(t, urls) {
				dump = strings.ReplaceAll(dump, placeholder, value)
			}
			execute(t, urls[i], dump)
		}
		c := r.load(t, "postgres.json")
		cfg := quern.Config{Store: urls[0], Consul: r.consul(t, "servers-consul.json"), Cluster: cluster}
		withNode(t, cfg, c.check, c.resume)
		withNode(t, cfg, c.check, c.resume, c.deliver)
	})
}

// TestBucket restores the backup that a release made of its two servers from a bucket.
func TestBucket(t *testing.T) {
	s3 := s3proc.Start(t)
	for _, r := range recentReleases(t) {
		objects := r.unpack(t, "bucket.tar.gz")
		must(t, fs.WalkDir(os.DirFS(objects), ".", func(key string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() {
				_, err = s3.Client.FPutObject(t.Context(), s3.Bucket, key, filepath.Join(objects, key), minio.PutObjectOptions{})
			}
			return err
		}))
		data := filepath.Join(t.TempDir(), "data")
		run(t, present(t), "restore", "s3://"+s3.Bucket+"/"+string(r), "--data", data)
		c := r.load(t, "postgres.json")
		withNode(t, quern.Config{DataDir: data}, c.check, c.refuseCursor, c.deliver)
	}
}

// serverFacts returns the URL and the system identifier of each server, under the placeholders that
// stand for them in a dump. Replacing the placeholders makes new servers pass for the recorded ones.
func serverFacts(t *testing.T, urls []string) map[string]string {
	t.Helper()
	facts := make(map[string]string)
	for i, name := range serverNames {
		results := execute(t, urls[i], "SELECT system_identifier FROM pg_control_system()")
		facts["{system of "+name+"}"] = string(results[0].Rows[0][0])
		facts["{URL of "+name+"}"] = urls[i]
	}
	return facts
}

func execute(t *testing.T, url, statements string) []*pgconn.Result {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), url)
	must(t, err)
	results, err := conn.Exec(t.Context(), statements).ReadAll()
	must(t, errors.Join(err, conn.Close(t.Context())))
	return results
}
