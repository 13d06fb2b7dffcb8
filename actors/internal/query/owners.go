package query

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// responseBytes limits the size of an owner's response, but a response may exceed the limit by one
	// record. requestKeys limits the number of keys in a request.
	responseBytes = 1 << 20
	requestKeys   = 512
	// firstRecords is the number of records in a scan's first request. Most scans need only a few
	// records.
	firstRecords = 64
	// retryInterval is the interval between retries while a shard is changing owners.
	retryInterval = 20 * time.Millisecond
)

// OwnerReader is a storage.Surveyor that reads each shard from its owner. Its methods may be called concurrently.
type OwnerReader struct {
	// Send passes a request to the owner of its shard, which calls [Answer].
	Send func(context.Context, *quernv1.PeerServiceReadRequest) (*quernv1.PeerServiceReadResponse, error)
	// Stopped returns a channel that is closed when the node has stopped.
	Stopped func() <-chan struct{}
}

// Read implements storage.Reader.
func (r OwnerReader) Read(ctx context.Context, shard uint32, keys [][]byte, found func(i int, value []byte)) error {
	for i := 0; i < len(keys); {
		out, err := r.ask(ctx, &quernv1.PeerServiceReadRequest{Shard: shard, Keys: keys[i:min(len(keys), i+requestKeys)]})
		if err != nil {
			return err
		}
		for _, record := range out.GetRecords() {
			if !record.GetDeleted() {
				found(i, record.GetValue())
			}
			i++
		}
	}
	return nil
}

// Scan implements storage.Reader.
func (r OwnerReader) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return r.scan(ctx, &quernv1.PeerServiceReadRequest{Shard: shard, From: from, To: to}, yield)
}

// ScanBackward implements storage.Reader.
func (r OwnerReader) ScanBackward(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return r.scan(ctx, &quernv1.PeerServiceReadRequest{Shard: shard, From: from, To: to, Backward: true}, yield)
}

func (r OwnerReader) scan(ctx context.Context, in *quernv1.PeerServiceReadRequest, yield func(key, value []byte) bool) error {
	for in.Limit = firstRecords; ; in.Limit = min(4*in.GetLimit(), responseBytes) {
		out, err := r.ask(ctx, in)
		if err != nil {
			return err
		}
		var last []byte
		for _, record := range out.GetRecords() {
			last = record.GetKey()
			if !yield(last, record.GetValue()) {
				return nil
			}
		}
		switch {
		case !out.GetMore():
			return nil
		case in.GetBackward():
			in.To = last
		default:
			in.From = append(bytes.Clone(last), 0)
		}
	}
}

// ask sends a request to the shard's owner. If the shard is moving, ask retries for up to
// host.ReadTimeout.
func (r OwnerReader) ask(ctx context.Context, in *quernv1.PeerServiceReadRequest) (*quernv1.PeerServiceReadResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	retry := time.NewTicker(retryInterval)
	defer retry.Stop()
	for {
		out, err := r.Send(ctx, in)
		if e, ok := errors.AsType[*failure.Error](err); !ok || !e.Retryable() {
			return out, err
		}
		select {
		case <-retry.C:
		case <-ctx.Done():
			return nil, host.Unreadable(err)
		case <-r.Stopped():
			return nil, host.ErrStopping
		}
	}
}
