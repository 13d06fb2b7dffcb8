// Package transaction implements the built-in kind that changes several grains atomically.
// It is part of Quern's engine; programs do not import it.
package transaction

import (
	"cmp"
	"errors"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/grains/lock"
	"github.com/quern-io/quern/grains/mapentry"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Kind is the kind of transactions. Its grains have no state, because its commands consist of
// steps on other grains.
type Kind struct{}

// Name implements kind.Kind.
func (Kind) Name() string { return "transaction" }

// New implements kind.Kind.
func (Kind) New() kind.State { return kind.Stateless{} }

// Compose implements kind.Composer.
func (Kind) Compose(command, reply proto.Message) ([]kind.Step, error) {
	q, ok := command.(*quernv1.TransactionServiceCommitRequest)
	a, okReply := reply.(*quernv1.TransactionServiceCommitResponse)
	if !ok || !okReply {
		return nil, failure.New(failure.UnknownMethod, "unsupported command %T with reply %T for a transaction", command, reply)
	}
	if err := checkTransaction(q); err != nil {
		return nil, err
	}
	c := composition{guard: guardOf(q.GetGuard()), steps: make([]kind.Step, 0, len(q.GetConditions())+len(q.GetOperations()))}
	for i, condition := range q.GetConditions() {
		if !c.condition(condition) {
			return nil, failure.New(failure.InvalidField, "conditions[%d] is empty or has a type that this node does not support", i)
		}
	}
	a.Results = make([]*quernv1.TransactionResult, len(q.GetOperations()))
	results := make([]quernv1.TransactionResult, len(q.GetOperations()))
	for i, operation := range q.GetOperations() {
		r := &results[i]
		a.Results[i] = r
		if call := operation.GetCall(); call != nil {
			if err := c.call(call, q.GetCallers(), r); err != nil {
				return nil, failure.New(failure.InvalidField, "operations[%d] %v", i, err)
			}
		} else if !c.counter(operation, r) && !c.entry(operation, r) {
			return nil, failure.New(failure.InvalidField, "operations[%d] is empty or has a type that this node does not support", i)
		}
		if c.once {
			return nil, failure.New(failure.InvalidField, "operations[%d] has its own idempotency key; set the key on the transaction instead", i)
		}
	}
	return c.steps, nil
}

func checkTransaction(q *quernv1.TransactionServiceCommitRequest) error {
	conditions, operations := len(q.GetConditions()), len(q.GetOperations())
	switch {
	case conditions+operations == 0:
		return failure.New(failure.InvalidField, "the transaction is empty")
	case conditions > grains.MaxTransactionSteps:
		return failure.New(failure.InvalidField, "too many conditions: %d, limit %d", conditions, grains.MaxTransactionSteps)
	case operations > grains.MaxTransactionSteps:
		return failure.New(failure.InvalidField, "too many operations: %d, limit %d", operations, grains.MaxTransactionSteps)
	}
	if n := q.SizeVT(); n > grains.MaxTransactionBytes {
		return failure.New(failure.Limit, "transaction too large: %d bytes, limit %d; %s", n, grains.MaxTransactionBytes, kind.EncodedSizes)
	}
	return nil
}

// composition collects the steps of a transaction.
type composition struct {
	steps []kind.Step
	guard *handles.Guard // the transaction's guard, used for operations that have none of their own
	once  bool           // some operation has its own idempotency key
}

func guardOf(g *quernv1.Guard) *handles.Guard {
	if g == nil {
		return nil
	}
	return &handles.Guard{Lock: g.GetLock(), Token: g.GetToken()}
}

func (c *composition) condition(condition *quernv1.TransactionCondition) bool {
	var step kind.Step
	switch q := condition.GetCondition().(type) {
	case *quernv1.TransactionCondition_Counter:
		step = kind.Step{Kind: counter.Kind{}.Name(), Key: q.Counter.GetKey(), Command: q.Counter}
	case *quernv1.TransactionCondition_Map:
		step = kind.Step{Kind: mapentry.Kind{}.Name(), Key: q.Map.GetKey(), Command: q.Map}
	case *quernv1.TransactionCondition_Lock:
		step = kind.Step{Kind: lock.Kind{}.Name(), Key: q.Lock.GetKey(), Command: q.Lock}
	default:
		return false
	}
	c.steps = append(c.steps, step)
	return true
}

// command is a request that addresses one key.
type command interface {
	proto.Message
	GetKey() string
}

// write is a request that can change a state.
type write interface {
	command
	GetIdempotencyKey() string
	GetGuard() *quernv1.Guard
}

// write adds a step that can change a state.
func (c *composition) write(kindName string, q write, reply proto.Message) {
	guard := cmp.Or(guardOf(q.GetGuard()), c.guard)
	c.once = c.once || q.GetIdempotencyKey() != ""
	c.steps = append(c.steps, kind.Step{Kind: kindName, Key: q.GetKey(), Guard: guard, Command: q, Reply: reply})
}

// read adds a read-only step. Its command must not include the guard, which is no part of the request's hash.
func (c *composition) read(kindName string, q command, own *quernv1.Guard, reply proto.Message) {
	c.steps = append(c.steps, kind.Step{Kind: kindName, Key: q.GetKey(), ReadGuard: c.readGuard(own), Command: q, Reply: reply})
}

// readGuard returns the guard of a read whose own guard may be nil. An empty one exempts the read.
func (c *composition) readGuard(own *quernv1.Guard) *handles.Guard {
	if own != nil && own.GetLock() == "" && own.GetToken() == 0 {
		return nil
	}
	return cmp.Or(guardOf(own), c.guard)
}

// shortReply is the size up to which the encoded reply of a call needs no allocation of its own.
const shortReply = 32

// call adds a call of a user-defined kind, and links its result into r.
func (c *composition) call(q *quernv1.TransactionCall, callers []*quernv1.GrainCaller, r *quernv1.TransactionResult) error {
	switch {
	case strings.HasPrefix(q.GetMethod(), "$"):
		return errors.New("calls a built-in method, which cannot be part of a transaction")
	case q.Request != nil && q.GetJson() != "":
		return errors.New("has both json and request; set only one")
	}
	m := new(struct { // one allocation for all
		command quernv1.GrainCommand
		reply   quernv1.GrainReply
		result  quernv1.TransactionCallResult
		link    quernv1.TransactionResult_Call
		room    [shortReply]byte
	})
	m.reply.Reply = m.room[:0]
	command := &m.command
	command.Kind = q.GetKind()
	command.Key = q.GetKey()
	command.Method = q.GetMethod()
	command.Callers = callers
	command.Request, command.Strict = q.GetRequest(), q.GetStrict()
	if q.Request == nil {
		command.Request, command.Encoding = []byte(q.GetJson()), quernv1.Encoding_ENCODING_JSON
	}
	step := kind.Step{Kind: q.GetKind(), Key: q.GetKey(), ReadOnly: q.GetReadOnly(), Command: command, Reply: &m.reply, Call: &m.result}
	if q.GetReadOnly() {
		step.ReadGuard = c.readGuard(q.GetGuard())
	} else {
		step.Guard = cmp.Or(guardOf(q.GetGuard()), c.guard)
	}
	m.link.Call, r.Result = step.Call, &m.link
	c.steps = append(c.steps, step)
	return nil
}

// counter adds a counter operation and links its reply into r. It returns false if the argument is
// not a counter operation.
func (c *composition) counter(operation *quernv1.TransactionOperation, r *quernv1.TransactionResult) bool {
	kindName := counter.Kind{}.Name()
	switch q := operation.GetOperation().(type) {
	case *quernv1.TransactionOperation_CounterAdd:
		a := &quernv1.CounterServiceAddResponse{}
		r.Result = &quernv1.TransactionResult_CounterAdd{CounterAdd: a}
		c.write(kindName, q.CounterAdd, a)
	case *quernv1.TransactionOperation_CounterGet:
		a := &quernv1.CounterServiceGetResponse{}
		r.Result = &quernv1.TransactionResult_CounterGet{CounterGet: a}
		get := q.CounterGet
		if get.GetGuard() != nil {
			get = &quernv1.CounterServiceGetRequest{Key: get.GetKey()}
		}
		c.read(kindName, get, q.CounterGet.GetGuard(), a)
	case *quernv1.TransactionOperation_CounterSet:
		a := &quernv1.CounterServiceSetResponse{}
		r.Result = &quernv1.TransactionResult_CounterSet{CounterSet: a}
		c.write(kindName, q.CounterSet, a)
	case *quernv1.TransactionOperation_CounterGetAndSet:
		a := &quernv1.CounterServiceGetAndSetResponse{}
		r.Result = &quernv1.TransactionResult_CounterGetAndSet{CounterGetAndSet: a}
		c.write(kindName, q.CounterGetAndSet, a)
	case *quernv1.TransactionOperation_CounterCompareAndSet:
		a := &quernv1.CounterServiceCompareAndSetResponse{}
		r.Result = &quernv1.TransactionResult_CounterCompareAndSet{CounterCompareAndSet: a}
		c.write(kindName, q.CounterCompareAndSet, a)
	case *quernv1.TransactionOperation_CounterReset:
		a := &quernv1.CounterServiceResetResponse{}
		r.Result = &quernv1.TransactionResult_CounterReset{CounterReset: a}
		c.write(kindName, q.CounterReset, a)
	case *quernv1.TransactionOperation_CounterExpire:
		a := &quernv1.CounterServiceExpireResponse{}
		r.Result = &quernv1.TransactionResult_CounterExpire{CounterExpire: a}
		c.write(kindName, q.CounterExpire, a)
	default:
		return false
	}
	return true
}

// entry adds a map operation and links its reply into r. It returns false if the argument is not a
// map operation.
func (c *composition) entry(operation *quernv1.TransactionOperation, r *quernv1.TransactionResult) bool {
	kindName := mapentry.Kind{}.Name()
	switch q := operation.GetOperation().(type) {
	case *quernv1.TransactionOperation_MapPut:
		a := &quernv1.MapServicePutResponse{}
		r.Result = &quernv1.TransactionResult_MapPut{MapPut: a}
		c.write(kindName, q.MapPut, a)
	case *quernv1.TransactionOperation_MapGet:
		a := &quernv1.MapServiceGetResponse{}
		r.Result = &quernv1.TransactionResult_MapGet{MapGet: a}
		get := q.MapGet
		if get.GetGuard() != nil {
			get = &quernv1.MapServiceGetRequest{Key: get.GetKey()}
		}
		c.read(kindName, get, q.MapGet.GetGuard(), a)
	case *quernv1.TransactionOperation_MapDelete:
		a := &quernv1.MapServiceDeleteResponse{}
		r.Result = &quernv1.TransactionResult_MapDelete{MapDelete: a}
		c.write(kindName, q.MapDelete, a)
	case *quernv1.TransactionOperation_MapCompareAndSwap:
		a := &quernv1.MapServiceCompareAndSwapResponse{}
		r.Result = &quernv1.TransactionResult_MapCompareAndSwap{MapCompareAndSwap: a}
		c.write(kindName, q.MapCompareAndSwap, a)
	default:
		return false
	}
	return true
}
