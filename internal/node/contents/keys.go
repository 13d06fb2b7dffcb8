// Package contents gives operators access to what a cluster stores. It lists, reads, exports and
// compares keys, and it lists, retries and drops stuck messages. Any node answers for all shards.
//
// Most tests need a node, and are in internal/node/stuck_test.go and internal/test/e2e/keys*_test.go.
package contents

import (
	"cmp"
	"context"
	"slices"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

const (
	defaultPage = 1000
	// MaxPage is the largest number of keys on a page.
	MaxPage = 10_000
	// maxGetBytes limits the size of a GetKeys response, which must fit in a client's receive
	// limit. GetKeys reads keys in groups whose size is getTogether, which bounds the memory that
	// an oversized request can use.
	maxGetBytes = 8 << 20
	getTogether = 128
)

// Config connects a Service to its node.
type Config struct {
	Runtime   *actors.Runtime
	Batcher   invoke.Batcher // runs operations on the owners of their keys
	Kinds     []string       // the user-defined kinds
	Store     storage.Info
	StoreCopy func() (string, error)  // distinguishes a restored store from its original
	Now       func() time.Time        // the clock for grains; nil means time.Now
	View      func() *controller.View // nil for a standalone node
	// LocateStuck asks the owners of all shards which inboxes have stuck messages.
	LocateStuck func(context.Context) []*quernv1.StuckInboxes
}

// Service answers the requests. Its methods may be called concurrently.
type Service struct {
	cfg     Config
	uploads uploads
}

// New returns a Service, which needs neither a start nor a stop.
func New(cfg Config) *Service {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Service{cfg: cfg}
}

// ListKeys returns one page of the keys of a kind. It can fail with UNKNOWN_KIND, INVALID_FIELD or
// STORE_UNAVAILABLE.
func (s *Service) ListKeys(ctx context.Context, in *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error) {
	if err := checkPage(in.GetPrefix(), in.GetLimit(), MaxPage); err != nil {
		return nil, err
	}
	q := &actors.KeyQuery{Kind: in.GetKind(), Prefix: in.GetPrefix(), After: in.GetAfter(), Most: int(cmp.Or(in.GetLimit(), defaultPage))}
	if in.GetValues() {
		q.Get = valueOf(in.GetKind())
	}
	out := new(quernv1.KeyServiceListResponse)
	var keys slab[quernv1.ListedKey]
	hidesReceipts := in.GetKind() == handles.KindMap && !invoke.IsReceipt(in.GetPrefix())
	add := func(key string, value proto.Message) {
		if hidesReceipts && invoke.IsReceipt(key) {
			return
		}
		one := keys.next()
		list(one, key, value)
		if out.Keys == nil {
			out.Keys = make([]*quernv1.ListedKey, 0, q.Most)
		}
		out.Keys = append(out.Keys, one)
	}
	next, err := s.cfg.Runtime.ListKeys(ctx, q, add)
	if err == nil && hidesReceipts && invoke.IsReceipt(next) { // there may be millions, so skip them at once
		next = invoke.ReceiptPrefix + string(unicode.MaxRune)
		if len(out.GetKeys()) == 0 {
			q.After = next
			next, err = s.cfg.Runtime.ListKeys(ctx, q, add)
		}
	}
	if err == nil && in.GetValues() {
		err = s.cfg.Runtime.DescribeCollections(ctx, in.GetKind(), out.GetKeys())
	}
	if err != nil {
		return nil, err
	}
	out.Next = next
	return out, nil
}

// slab hands out many values from one allocation.
type slab[T any] struct{ free []T }

func (s *slab[T]) next() *T {
	if len(s.free) == 0 {
		s.free = make([]T, 128)
	}
	one := &s.free[0]
	s.free = s.free[1:]
	return one
}

// valueOf returns a function that builds the command and reply messages for reading a key's value.
// A command is valid only until the returned function is called again.
func valueOf(kind string) func(key string) (command, reply proto.Message) {
	if kind == handles.KindCounter { // counters are numerous and small, so avoid allocating for each
		command := new(quernv1.CounterServiceGetRequest)
		var replies slab[quernv1.CounterServiceGetResponse]
		return func(key string) (proto.Message, proto.Message) {
			command.Key = key
			return command, replies.next()
		}
	}
	return func(key string) (command, reply proto.Message) {
		op := getOf(kind, key)
		return op.Request, op.Reply
	}
}

// getOf returns the operation that reads the value of a key of the given kind.
func getOf(kind, key string) *handles.Operation {
	op := &handles.Operation{Key: key}
	switch kind {
	case handles.KindCounter:
		op.Method = invoke.CounterGet
		op.Request = &quernv1.CounterServiceGetRequest{Key: key}
		op.Reply = new(quernv1.CounterServiceGetResponse)
	case handles.KindMap:
		op.Method = invoke.MapGet
		op.Request = &quernv1.MapServiceGetRequest{Key: key}
		op.Reply = new(quernv1.MapServiceGetResponse)
	case handles.KindLock:
		op.Method = invoke.LockGet
		op.Request = &quernv1.LockServiceGetRequest{Key: key}
		op.Reply = new(quernv1.LockServiceGetResponse)
	default:
		op.Method, op.Reply = invoke.GrainRead, new(quernv1.GrainReply)
		op.Request = &quernv1.GrainCommand{Kind: kind, Key: key, Method: invoke.GrainState}
	}
	return op
}

// GetKeys reads the values of many keys, each from the node that owns the key. GetKeys returns the
// error of the first key that cannot be read, or LIMIT if the values are too large for one
// response. If the request asks for the entries of a collection, or for the outcome of a call,
// GetKeys returns that instead.
func (s *Service) GetKeys(ctx context.Context, in *quernv1.KeyServiceGetRequest) (*quernv1.KeyServiceGetResponse, error) {
	if in.GetCall() != "" {
		return s.getOutcome(ctx, in)
	}
	if in.GetEntries() != nil {
		return s.getEntries(ctx, in)
	}
	if len(in.GetKeys()) == 0 || len(in.GetKeys()) > MaxPage {
		return nil, failure.New(failure.InvalidField, "invalid number of keys: %d, want 1 to %d", len(in.GetKeys()), MaxPage)
	}
	out, size := new(quernv1.KeyServiceGetResponse), 0
	for keys := range slices.Chunk(in.GetKeys(), getTogether) {
		ops := make([]*handles.Operation, len(keys))
		for i, key := range keys {
			ops[i] = getOf(in.GetKind(), key)
		}
		s.cfg.Batcher.InvokeAll(ctx, ops)
		for _, op := range ops {
			if op.Err != nil {
				return nil, op.Err
			}
			one := new(quernv1.ListedKey)
			list(one, op.Key, op.Reply)
			out.Keys = append(out.Keys, one)
			size += proto.Size(one)
			if size > maxGetBytes {
				return nil, failure.New(failure.Limit, "the values of the first %d keys exceed the limit of %d bytes; request fewer keys", len(out.GetKeys()), maxGetBytes)
			}
		}
	}
	if err := s.cfg.Runtime.DescribeCollections(ctx, in.GetKind(), out.GetKeys()); err != nil {
		return nil, err
	}
	return out, nil
}

// getOutcome returns the outcome of a call to one grain.
func (s *Service) getOutcome(ctx context.Context, in *quernv1.KeyServiceGetRequest) (*quernv1.KeyServiceGetResponse, error) {
	if len(in.GetKeys()) != 1 || in.GetEntries() != nil {
		return nil, failure.New(failure.InvalidField, "a request for the outcome of a call must have exactly one grain key, and must not ask for entries")
	}
	outcome, err := s.cfg.Runtime.Outcome(ctx, in.GetKind(), in.GetKeys()[0], in.GetCall())
	if err != nil {
		return nil, err
	}
	return &quernv1.KeyServiceGetResponse{Call: outcome}, nil
}

// getEntries returns a page of a collection of one grain.
func (s *Service) getEntries(ctx context.Context, in *quernv1.KeyServiceGetRequest) (*quernv1.KeyServiceGetResponse, error) {
	if len(in.GetKeys()) != 1 {
		return nil, failure.New(failure.InvalidField, "a request for the entries of a collection has %d grain keys; it must have exactly one", len(in.GetKeys()))
	}
	key, q := in.GetKeys()[0], proto.CloneOf(in.GetEntries())
	if err := cmp.Or(keyspace.Check(key), checkPage("", q.GetLimit(), MaxPage)); err != nil {
		return nil, err
	}
	q.Limit = cmp.Or(q.GetLimit(), defaultPage)
	page, err := s.cfg.Runtime.ListEntries(ctx, in.GetKind(), key, q)
	if err != nil {
		return nil, err
	}
	return &quernv1.KeyServiceGetResponse{Entries: page}, nil
}

// list stores a key, and the value from reply, in the given ListedKey.
func list(one *quernv1.ListedKey, key string, reply proto.Message) {
	one.Key = key
	switch value := reply.(type) {
	case *quernv1.CounterServiceGetResponse:
		one.Value = &quernv1.ListedKey_Counter{Counter: value}
	case *quernv1.MapServiceGetResponse:
		one.Value = &quernv1.ListedKey_Map{Map: value}
	case *quernv1.LockServiceGetResponse:
		one.Value = &quernv1.ListedKey_Lock{Lock: value}
	case *quernv1.GrainReply:
		one.Value = &quernv1.ListedKey_Grain{Grain: string(value.GetReply())}
		one.ExpiresAtMs = value.GetExpiresAtMs()
	}
}
