// Package s3 reads and writes objects on an S3-compatible server.
//
// The package contacts only the server that its user names; there is no default endpoint. It takes
// access keys and settings from the variables and the files of the AWS CLI, and asks a
// metadata service for credentials only if the URL says credentials=instance. No error contains
// a key.
package s3

import (
	"context"
	"crypto/md5" //nolint:gosec // S3 defines Content-MD5 as a check against transmission errors
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	// tries is how often a request is sent before it fails.
	tries = 5
	// longestMessage limits the text of an error, which may be a proxy's whole error page.
	longestMessage = 400
)

// Bucket gives access to the objects below a [Location]. Keys are relative to the location's
// prefix. The methods may be called concurrently.
type Bucket struct {
	at        Location
	client    *minio.Core
	keys      *redactor
	transport *http.Transport
	doubtful  sync.Map // the full keys for which Archived has to ask the server
	link      *link
	// unsorted is set once the server has shown that it cannot begin a listing after a key.
	unsorted atomic.Bool
}

// Open returns a client for a location. It checks that an access key is configured, but sends no
// request. A nil dial means the machine's network.
func Open(at Location, dial DialFunc) (*Bucket, error) {
	provider, err := newProvider(at)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", at, err)
	}
	b := &Bucket{at: at, keys: &redactor{Provider: provider}}
	if b.transport, err = newTransport(dial, at.caBundle); err != nil {
		return nil, fmt.Errorf("%s: %w", at, err)
	}
	keys, lookup := credentials.New(b.keys), minio.BucketLookupAuto
	switch {
	case at.addressing == "path":
		lookup = minio.BucketLookupPath
	case at.addressing == "virtual" && net.ParseIP(at.endpoint.Hostname()) == nil && !strings.Contains(at.Bucket, "."):
		lookup = minio.BucketLookupDNS
	}
	b.link = &link{next: pathTransport{b, keys}}
	b.client, err = minio.NewCore(at.endpoint.Host, &minio.Options{
		Creds: keys, Secure: at.endpoint.Scheme == "https", Region: at.region, MaxRetries: tries,
		Transport: b.link, BucketLookup: lookup,
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", at, err)
	}
	b.client.SetS3EnableDualstack(false) // the library would replace the host that the user named
	return b, nil
}

// At returns a client for another prefix of the same bucket, which shares the connections of b.
func (b *Bucket) At(prefix string) *Bucket {
	other := &Bucket{at: b.at, client: b.client, keys: b.keys, transport: b.transport, link: b.link}
	other.at.Prefix = prefix
	return other
}

// Close closes the bucket's idle connections.
func (b *Bucket) Close() { b.transport.CloseIdleConnections() }

// String returns the URL of the bucket's location.
func (b *Bucket) String() string { return b.at.String() }

func (b *Bucket) fullKey(key string) string { return strings.TrimPrefix(b.at.Prefix+"/"+key, "/") }

// Put stores an object of up to 5 GB in one request, so an interrupted call leaves nothing behind.
// The server verifies the content's checksums.
func (b *Bucket) Put(ctx context.Context, key string, content io.ReaderAt, size int64) error {
	weak, strong := md5.New(), sha256.New() //nolint:gosec // see the import
	if _, err := io.Copy(io.MultiWriter(weak, strong), io.NewSectionReader(content, 0, size)); err != nil {
		return b.explain(ctx, "write", key, err)
	}
	_, err := b.client.PutObject(ctx, b.at.Bucket, b.fullKey(key), io.NewSectionReader(content, 0, size), size,
		base64.StdEncoding.EncodeToString(weak.Sum(nil)), hex.EncodeToString(strong.Sum(nil)), minio.PutObjectOptions{DisableContentSha256: true})
	return b.explain(ctx, "write", key, err)
}

// Get returns the content of an object. If the object does not exist, the error is fs.ErrNotExist.
func (b *Bucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	d := &download{ctx: ctx, bucket: b, key: key}
	if err := d.open(); err != nil {
		return nil, err
	}
	return d, nil
}

// ReadAt fills p, which must not be empty, with the part of an object at an offset. If the object does not
// exist, the error is fs.ErrNotExist.
func (b *Bucket) ReadAt(ctx context.Context, key string, p []byte, offset int64) error {
	d := &download{ctx: ctx, bucket: b, key: key, offset: offset, end: offset + int64(len(p))}
	if err := d.open(); err != nil {
		return err
	}
	defer d.Close()
	_, err := io.ReadFull(d, p)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) { // the object is too short
		return b.explain(ctx, "read", key, err)
	}
	return err
}

// List returns the sizes of the objects whose keys begin with dir, which is empty or ends with a
// slash. Unless recursive is set, List omits the objects whose keys have further slashes. The size
// of an object in an archive class is -1.
func (b *Bucket) List(ctx context.Context, dir string, recursive bool) (map[string]int64, error) {
	sizes := make(map[string]int64)
	err := b.list(ctx, minio.ListObjectsOptions{Prefix: b.fullKey(dir), Recursive: recursive}, func(key string, o *minio.ObjectInfo) bool {
		sizes[key] = b.listedSize(o)
		return true
	})
	if err != nil {
		return nil, b.explain(ctx, "list", dir, err)
	}
	return sizes, nil
}

// Walk calls yield for the keys that begin with dir and sort after the given text, until yield returns false.
// The keys come in the server's order, and may be repeated. Walk keeps one page of the listing in memory.
func (b *Bucket) Walk(ctx context.Context, dir, after string, yield func(key string) bool) error {
	options := minio.ListObjectsOptions{Prefix: b.fullKey(dir), Recursive: true}
	if after > dir && !b.unsorted.Load() {
		options.StartAfter = b.fullKey(after)
	}
	more := true
	err := b.list(ctx, options, func(key string, _ *minio.ObjectInfo) bool {
		more = key <= after || yield(key)
		return more
	})
	if options.StartAfter != "" {
		// A server with an order of its own refuses the start, or takes it as a place in that order.
		if code := minio.ToErrorResponse(err).Code; code == minio.NotImplemented || code == "InvalidArgument" || code == "InvalidRequest" {
			b.unsorted.Store(true)
		}
		if more && b.unsorted.Load() {
			return b.Walk(ctx, dir, after, yield)
		}
	}
	return b.explain(ctx, "list", dir, err)
}

// list calls yield for each object of a listing, and notes if they are unsorted. It returns the library's error.
func (b *Bucket) list(ctx context.Context, options minio.ListObjectsOptions, yield func(key string, o *minio.ObjectInfo) bool) error {
	options.FetchOwner = new(false)
	previous := options.StartAfter
	for o := range b.client.ListObjectsIter(ctx, b.at.Bucket, options) {
		if o.Err != nil {
			return o.Err
		}
		if strings.HasSuffix(o.Key, "/") {
			continue
		}
		if o.Key < previous {
			b.unsorted.Store(true)
		}
		previous = o.Key
		if !yield(strings.TrimPrefix(o.Key, b.fullKey("")), &o) {
			return nil
		}
	}
	return ctx.Err() // the library ends such a listing early without an error
}

// Delete deletes an object if it exists.
func (b *Bucket) Delete(ctx context.Context, key string) error {
	err := b.explain(ctx, "delete", key, b.client.RemoveObject(ctx, b.at.Bucket, b.fullKey(key), minio.RemoveObjectOptions{}))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// explain describes a failed request. The result does not wrap err, whose text may contain a key.
func (b *Bucket) explain(ctx context.Context, action, key string, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	text, response := err.Error(), minio.ToErrorResponse(err)
	if response.Code == minio.NoSuchKey {
		return fmt.Errorf("%s %s/%s: %w", action, b, key, fs.ErrNotExist)
	}
	if response.Code == archivedCode {
		text = "the object is in an archive storage class; retrieve it first, for example with aws s3api restore-object"
	}
	if response.Code != "" {
		text = response.Code + ": " + text
	}
	text = strings.Join(strings.Fields(b.keys.redact(text)), " ")
	text = strings.ToValidUTF8(text[:min(len(text), longestMessage)], "")
	return fmt.Errorf("%s %s/%s at %s: %s", action, b, key, b.at.endpoint.Host, text)
}
