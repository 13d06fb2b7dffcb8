package s3

import (
	"context"

	"github.com/minio/minio-go/v7"
)

// archivedCode is the server's error for a read of an archived object.
const archivedCode = "InvalidObjectState"

// listedSize returns the size that List reports for an object, and remembers the object if its storage
// class does not show whether it can be read.
func (b *Bucket) listedSize(o *minio.ObjectInfo) int64 {
	switch o.StorageClass {
	case "GLACIER", "DEEP_ARCHIVE": // even if a copy has been retrieved, because that copy expires
		return -1
	case "", "STANDARD", "STANDARD_IA", "ONEZONE_IA", "GLACIER_IR":
	default:
		b.doubtful.Store(o.Key, nil)
	}
	return o.Size
}

// Archived reports whether an object is in an archive although List has returned its size, as happens
// in the class INTELLIGENT_TIERING. For the common classes, Archived sends no request.
func (b *Bucket) Archived(ctx context.Context, key string) (bool, error) {
	if _, doubtful := b.doubtful.Load(b.fullKey(key)); !doubtful {
		return false, nil
	}
	var firstByte minio.GetObjectOptions
	firstByte.Set("Range", "bytes=0-0")
	content, _, _, err := b.client.GetObject(ctx, b.at.Bucket, b.fullKey(key), firstByte)
	if err == nil {
		return false, content.Close()
	}
	if minio.ToErrorResponse(err).Code == archivedCode {
		return true, nil
	}
	return false, b.explain(ctx, "read", key, err)
}
