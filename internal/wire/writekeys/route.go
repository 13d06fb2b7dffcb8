package writekeys

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/values/jsonvalue"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// route is a request to a program's own route, whose client has sent an idempotency key.
type route struct {
	path, key string
	writes    Sequence
}

// The numbering is not a part of the call's Info, which travels on to handlers and messages.
type routeKey struct{}

// ForRoute returns a context whose writes get idempotency keys that are derived from the key of a client's request. The
// context must count its writes; see [callinfo.CountWrites]. The body is valid JSON, or empty.
//
// The query and the body are not a part of those keys, but of the writes' hashes. Otherwise a client could send one key with
// several requests, and a write that they have in common, such as a payment, would be made only for the first.
func ForRoute(ctx context.Context, path, query, key string, body []byte) context.Context {
	body, _ = jsonvalue.Normal(jsonvalue.Canonical(body))
	sum := sha256.Sum256(append(fmt.Appendf(nil, "%x %x ", key, query), body...))
	info := callinfo.From(ctx).Copy()
	info.Route = binary.BigEndian.Uint64(sum[:])
	return context.WithValue(callinfo.With(ctx, &info), routeKey{}, &route{path: path, key: key})
}

// Begin reports the start of operations to a context that counts writes, and gives them their keys if it comes from
// [ForRoute]. The caller must call end once each operation has its result in the field Err.
func Begin(ctx context.Context, ops []*invoke.Operation) (end func()) {
	info := callinfo.From(ctx)
	r, _ := ctx.Value(routeKey{}).(*route)
	writes := make([]bool, len(ops)) // an invoker may change the method of an operation
	named := make([]Write, len(ops))
	for i, op := range ops {
		writes[i] = op.Method.Write
		info.BeginCall(writes[i])
		if r != nil && needsKey(op) {
			named[i] = r.name(info.UserName(), op)
		}
	}
	return func() {
		for i, op := range ops {
			if named[i].Number > 0 && r.end(named[i], op) {
				continue // the write of the earlier try stays in the count
			}
			info.EndCall(writes[i], op.Err)
		}
	}
}

// Invoke runs one operation between [Begin] and its end.
func Invoke(ctx context.Context, op *invoke.Operation, run func(context.Context, *invoke.Operation) error) error {
	end := Begin(ctx, []*invoke.Operation{op})
	op.Err = run(ctx, op)
	end()
	return op.Err
}

// needsKey reports whether an operation could be applied twice. The owner or the token identifies a request to a lock.
func needsKey(op *invoke.Operation) bool {
	_, takesKey := op.Request.(interface{ GetIdempotencyKey() string })
	return takesKey && op.Method.Write && op.IdempotencyKey == "" && op.Method.Kind != invoke.KindLock && !IsSnapshot(op)
}

// keptPrefix is the length of the start of a client's key that a derived key repeats. Many keys begin with the time, so
// that the latest results of a grain are stored together.
const keptPrefix = 12

// name gives a write its idempotency key. Stored results have such keys, so the derivation must not change.
func (r *route) name(user string, op *invoke.Operation) Write {
	w := r.writes.Next(fmt.Sprintf("%s/%s of %q", op.Kind(), methodOf(op), op.Key), op)
	sum := sha256.Sum256(fmt.Appendf(nil, "%x %x %x %x %x %x %d", r.key, user, r.path, op.Kind(), op.Key, methodOf(op), w.Number))
	prefix := strings.ToValidUTF8(r.key[:min(len(r.key), keptPrefix)], "")
	setKey(op, prefix+base64.RawURLEncoding.EncodeToString(sum[:18])+callinfo.RouteMark)
	return w
}

// end takes the key from a write that has ended, and reports whether an earlier try has used it for another request.
func (r *route) end(w Write, op *invoke.Operation) (differs bool) {
	if r.writes.End(w, op.Err) {
		setKey(op, "") // the route may use the request again
	}
	op.IdempotencyKey = "" // after any other error, the shard may still be using the request
	if !errors.Is(op.Err, failure.IDReused) {
		return false
	}
	op.Err = failure.New(failure.IDReused, "an earlier request with the same Idempotency-Key was different, or has made a different write %s; a client must send a new key "+
		"with each new request, and a route whose writes depend on the time, on random numbers or on reads must give them their own keys with IdempotencyKey", w.Group)
	return true
}

func methodOf(op *invoke.Operation) string {
	if q, ok := op.Request.ProtoReflect().Interface().(*quernv1.GrainCommand); ok {
		return q.GetMethod()
	}
	return op.Method.Name
}

func setKey(op *invoke.Operation, key string) {
	op.IdempotencyKey = key
	wire.SetIdempotencyKey(op.Request, key)
}
