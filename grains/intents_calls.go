package grains

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/shape"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/writekeys"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file describes the calls of a run for its intent log; see intents.go.

// A question identifies what a run has observed: a clock, or the hash of a read. The hash covers the read's fencing
// token, so a run that has taken its lock again gets no old reply. It also covers the type of the reply, so a program
// never decodes a reply that was logged with another type, and the check of types need not know the log.
type question [8]byte

// The questions that are no reads.
var (
	askNow   = question{1}
	askStart = question{2}
)

// clock returns the time that a run is told, in Unix milliseconds, given the present one.
func (in *intents) clock(q question, now int64) int64 {
	if in.log == nil {
		return now
	}
	if logged := in.recall(q, nil); len(logged) == 8 {
		return int64(binary.BigEndian.Uint64(logged))
	}
	in.observe(q, binary.BigEndian.AppendUint64(nil, uint64(now)))
	return now
}

// The result of a read begins with one of these bytes.
const (
	resultReply = 'a' // the reply follows
	resultError = 'e' // a quern.store.v1.Refusal follows
)

// read performs an operation that changes nothing by calling send, unless the pass gets its logged result.
func (t *innerCalls) read(ctx context.Context, to handles.Invoker, op *handles.Operation, send func() error) error {
	if err := t.intents.noteCall(); err != nil {
		return err
	}
	q, ok := t.noteQuestion(op)
	if !ok {
		return send()
	}
	asked := t.grainsOf(op)
	if logged := t.intents.recall(q, asked); logged != nil {
		return restoreResult(logged, op.Reply)
	}
	request := op.Request
	if command := encodedCommand(request); command != nil {
		command.BinaryReply = false // results are compared, so every node must give the same bytes
		request = command
	}
	t.intents.keepProbe(q, asked, to, op, request)
	err := send()
	if err == nil || (writekeys.IsResult(err) && !op.Method.Write && ctx.Err() == nil) {
		t.intents.observe(q, encodeResult(op.Reply, err))
	}
	return err
}

// noteQuestion is like questionOf, and also lets the runtime see whether the run polls. Reads that have no question
// count as the same if they have the same method and key.
func (t *innerCalls) noteQuestion(op *handles.Operation) (_ question, ok bool) {
	q, ok := t.questionOf(op)
	if ok {
		t.run.NoteQuestion(binary.LittleEndian.Uint64(q[:]))
	} else {
		t.run.NoteQuestion(maphash.Comparable(questionSeed, [...]string{op.Method.Procedure, op.Key}))
	}
	return q, ok
}

var questionSeed = maphash.MakeSeed()

// encodeResult returns the result of a read, or nil if it cannot be kept.
func encodeResult(reply proto.Message, err error) []byte {
	first := byte(resultReply)
	if e, failed := errors.AsType[*failure.Error](err); failed {
		first = resultError
		reply = &storev1.Refusal{Reason: e.Reason.String(), Message: e.Message, Name: string(e.Refusal()), Details: tag.Details(e)}
	}
	if proto.Size(reply) > maxObservedBytes {
		return nil
	}
	result, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend([]byte{first}, reply)
	if err != nil {
		return nil
	}
	return result
}

// restoreResult fills in the reply of a read, or returns its error.
func restoreResult(result []byte, reply proto.Message) error {
	var r storev1.Refusal
	if result[0] == resultError {
		reply = &r
	}
	if err := proto.Unmarshal(result[1:], reply); err != nil {
		return failure.Wrap(err, failure.Internal, "cannot decode the reply that an earlier run got")
	}
	switch reason, _ := failure.ParseReason(r.GetReason()); {
	case result[0] != resultError:
		return nil
	case reason == failure.Refused:
		return hidden.Of[failure.Error]().Restore(failure.Refusal(r.GetName()), r.GetMessage(), r.GetDetails())
	default:
		return tag.Restore(&failure.Error{Reason: reason, Message: r.GetMessage()}, r.GetDetails())
	}
}

// questionOf returns the question of a read, and reports whether its result may be replayed.
func (t *innerCalls) questionOf(op *handles.Operation) (_ question, ok bool) {
	if t.intents.log == nil || op.Method.Waits {
		return question{}, false
	}
	b := appendField(make([]byte, 0, 256), op.Method.Procedure)
	if op.Info != nil && op.Info != &t.own { // the handler has chosen the user
		b = appendField(b, op.Info.UserName())
	}
	request := op.Request
	switch op.Method.Kind {
	case handles.KindCounter, handles.KindMap:
	case invoke.KindGrain:
		q := encodedCommand(request)
		m := t.findRead(q.GetKind(), q.GetMethod())
		if typed, isTyped := request.(*callRequest); isTyped {
			m = typed.of
		}
		if m == nil {
			return question{}, false
		}
		b = m.replies.appendType(b)
		request = &command{Kind: t.storedName(q.GetKind()), Key: q.GetKey(), Method: q.GetMethod(), Request: q.GetRequest(), Encoding: q.GetEncoding(), Guard: q.GetGuard()}
	case handles.KindTransaction:
		snapshot, _ := writekeys.Unsigned(request).(*quernv1.TransactionServiceCommitRequest)
		for _, o := range snapshot.GetOperations() {
			if call := o.GetCall(); call != nil {
				m := t.findRead(call.GetKind(), call.GetMethod())
				if m == nil {
					return question{}, false
				}
				b = m.replies.appendType(b)
				call.Kind = t.storedName(call.GetKind())
			}
		}
		request = snapshot
	default: // a lock, or a query
		return question{}, false
	}
	b, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(b, request)
	sum := sha256.Sum256(b)
	return question(sum[:]), err == nil
}

// appendType appends what identifies the current type.
func (v *versions) appendType(b []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(b, v.version), v.outline())
}

// outlineHash returns a hash of the names and types of a coder's fields.
func outlineHash(c *coder) uint64 {
	if c.message {
		return digest(fmt.Append(nil, shape.OfMessage(c.newMessage().ProtoReflect().Descriptor(), true)))
	}
	return digest(fmt.Append(nil, c.plan.Shape(true)))
}

// findKind returns the kind of the program that has a name or had it, or nil.
func (t *innerCalls) findKind(name string) *Kind {
	if at := slices.IndexFunc(t.program, func(k *Kind) bool { return string(k.name) == name || string(k.stored) == name }); at >= 0 {
		return t.program[at]
	}
	return nil
}

// findRead returns a read method of the program, or nil.
func (t *innerCalls) findRead(of, name string) *method {
	if k := t.findKind(of); k != nil {
		if at := slices.IndexFunc(k.reads, func(m *method) bool { return m.name == name }); at >= 0 {
			return k.reads[at]
		}
	}
	return nil
}

// storedName returns the name of a kind that stays the same if a deployment renames the kind.
func (t *innerCalls) storedName(of string) string {
	if k := t.findKind(of); k != nil {
		return string(k.stored)
	}
	return of
}

// grainsOf returns the grains of a read, by the stored names of their kinds.
func (t *innerCalls) grainsOf(op *handles.Operation) (all []kind.Address) {
	snapshot, ok := op.Request.(*quernv1.TransactionServiceCommitRequest)
	if !ok {
		return []kind.Address{{Kind: t.storedName(op.Kind()), Key: op.Key}}
	}
	for _, o := range snapshot.GetOperations() {
		of, key := grainOf(o)
		all = append(all, kind.Address{Kind: t.storedName(of), Key: key})
	}
	return all
}

// writesOf returns one write for each grain that an operation may change. The operation has the given idempotency key.
func (t *innerCalls) writesOf(op *handles.Operation, idempotencyKey string) (writes []kind.Write) {
	switch q := op.Request.(type) {
	case *quernv1.CounterServiceAddManyRequest:
		for _, key := range q.GetKeys() {
			writes = append(writes, kind.Write{Kind: handles.KindCounter, Key: key, IdempotencyKey: idempotencyKey})
		}
	case *quernv1.TransactionServiceCommitRequest:
		for _, o := range q.GetOperations() {
			if writekeys.IsWrite(o) {
				of, key := grainOf(o)
				writes = append(writes, kind.Write{Kind: t.storedName(of), Key: key, IdempotencyKey: idempotencyKey + " at " + op.Key})
			}
		}
	default:
		writes = append(writes, kind.Write{Kind: t.storedName(op.Kind()), Key: op.Key, IdempotencyKey: idempotencyKey})
	}
	return writes
}

// hashOfWrite returns the hash of a write's request, apart from what may differ between its tries.
func hashOfWrite(op *handles.Operation) requestHash {
	request := writekeys.Unsigned(op.Request)
	invoke.ClearTokens(request)
	encoded, _ := proto.MarshalOptions{Deterministic: true}.Marshal(request) // the write itself reports any error
	sum := sha256.Sum256(encoded)
	return requestHash(sum[:])
}

// resultsOf returns the result of each of the n writes of an operation that has ended with err.
func resultsOf(op *handles.Operation, n int, err error) []error {
	results := slices.Repeat([]error{err}, n)
	if a, ok := op.Reply.(*quernv1.CounterServiceAddManyResponse); ok && err == nil {
		for _, f := range a.GetFailures() {
			if i := int(f.GetIndex()); i < n {
				results[i] = invoke.AddFailed(f)
			}
		}
	}
	return results
}

// grainOf returns the kind and the key of an operation in a transaction.
func grainOf(o *quernv1.TransactionOperation) (of, key string) {
	if call := o.GetCall(); call != nil {
		return call.GetKind(), call.GetKey()
	}
	for field, value := range o.ProtoReflect().Range { // the only field has a name such as counter_add
		of, _, _ = strings.Cut(string(field.Name()), "_")
		if q, ok := value.Message().Interface().(interface{ GetKey() string }); ok {
			key = q.GetKey()
		}
	}
	return of, key
}
