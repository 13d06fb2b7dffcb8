// Package s3proc runs SeaweedFS as a private S3 server, for the tests of backups.
package s3proc

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// startTimeout is the timeout for starting SeaweedFS, which first elects itself as the leader.
const startTimeout = 3 * time.Minute

// Server is a private S3 server on loopback, with one empty bucket and one user.
type Server struct {
	// Endpoint is the server's http:// URL.
	Endpoint, Bucket string
	KeyID, KeySecret string
	// Client is logged in as the user.
	Client *minio.Client
}

// Start starts SeaweedFS, which is killed when the test ends, and replaces the process's AWS variables
// with the server's access key. The test therefore cannot be parallel. Start calls
// [testservice.Lacking] if SeaweedFS is not installed.
func Start(tb testing.TB) *Server {
	tb.Helper()
	binary, err := nodeproc.Find("weed", "seaweedfs")
	if err != nil {
		testservice.Lacking(tb, "seaweedfs", err.Error()+"; run make seaweedfs to download it")
	}
	ports, err := freeport.Ports(8)
	if err != nil {
		tb.Fatal(err)
	}
	s := &Server{Endpoint: "http://127.0.0.1:" + ports[6], Bucket: "backups", KeyID: rand.Text(), KeySecret: rand.Text()}
	dir := tb.TempDir()
	users := fmt.Sprintf(`{"identities":[{"name":"test","credentials":[{"accessKey":%q,"secretKey":%q}],"actions":["Admin"]}]}`, s.KeyID, s.KeySecret)
	if err := os.WriteFile(filepath.Join(dir, "users.json"), []byte(users), 0o600); err != nil {
		tb.Fatal(err)
	}
	args := []string{
		"-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
		"-master.electionTimeout=1s", "-master.volumeSizeLimitMB=256", "-volume.max=32", "-volume.minFreeSpace=0",
		"-s3", "-s3.config=users.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock",
	}
	for i, part := range []string{"master", "volume", "filer", "s3"} {
		args = append(args, "-"+part+".port="+ports[2*i], "-"+part+".port.grpc="+ports[2*i+1])
	}
	cmd := exec.CommandContext(context.WithoutCancel(tb.Context()), binary, args...)
	cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir}
	p, err := nodeproc.Run(cmd, "")
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(p.Kill)
	s.await(tb, p)
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "AWS_") {
			tb.Setenv(name, "")
		}
	}
	tb.Setenv("AWS_CONFIG_FILE", os.DevNull)
	tb.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)
	tb.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	tb.Setenv("AWS_ACCESS_KEY_ID", s.KeyID)
	tb.Setenv("AWS_SECRET_ACCESS_KEY", s.KeySecret)
	tb.Setenv("AWS_ENDPOINT_URL_S3", s.Endpoint)
	version, _ := exec.CommandContext(tb.Context(), binary, "version").Output()
	first, _, _ := strings.Cut(string(version), "\n")
	testservice.Used(tb, "seaweedfs", first)
	return s
}

// await creates the bucket, and waits until the server can store objects in it.
func (s *Server) await(tb testing.TB, p *nodeproc.Process) {
	tb.Helper()
	var err error
	s.Client, err = minio.New(strings.TrimPrefix(s.Endpoint, "http://"), &minio.Options{
		Creds: credentials.NewStaticV4(s.KeyID, s.KeySecret, ""), Region: "us-east-1", MaxRetries: 1,
	})
	if err != nil {
		tb.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(tb.Context(), startTimeout)
	defer cancel()
	if failed := p.Until(ctx, func() bool {
		_ = s.Client.MakeBucket(ctx, s.Bucket, minio.MakeBucketOptions{}) // if this fails, so does the next call
		if _, err = s.Client.PutObject(ctx, s.Bucket, "probe", strings.NewReader("x"), 1, minio.PutObjectOptions{}); err == nil {
			err = s.Client.RemoveObject(ctx, s.Bucket, "probe", minio.RemoveObjectOptions{})
		}
		return err == nil
	}); failed != nil {
		tb.Fatalf("SeaweedFS did not start: %v: %v", err, failed)
	}
}

// Keys returns the keys that begin with prefix, in ascending order.
func (s *Server) Keys(tb testing.TB, prefix string) (keys []string) {
	tb.Helper()
	for o := range s.Client.ListObjectsIter(tb.Context(), s.Bucket, minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
		if o.Err != nil {
			tb.Fatal(o.Err)
		}
		keys = append(keys, o.Key)
	}
	slices.Sort(keys)
	return keys
}
