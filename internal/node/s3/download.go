package s3

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/minio/minio-go/v7"
)

const (
	// resumeAfter is how long a download may receive nothing before it continues on another connection.
	resumeAfter = 10 * time.Second
	// resumptions is how often in a row a download is resumed without receiving a byte.
	resumptions = 8
)

// download reads an object, and continues where it was if the connection breaks. No object is ever replaced.
type download struct {
	ctx    context.Context
	bucket *Bucket
	key    string
	// offset is that of the next byte. end is the offset after the last one that is needed, or 0 for all.
	offset, end int64

	// body is the current response, of which skip bytes precede the offset. cancel ends its request.
	body   io.ReadCloser
	skip   int64
	cancel context.CancelFunc
}

// open requests the rest of the object.
func (d *download) open() error {
	var options minio.GetObjectOptions
	switch {
	case d.end > 0:
		options.Set("Range", fmt.Sprintf("bytes=%d-%d", d.offset, d.end-1))
	case d.offset > 0:
		options.Set("Range", fmt.Sprintf("bytes=%d-", d.offset))
	}
	b := d.bucket
	ctx, cancel := context.WithCancel(d.ctx)
	body, _, header, err := b.client.GetObject(ctx, b.at.Bucket, b.fullKey(d.key), options)
	if err != nil {
		cancel()
		return b.explain(d.ctx, "read", d.key, err)
	}
	d.body, d.cancel = body, cancel
	d.skip = 0
	if header.Get("Content-Range") == "" { // a server or a proxy may ignore the range
		d.skip = d.offset
	}
	return nil
}

func (d *download) Read(p []byte) (int, error) {
	for failures := 0; ; failures++ {
		n, err := d.receive(p)
		d.offset += int64(n)
		if err == nil || errors.Is(err, io.EOF) {
			return n, err
		}
		if n == 0 && failures == resumptions {
			return 0, d.bucket.explain(d.ctx, "read", d.key, fmt.Errorf("the download keeps breaking off or stalling: %w", err))
		}
		_ = d.Close() // it has already failed
		if err := backOff(d.ctx, failures); err != nil {
			return n, err
		}
		if err := d.open(); err != nil || n > 0 {
			return n, err
		}
	}
}

// receive reads from the current response.
func (d *download) receive(p []byte) (int, error) {
	stalled := time.AfterFunc(resumeAfter, d.cancel)
	defer stalled.Stop()
	for d.skip > 0 {
		n, err := io.CopyN(io.Discard, d.body, min(d.skip, 32<<10))
		if err != nil {
			return 0, err
		}
		d.skip -= n
		stalled.Reset(resumeAfter)
	}
	return d.body.Read(p)
}

func (d *download) Close() error {
	defer d.cancel()
	return d.body.Close()
}
