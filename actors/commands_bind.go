package actors

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// procedure is a method of the protocol, as one runner knows it.
type procedure struct {
	*handles.Method

	rt        *Runtime
	runner    *commandRunner
	keyed     bool               // the second field of the request is the idempotency key
	arguments []protowire.Number // the fields that concern only the handler of a built-in kind
	wait      protowire.Number   // the argument that must be zero, or 0
	builtIn   *boundMethod       // nil for a user's kind, and if the method never runs in a batch
	named     []*boundMethod     // the methods of users' kinds; emptied when it has maxNamed entries
	last      *boundMethod       // the method of the latest request for a user's kind, or nil
}

// Clients choose the names of methods, so a runner limits how many it keeps, and their size in bytes.
const (
	maxNamed = 256
	maxNames = 512
)

// boundMethod is a method that a runner has looked up. Its fields do not change, but only that runner
// may use the memory behind the fields code and messages.
type boundMethod struct {
	of *procedure
	// For a user's kind, these are the encoded fields of a GrainCommand before and after its request.
	names, options string
	kind           int // index in Runtime.kinds
	replyVersion   uint32
	repeatable     bool // see kindInfo.isRepeatable
	code           kind.Bound
	messages       *messageMethod
}

// procedure returns the runner's entry for a method of the protocol.
func (r *commandRunner) procedure(rt *Runtime, m *handles.Method) *procedure {
	for _, known := range r.procedures {
		if known.Method == m {
			return known
		}
	}
	p := &procedure{Method: m, rt: rt, runner: r}
	r.procedures = append(r.procedures, p)
	request, _ := messagesOf(m.Procedure)
	if request == nil || m.Many {
		return p
	}
	fields := request.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		switch f := fields.Get(i); f.Name() {
		case "idempotency_key":
			p.keyed = f.Number() == 2
		case "wait": // a call that may wait belongs to the other window of its session
			p.wait, p.arguments = f.Number(), append(p.arguments, f.Number())
		case "delta", "min", "max", "saturate", "value", "expected", "ttl", // for counters
			"if_version", "if_absent", "expected_version", // for maps
			"owner", "shared", "permits", "run", "token", "claim", "reason": // for locks
			p.arguments = append(p.arguments, f.Number())
		}
	}
	slices.Sort(p.arguments)
	if !runsUserCode(m) {
		p.builtIn = p.bind(m.Kind, request)
	}
	return p
}

// find returns the method that the encoded fields select, or nil if it never runs in a batch. It does
// not retain its arguments.
func (p *procedure) find(names, options string) *boundMethod {
	for _, m := range p.named {
		if m.names == names && m.options == options {
			return m
		}
	}
	// A slow call belongs to the other window of its session, even if it need not wait.
	if !runsUserCode(p.Method) || p.Waits || len(names)+len(options) > maxNames {
		return p.builtIn
	}
	q, f := new(quernv1.GrainCommand), codec.FieldsOf([]byte(options))
	if f.At(6, codec.Varint) {
		q.Encoding = quernv1.Encoding(f.Varint())
	}
	q.Strict = f.At(8, codec.Varint) && f.Varint() != 0
	q.BinaryReply = f.At(10, codec.Varint) && f.Varint() != 0
	if !f.Done() || q.UnmarshalVT([]byte(names)) != nil {
		return nil
	}
	m := p.bind(q.GetKind(), q)
	if m != nil {
		m.names, m.options = strings.Clone(names), strings.Clone(options)
		p.named = append(p.named[:len(p.named)%maxNamed], m)
	}
	return m
}

// bind binds the method that a request calls, or returns nil if the kind never runs in a batch.
func (p *procedure) bind(kindName string, request proto.Message) *boundMethod {
	index := p.rt.catalog.Index(kindName)
	if index < 0 || p.rt.kinds[index].composer != nil || p.rt.kinds[index].userCode != runsUserCode(p.Method) {
		return nil
	}
	_, reply := messagesOf(p.Procedure)
	messages := &messageMethod{request: codec.NewRequest(request), reply: reply, blank: codec.NewBlank(reply)}
	messages.command, _ = request.(*quernv1.GrainCommand)
	m := &boundMethod{of: p, kind: index, replyVersion: p.rt.replyVersion(index, request), code: messages, messages: messages}
	m.repeatable = p.rt.kinds[index].isRepeatable(request)
	if binder, ok := p.rt.kinds[index].kind.(kind.Binder); ok {
		m.code = cmp.Or(binder.Bind(request), m.code)
	}
	return m
}

// messageMethod is the [kind.Bound] of a method that its kind does not bind. It passes the same two
// messages to State.Apply for each command. It takes the whole request of a built-in kind.
type messageMethod struct {
	request *codec.Request
	command *quernv1.GrainCommand // the request, if the kind is user-defined
	reply   proto.Message
	blank   codec.Blank // resets reply
}

// read fills in the request message, and reports whether the encoded request is valid.
func (m *messageMethod) read(request []byte) bool {
	if m.command == nil {
		return m.request.Read(request) == nil
	}
	m.command.Request = request
	return true
}

// Apply implements kind.Bound.
func (m *messageMethod) Apply(s State, t *Turn, request []byte, reply *[]byte) (changed bool, err error) {
	if !m.read(request) {
		return false, kind.ErrDeferred
	}
	defer m.blank.Reset()
	if changed, err = s.Apply(t, m.request.Message, m.reply); err != nil {
		return false, err
	}
	if *reply, err = codec.Append(*reply, m.reply); err != nil {
		return false, unencodedReply(err)
	}
	return changed, nil
}

// messagesOf returns an empty request and reply for a procedure, or nils if the procedure is
// unknown.
func messagesOf(procedure string) (request, reply proto.Message) {
	service, method, _ := strings.Cut(strings.TrimPrefix(procedure, "/"), "/")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
	of, ok := d.(protoreflect.ServiceDescriptor)
	if err != nil || !ok {
		return nil, nil
	}
	m := of.Methods().ByName(protoreflect.Name(method))
	if m == nil {
		return nil, nil
	}
	in, broken := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
	out, err := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
	if broken != nil || err != nil {
		return nil, nil
	}
	return in.New().Interface(), out.New().Interface()
}
