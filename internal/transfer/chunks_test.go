package transfer

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// joining is a node that joins the chunks of one state. Before each request, it calls mishap.
type joining struct {
	Target

	mishap   func(*joining)
	requests int
	received []byte
	stored   []byte
}

func (j *joining) Invoke(_ context.Context, op *handles.Operation) error {
	j.requests++
	j.mishap(j)
	request, _ := op.Request.(*quernv1.TransferServiceImportRequest)
	chunk := request.GetKeys()[0]
	j.received = append(j.received, chunk.GetState()...)
	if chunk.GetMore() {
		return nil
	}
	whole := j.received
	j.received = nil
	if len(whole) != int(chunk.GetStateSize()) {
		return failure.New(failure.Moving, "part of the state is missing")
	}
	j.stored = whole
	return nil
}

func TestChunksNameTheirUpload(t *testing.T) {
	t.Parallel()
	record := &quernv1.KeyRecord{Key: "k", State: make([]byte, batchBytes+1)}
	chunks, others := chunksOf(record), chunksOf(record)
	for n, chunk := range chunks {
		if id := chunk.GetUploadId(); id != chunks[0].GetUploadId() || id == others[n].GetUploadId() {
			t.Errorf("chunk %d has the ID %q, want one that only the chunks of its upload share", n, id)
		}
	}
}

func TestLostChunksAreSentAgain(t *testing.T) {
	t.Parallel()
	state := bytes.Repeat([]byte("abc"), batchBytes)
	record := &quernv1.KeyRecord{Key: "k", State: state}
	for name, test := range map[string]struct {
		mishap func(*joining)
		want   error
	}{
		"lost once": {mishap: func(j *joining) {
			if j.requests == 2 {
				j.received = nil
			}
		}},
		"received twice": {mishap: func(j *joining) {
			if j.requests == 2 {
				j.received = append(j.received, j.received...)
			}
		}},
		"lost twice, in long outages": {mishap: func(j *joining) {
			if j.requests == 2 || j.requests == 6 {
				j.received = nil
				time.Sleep(time.Minute)
			}
		}},
		"always lost": {mishap: func(j *joining) { j.received = nil }, want: failure.Moving},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				imported, replaced := &joining{mishap: test.mishap}, &joining{mishap: test.mishap}
				importer := Importer{Target: imported}
				replacement := Replacement{Target: replaced, Timeout: time.Second}
				for node, err := range map[*joining]error{
					imported: importer.writeChunks(t.Context(), "Room", 1, record, false),
					replaced: replacement.writeRecord(t.Context(), record),
				} {
					if !errors.Is(err, test.want) || bytes.Equal(node.stored, state) != (err == nil) {
						t.Errorf("stored %d of %d bytes, %v; want %v", len(node.stored), len(state), err, test.want)
					}
				}
			})
		})
	}
}
