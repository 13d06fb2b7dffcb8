package kind

import (
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Composer is a Kind whose commands run on other grains, atomically. A
// Composer's own grains have no state; they only hold the results that are kept under idempotency
// keys.
type Composer interface {
	Kind
	// Compose splits a command into steps, and makes each step's empty reply a part of the
	// command's reply. Compose returns a *failure.Error if the command is malformed. It must not
	// retain its arguments. It may be called concurrently. Compose may also be called again for
	// the same command, with an empty reply.
	Compose(command, reply proto.Message) ([]Step, error)
}

// Gatherer is a Composer whose steps are independent: a step that fails does not affect the
// others.
type Gatherer interface {
	Composer
	// Gather copies the result of each step from the step's Reply or Err field into the command's
	// reply.
	Gather(steps []Step, reply proto.Message)
}

// Step is the part of a [Composer]'s command that runs on one grain.
type Step struct {
	Kind, Key string
	// Guard is the fencing token under which the step writes, and ReadGuard the one under which it only reads. At
	// least one of them is nil.
	Guard, ReadGuard *handles.Guard
	// Command is passed to the grain's Apply. If Reply is nil, Command is a condition and is
	// passed to [Checker.Check] instead. Conditions come before all other steps.
	Command, Reply proto.Message
	// Call is set if the step calls a user-defined kind, with a GrainCommand and a GrainReply. It is
	// the step's part of the command's reply; see [Step.SetResult].
	Call *quernv1.TransactionCallResult
	// ReadOnly forbids the call to change its grain.
	ReadOnly bool
	// Imported is the record that the step imports, or nil if the step is not an import.
	Imported *quernv1.KeyRecord
	// Err is the error of a [Gatherer]'s step that failed.
	Err error
	// Invalid is set by the runtime. It fails a transaction before any step runs, unless that has a stored result.
	Invalid error
	// Request is set by the runtime if it has decoded the call's request for its hash; see Turn.Request.
	Request Request

	// KindIndex and Grain are reserved for the runtime, which looks up Kind and Key and stores the
	// results in these two fields. Keeping the results in the Step saves an allocation per
	// command.
	KindIndex int
	Grain     any
}

// Guarded reports whether the step needs the fencing tokens of its grain.
func (st *Step) Guarded() bool { return st.Guard != nil || st.ReadGuard != nil }

// SetResult copies the reply of a call into Call. The reply's type has the given version.
func (st *Step) SetResult(version uint32) {
	command, _ := st.Command.(*quernv1.GrainCommand)
	reply, _ := st.Reply.(*quernv1.GrainReply)
	st.Call.Reset()
	st.Call.Kind = st.Kind
	if command.GetEncoding() == quernv1.Encoding_ENCODING_JSON {
		st.Call.Json = string(reply.GetReply())
	} else {
		st.Call.Reply = reply.GetReply()
	}
	if version > 1 {
		st.Call.Version = version
	}
}

// Checker is a State that can evaluate the conditions of a transaction.
type Checker interface {
	State
	// Check returns nil if the condition holds. Otherwise Check returns a *failure.Error, whose
	// reason is CONDITION_FAILED if the condition is valid but false. Check must not change the
	// state.
	Check(t *Turn, condition proto.Message) error
}

// Stateless is the empty State of a [Composer]'s grains.
type Stateless struct{}

// Apply implements State. The only command that Apply accepts is an import that has no state.
// Other commands never reach Apply, because the shard splits them into steps and runs the steps on
// other grains.
func (Stateless) Apply(_ *Turn, command, _ proto.Message) (bool, error) {
	if in, ok := command.(*Import); ok && len(in.GetState()) == 0 {
		return in.Replaces(true, true), nil
	}
	return false, failure.New(failure.UnknownMethod, "this kind has no state and only runs steps on other grains")
}

// Assign implements State.
func (Stateless) Assign(State) {}

// Due implements State.
func (Stateless) Due() int64 { return 0 }

// Append implements State.
func (Stateless) Append(b []byte) ([]byte, error) { return b, nil }

// Decode implements State.
func (Stateless) Decode([]byte) error { return nil }
