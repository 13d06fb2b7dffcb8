package grains

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
)

var (
	_ kind.Hasher     = (*machine)(nil)
	_ kind.Binder     = (*machine)(nil)
	_ kind.Aliased    = (*machine)(nil)
	_ kind.Replayer   = (*machine)(nil)
	_ kind.Describer  = (*machine)(nil)
	_ kind.Declarer   = (*machine)(nil)
	_ kind.Keeper     = (*machine)(nil)
	_ kind.Tasker     = (*machine)(nil)
	_ kind.Noticer    = (*machine)(nil)
	_ kind.Waiter     = (*machine)(nil)
	_ kind.Warner     = (*machine)(nil)
	_ kind.Measured   = (*machine)(nil)
	_ kind.Indexer    = (*machine)(nil)
	_ kind.Indexed    = (*state)(nil)
	_ kind.Opener     = (*state)(nil)
	_ kind.Detacher   = (*state)(nil)
	_ kind.Sizer      = (*state)(nil)
	_ kind.Deletable  = (*state)(nil)
	_ kind.Publisher  = (*machine)(nil)
	_ kind.Restricter = (*machine)(nil)
)

// kindHidden offers the methods of kindFuncs to the other packages of this module; see package hidden.
type kindHidden = hidden.Funcs[kindFuncs]

type kindFuncs struct{}

// Engines converts kinds into the form that the runtime runs. If any declaration is invalid, Engines
// returns all validation errors, each with the file and line of the declaration.
func (kindFuncs) Engines(kinds []*Kind) ([]kind.Kind, error) {
	kinds = slices.Clone(kinds)
	for i, k := range kinds {
		kinds[i] = k.snapshot()
	}
	var wrong []error
	built := make([]kind.Kind, 0, len(kinds))
	names := make(map[Name]*Kind)
	for i, k := range kinds {
		if k == nil {
			wrong = append(wrong, fmt.Errorf("kinds[%d] is nil", i))
			continue
		}
		for _, name := range slices.Compact([]Name{k.name, k.stored}) {
			if other := names[name]; other != nil {
				wrong = append(wrong, fmt.Errorf("%s: duplicate kind name %s, also declared at %s", k.site, name, other.site))
			}
			names[name] = k
		}
		engine, err := k.build(k, kinds)
		if err != nil {
			wrong = append(wrong, err)
		}
		built = append(built, engine)
	}
	if err := errors.Join(wrong...); err != nil {
		return nil, err
	}
	return built, nil
}

// Wrap returns a copy of k whose runtime form is passed through the given function; see Engines.
func (kindFuncs) Wrap(k *Kind, wrap func(kind.Kind) kind.Kind) *Kind {
	wrapped := k.snapshot()
	wrapped.build = func(own *Kind, program []*Kind) (kind.Kind, error) {
		engine, err := k.build(own, program)
		if err != nil {
			return nil, err
		}
		return wrap(engine), nil
	}
	return wrapped
}

// Name implements kind.Kind.
func (m *machine) Name() string { return string(m.stored) }

// Aliases implements kind.Aliased.
func (m *machine) Aliases() []string {
	if m.name == m.stored {
		return nil
	}
	return []string{string(m.name)}
}

// New implements kind.Kind.
func (m *machine) New() kind.State { return m.absentState() }

// Handlers implements kind.Measured. It lists the methods, the OnRefusal handlers and the tasks, in
// that order.
func (m *machine) Handlers() (all []kind.Handler) {
	name := string(m.name)
	for _, h := range m.handlers {
		all = append(all, kind.Handler{Kind: name, Name: h.name, Role: kind.RoleMethod, Slow: h.slow != nil || h.query != nil})
	}
	for _, r := range m.refusals {
		all = append(all, kind.Handler{Kind: name, Name: string(r.kind) + "/" + r.name, Role: kind.RoleRefusal})
	}
	for _, task := range m.tasks {
		all = append(all, kind.Handler{Kind: name, Name: task.name, Role: kind.RoleTask})
	}
	return all
}

// refusalIndex returns the index of an OnRefusal handler in the result of Handlers.
func (m *machine) refusalIndex(r *refusal) int {
	return len(m.handlers) + slices.Index(m.refusals, r)
}

// taskIndex returns the index of a task in the result of Handlers.
func (m *machine) taskIndex(task *boundTask) int {
	return len(m.handlers) + len(m.refusals) + slices.Index(m.tasks, task)
}

// Warnings implements kind.Warner. It lists the fields of the kind's types that JSON does not store.
func (m *machine) Warnings() []string {
	all := slices.Clone(m.form.plan.Losses())
	for _, h := range m.handlers {
		all = append(all, h.losses()...)
	}
	for _, task := range m.tasks {
		all = append(all, task.losses()...)
	}
	for _, c := range m.collections {
		all = append(all, c.values.coder.plan.Losses()...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// ReplyVersion implements kind.Replayer.
func (m *machine) ReplyVersion(request proto.Message) uint32 {
	if h := m.find(plainCommand(request).GetMethod()); h != nil {
		return h.replies.version
	}
	return 1
}

// Replay implements kind.Replayer.
func (m *machine) Replay(request, reply proto.Message, version uint32) error {
	q, a := encodedCommand(request), encodedAnswer(reply)
	if q == nil || a == nil {
		return m.unknownMethod(request)
	}
	if isBuiltInWrite(q.GetMethod()) { // its reply is always JSON
		return nil
	}
	h := m.find(q.GetMethod())
	if h == nil {
		return m.unknownMethod(request)
	}
	wanted, err := h.request.form(q.GetEncoding())
	switch {
	case err != nil:
	case version != h.replies.version:
		err = h.upgradeReply(a, version, wanted)
	case !h.reply.message:
		a.Reply = m.presentReply(h.method, a.GetReply())
	case cmp.Or(a.GetEncoding(), asProto) != wanted:
		if a.Reply, err = h.reply.recode(a.GetReply(), cmp.Or(a.GetEncoding(), asProto), wanted); err != nil {
			err = failure.Wrap(err, failure.Internal, "cannot decode the stored result")
		}
	}
	a.Encoding = 0
	if wanted != h.request.own() {
		a.Encoding = wanted
	}
	return err
}

// Describe implements kind.Describer.
func (m *machine) Describe(request proto.Message) []byte {
	q := encodedCommand(request)
	if fanout.IsMethod(q.GetMethod()) {
		return m.describeFanout(q)
	}
	if q.GetMethod() == kind.MethodExpire && json.Valid(q.GetRequest()) {
		return q.GetRequest()
	}
	h := m.find(q.GetMethod())
	if name, ok := strings.CutPrefix(q.GetMethod(), kind.TaskPrefix); ok {
		if task := m.findTask(name); task != nil {
			h = task.handler
		}
	}
	if h == nil {
		return nil
	}
	// The request is shown as it is stored, because an upgrade may be the reason why the message is stuck.
	version, value := kind.CutVersion(q.GetRequest())
	of, err := h.requests.typeOf(version)
	if err != nil {
		return nil
	}
	stored := method{request: of.coder}
	b, _ := stored.describe(&command{Request: value, Encoding: q.GetEncoding()})
	return b
}
