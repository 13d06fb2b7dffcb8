package actors

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// methodMessages holds the request and reply messages of a method, which are reused for each
// command.
type methodMessages struct {
	method  *handles.Method
	kind    int                           // index of the built-in kind, or -1
	named   interface{ GetKind() string } // the request, if it names the kind
	request *codec.Request                // nil if the method never runs in a batch
	reply   proto.Message
	blank   codec.Blank // resets reply
}

// keptReply is the capacity of the largest reply buffer that is reused for the next command.
const keptReply = 4 << 10

// reset clears the reply.
func (m *methodMessages) reset() {
	of, ok := m.reply.(*quernv1.GrainReply)
	if !ok || cap(of.GetReply()) > keptReply {
		m.blank.Reset()
		return
	}
	buffer := of.GetReply()[:0]
	m.blank.Reset()
	of.Reply = buffer
}

// methodCache holds a reusable request and reply for each method that has been looked up. A
// methodCache is not safe for concurrent use.
type methodCache struct{ methods []*methodMessages }

// of returns the messages of a method.
func (w *methodCache) of(r *Runtime, m *handles.Method) *methodMessages {
	for _, known := range w.methods {
		if known.method == m {
			return known
		}
	}
	made := &methodMessages{method: m, kind: -1}
	if request, reply := messagesOf(m.Procedure); reply != nil && !m.Many && hasOnlyBatchFields(request) {
		made.request, made.reply, made.blank = codec.NewRequest(request), reply, codec.NewBlank(reply)
		if m.Kind == handles.KindGrain {
			made.named, _ = request.(interface{ GetKind() string })
		} else if index := r.kindOf(m.Kind); index >= 0 && !r.kinds[index].userCode {
			made.kind = index
		}
	}
	w.methods = append(w.methods, made)
	return made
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
