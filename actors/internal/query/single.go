package query

import (
	"context"
	"encoding/json"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file has the reads of a single grain.

// ExportKey calls yield for each part that an export has for one key of the kind k, apart from the messages
// that are in transit.
func (s *Scanner) ExportKey(ctx context.Context, k Kind, key string, yield func(*quernv1.KeyRecord) error) error {
	p := &exporter{s: s, q: &quernv1.TransferServiceExportRequest{Parts: true}, name: k.Name(), kind: &k}
	part := &quernv1.KeyRecord{Key: key}
	rest, err := p.readKey(ctx, part)
	for err == nil {
		more := part.GetMore()
		if err = yield(part); err != nil || !more {
			break
		}
		part, err = p.readPart(ctx, rest)
	}
	return err
}

// Upgraded returns a stored state of a user-defined kind as JSON in the node's version, or "" if the kind
// cannot read the state. It fails with HANDLER_FAILED if the program's code does not return.
func (s *Scanner) Upgraded(ctx context.Context, k Kind, key string, state []byte) (string, error) {
	q := &Query{Get: func(key string) (command, reply proto.Message) {
		return &quernv1.GrainCommand{Kind: k.Name(), Key: key, Method: invoke.GrainState}, new(quernv1.GrainReply)
	}}
	ev := s.newEvaluator(k)
	value, _ := s.valueOf(ctx, ev, &entry{key: key, state: state}, q)
	if ev.abandoned {
		return "", failure.New(failure.HandlerFailed, "the kind's Upgrade function or an unmarshaler has not returned")
	}
	reply, _ := value.(*quernv1.GrainReply)
	if !json.Valid(reply.GetReply()) || !utf8.Valid(reply.GetReply()) {
		return "", nil
	}
	return string(reply.GetReply()), nil
}

// ShowEntry returns the key and the value of a stored entry as JSON.
func ShowEntry(k Kind, h *record.Head, key, stored []byte) (shownKey, value string, err error) {
	e, err := exportEntry(&k, h, key, stored)
	if err != nil {
		return "", "", err
	}
	return e.GetKey(), shownValue(e), nil
}
