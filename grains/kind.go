package grains

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// Kind is a type of grain: a state type and the handlers of its methods. The generator writes a function such as
// NewAccountKind that calls [New]. Serve its result by passing it to quern.Config.Kinds or serve.Main.
//
// The methods of a Kind change it. A node or a test world takes a copy when it starts, so later changes do
// not affect it.
type Kind struct {
	kindHidden //lint:ignore U1000 hidden.Of uses it

	name, stored  Name
	site          string
	description   string
	kept          []kept
	reads, writes []*method
	dropped       []string
	tracked       bool
	publicQueries bool
	stateVersions *stateVersions
	audits        *audits // shared with the snapshots
	invalid       []error
	build         func(k *Kind, program []*Kind) (kind.Kind, error)
}

// Part is one element of the declaration of a kind with the state type S. Create parts with
// [OnWrite], [OnRead], [OnQuery], [OnRefusal], [OnAnyRefusal], [OnTask], [Resumable], [OnIndex], [Stores], [Upgrade]
// and [DescribeType].
type Part[S any] struct {
	_    [0]func(*S) // prevents comparison, so that fields can be added later; see also erase.go
	part part
}

// part is a Part with its state type erased.
type part struct {
	handler     *handler
	refusal     *refusal
	task        *boundTask
	index       *boundIndex
	upgrade     *stateUpgrade
	resumption  *resumption
	value       *storedValue
	description *kind.TypeDescription
	site        string
	internal    bool
	isSwitch    bool
	notices     bool // see OnNotice
	// keepsIndexes is set by Part.KeepsIndexes.
	keepsIndexes bool
}

// New declares a kind and its handlers. S is the type of a grain's state: either a struct, which
// is stored as JSON, or a protobuf message. If the declaration is invalid, quern.Open returns an
// error with the declaration's file and line.
//
// Audience: generated code.
func New[S any](name Name, parts ...Part[S]) *Kind {
	erased := make([]part, len(parts))
	for i := range parts {
		erased[i] = parts[i].part
	}
	return newKind(name, caller(), stateTypeOf[S](), erased)
}

func newKind(name Name, site string, state stateType, parts []part) *Kind {
	k := &Kind{name: name, stored: name, site: site, audits: new(audits), stateVersions: stateVersionsOf(state.goType, parts)}
	for _, p := range parts {
		if p.handler != nil && p.handler.method != nil && !p.handler.write {
			k.reads = append(k.reads, p.handler.method)
		} else if p.handler != nil && p.handler.method != nil {
			k.writes = append(k.writes, p.handler.method)
		}
	}
	k.build = func(k *Kind, program []*Kind) (kind.Kind, error) { return build(k, program, state, parts) }
	k.stateVersions.declare(name)
	return k
}

// StoredAs declares that the kind was renamed. The argument is the old name, under which the kind's grains are
// stored. The grains stay under that name, and callers can use either name. If the kind was renamed twice, pass
// only its first name. StoredAs changes k, and returns it.
func (k *Kind) StoredAs(old Name) *Kind {
	k.stateVersions.declare(old)
	return k.change(func() {
		if k.stored != k.name && k.stored != old {
			k.invalid = append(k.invalid, fmt.Errorf("it has both StoredAs(%q) and StoredAs(%q); keep only the name under which its grains are stored", k.stored, old))
		}
		k.stored = old
	})
}

// Invalid makes quern.Open fail with err, unless it is nil. A library can thus report a mistake in its arguments
// like one in the declaration. Invalid changes k, and returns it.
//
// Audience: libraries.
func (k *Kind) Invalid(err error) *Kind {
	if err == nil {
		return k
	}
	return k.change(func() { k.invalid = append(k.invalid, err) })
}

// Name returns the kind's name.
func (k *Kind) Name() Name { return k.name }

// StoredName returns the argument of [Kind.StoredAs], or else the kind's name.
//
// Audience: libraries.
func (k *Kind) StoredName() Name { return k.stored }

// OnWrite binds a write method to its handler, which may change the state. A handler that needs to
// block, on I/O or on other grains, takes a [*SlowTurn] instead of a [*Turn].
//
// If the handler returns an error, the handler's changes are rolled back. A failure.Refusal is
// returned to the caller, and also to any retry with the same idempotency key. Any other error
// fails the call with HANDLER_FAILED, and a retry runs the handler again. If a slow handler may
// already have written to other grains, the call fails with OUTCOME_UNKNOWN instead.
//
// Audience: generated code.
func OnWrite[S, Q, A any, T *Turn | *SlowTurn](m WriteMethod[Q, A], handle func(state *S, t T, in Q) (A, error)) Part[S] {
	p := part{site: caller()}
	switch handle := any(handle).(type) {
	case func(*S, *Turn, Q) (A, error):
		p.handler = bind(m.to, handle, func(t *Turn) *Turn { return t })
	case func(*S, *SlowTurn, Q) (A, error):
		p.handler = bindSlow(m.to, handle)
	}
	return Part[S]{part: p}
}

// OnRead binds a read method to its handler. If the handler changes the state, a test fails, and a
// node undoes the change.
//
// Audience: generated code.
func OnRead[S, Q, A any](m ReadMethod[Q, A], handle func(state *S, t *View, in Q) (A, error)) Part[S] {
	h := bind(m.to, handle, func(t *Turn) *View { return &t.View })
	return Part[S]{part: part{handler: h, site: caller()}}
}

// Upgrade converts states that were stored while the kind's state type was Old. The first argument
// is the version of those states. The kind's first state type is version 1, and each later type
// has the next higher number. A kind must keep an Upgrade from every earlier version directly to
// its current type.
//
// A converted state is stored with the grain's next change. The convert function has the same time
// limit as a handler. The function does not run for a grain that does not exist.
//
// Audience: generated code.
func Upgrade[Old, S any](from int, convert func(old *Old, state *S) error) Part[S] {
	u := &stateUpgrade{from: from, of: stateTypeOf[Old]()}
	u.convert = func(old, room unsafe.Pointer, _ *coder) (unsafe.Pointer, error) {
		return room, convert((*Old)(old), (*S)(room))
	}
	return Part[S]{part: part{upgrade: u, site: caller()}}
}

// Retire takes the place of the Upgrades from the given version and all earlier ones, once "quern grain
// migrate" has rewritten their states. It keeps the kind's version from falling back. A node refuses to
// start with a new Retire while the store has such a state.
func Retire[S any](version int) Part[S] {
	return Part[S]{part: part{upgrade: &stateUpgrade{from: version, retires: true}, site: caller()}}
}

// stateUpgrade is an upgrade whose old type has yet to be described; see newStateForm.
type stateUpgrade struct {
	upgrade

	of stateType
}

// machine is the runtime form of a kind.
type machine struct {
	name, stored  Name
	handlers      []*handler
	pages         *handler // the handler of invoke.GrainFollow
	refusals      []*refusal
	tasks         []*boundTask
	collections   []*collection
	indexes       []*boundIndex
	values        []*storedValue
	tracked       bool // see Kind.TrackChanges
	publicQueries bool
	noticeMethod  string       // see OnNotice
	declared      []kind.Index // the result of Indexes
	periods       string       // the result of Periods
	program       []*Kind      // all kinds of the node
	dropped       []string     // see Kind.Drops
	states        versions
	form          stateForm
	common        sharedState // used by states that have not had a turn yet
	snapshots     sync.Pool   // holds *snapshot; see sharedState
	tested        bool        // the kind runs in a test world
	audits        *audits     // guarded by declaring
	// description and types are only for OpenAPI.
	description string
	types       []kind.TypeDescription
	// reportedUnknown is true once a state with unknown members has been logged.
	reportedUnknown atomic.Bool
	// warned has the mistakes that have been logged.
	warned sync.Map
	// keyTimes has an entry for the name of each table whose keys end with a time.
	keyTimes map[string]*keyTimes
	// keptBare has the collections that have a period, although Keeps has not got the result of KeepFor.
	keptBare []*collection
	// held has the declarations that the kind has frozen. It is guarded by declaring.
	held []*latch
}

func build(k *Kind, program []*Kind, of stateType, parts []part) (kind.Kind, error) {
	m := &machine{name: k.name, stored: k.stored, dropped: k.dropped, tracked: k.tracked, publicQueries: k.publicQueries, program: slices.Clone(program), form: newStateForm(of)}
	m.states = newVersions(m.form.newCoder(), stateTerms)
	m.audits = k.audits
	m.description = k.description
	var wrong []error
	report := func(site, format string, args ...any) {
		wrong = append(wrong, fmt.Errorf("%s: %s", site, fmt.Sprintf(format, args...)))
	}
	for _, err := range k.invalid {
		report(k.site, "%s: %v", k.name, err)
	}
	for _, name := range slices.Compact([]Name{k.name, k.stored}) {
		if problem := name.problem(); problem != "" {
			report(k.site, "kind name %q %s", name, problem)
		}
	}
	for _, problem := range slices.Concat(m.form.problems, fieldsBesideMessage(of.goType)) {
		report(k.site, "the state of %s: %s", k.name, problem)
	}
	for _, p := range parts {
		switch {
		case p.internal && p.handler == nil:
			report(cmp.Or(p.site, k.site), "a Part of %s is marked as Internal, which applies only to OnWrite and OnRead", k.name)
		case p.isSwitch && p.handler == nil:
			report(cmp.Or(p.site, k.site), "a Part of %s is marked as a Switch, but is not the handler of a method", k.name)
		case p.keepsIndexes && p.upgrade == nil:
			report(cmp.Or(p.site, k.site), "a Part of %s is marked with KeepsIndexes, which applies only to Upgrade and Retire", k.name)
		case p.notices && m.noticeMethod != "":
			report(p.site, "%s has two OnNotice handlers", k.name)
		case p.handler != nil:
			m.addHandler(p, report)
			if p.notices && p.handler.method != nil {
				m.noticeMethod = p.handler.name
			}
		case p.refusal != nil:
			m.addRefusal(p.refusal, p.site, report)
		case p.task != nil:
			m.addTask(p.task, p.site, report)
		case p.index != nil:
			m.addIndex(p.index, p.site, report)
		case p.upgrade != nil:
			m.addUpgrade(*p.upgrade, p.site, report)
		case p.value != nil:
			m.addValue(p.value, p.site, report)
		case p.description != nil:
			m.addDescription(*p.description, p.site, report)
		case p.resumption == nil:
			report(k.site, "a Part of %s is uninitialized; create parts with OnWrite, OnRead, OnRefusal, OnTask, OnIndex or Upgrade", k.name)
		}
	}
	for _, p := range parts {
		if p.resumption != nil {
			m.addResumption(p.resumption, p.site, report)
		}
	}
	for _, c := range k.kept {
		m.addCollection(c, report)
	}
	if stated, ok := of.statedVersion(); ok && stated != int(m.states.version) {
		report(k.site, "the method QuernVersion of %v returns %d, but the upgrades of %s lead to version %d", of.goType, stated, k.name, m.states.version)
	}
	if len(m.handlers) == 0 {
		report(k.site, "%s has no handlers; bind its methods with OnWrite and OnRead", k.name)
	}
	if err := errors.Join(wrong...); err != nil {
		return nil, err
	}
	m.common.machine, m.pages = m, m.pageHandler()
	m.declared = m.describeIndexes(k.stateVersions.indexVersion)
	m.periods = m.describePeriods()
	return m, nil
}

func (m *machine) addHandler(p part, report func(site, format string, args ...any)) {
	h := new(*p.handler) // the Part may be used for several kinds and nodes at once
	h.index, h.internal = len(m.handlers), p.internal
	h.isSwitch = p.isSwitch
	if other := m.find(h.name); other != nil {
		report(p.site, "%s has two handlers for %s; its methods are declared at %s and %s", m.name, h.name, other.site, h.site)
	}
	m.checkHandler(h, p.site, report)
	if h.repeatable && (h.waits || h.slow != nil) {
		report(p.site, "%s is repeatable, so it must not have a slow handler or be declared with Waits", h)
	}
	if h.waits && h.slow != nil {
		report(p.site, "%s is declared with Waits, but has a slow handler, which cannot call Wait", h)
	} else if h.waits {
		h.allowWaits()
	}
	m.handlers = append(m.handlers, h)
}

func (m *machine) addUpgrade(u stateUpgrade, site string, report func(site, format string, args ...any)) {
	if !u.retires {
		old := newStateForm(u.of)
		if len(old.problems) > 0 {
			report(site, "the old state of %s: %s", m.name, strings.Join(old.problems, "; "))
		}
		u.old = newStoredType(old.newCoder())
	}
	if err := m.states.add(&u.upgrade, string(m.name)); err != nil {
		report(site, "%v", err)
	}
}

// checkHandler reports the problems with the declaration of a method or a task.
func (m *machine) checkHandler(h *handler, site string, report func(site, format string, args ...any)) {
	h.reportProblems(site, report)
	switch {
	case h.kind != m.name && h.kind != m.stored:
		report(site, "%s handles %s, which was declared at %s for another kind", m.name, h, h.site)
	case h.name == "" || strings.ContainsFunc(h.name, func(r rune) bool { return !wordRune(r) }):
		report(h.site, "method name %q must contain only letters, digits and underscores", h.name)
	}
}

// Reads implements kind.Reader.
func (m *machine) Reads(method string) bool {
	if h := m.find(method); h != nil {
		return !h.write
	}
	return method == invoke.GrainState || method == invoke.GrainMessages || method == invoke.GrainFollow
}

// find returns a method's handler, or nil if there is none. A linear search is enough, because
// kinds have few methods.
func (m *machine) find(name string) *handler {
	for _, h := range m.handlers {
		if h.name == name {
			return h
		}
	}
	return nil
}

// handlerOf is like find. It compares no names if the method is the very one that the kind has bound.
func (m *machine) handlerOf(of *method) *handler {
	for _, h := range m.handlers {
		if h.method == of {
			return h
		}
	}
	return m.find(of.name)
}

func wordRune(r rune) bool {
	return r == '_' || ('0' <= r && r <= '9') || ('A' <= r && r <= 'Z') || ('a' <= r && r <= 'z')
}

const maxNameBytes = 200

// problem describes why the name is invalid. It returns an empty string for a valid name.
func (n Name) problem() string {
	switch {
	case n == "":
		return "is empty"
	case len(n) > maxNameBytes:
		return fmt.Sprintf("is too long: %d bytes, limit %d", len(n), maxNameBytes)
	case strings.ContainsFunc(string(n), func(r rune) bool { return r != '.' && !wordRune(r) }):
		return "must contain only letters, digits, dots and underscores"
	case !strings.Contains(string(n), ".") && strings.ToLower(string(n)) == string(n):
		return "is reserved for built-in kinds; add an upper-case letter or a dot"
	case strings.HasPrefix(string(n), "quern."), strings.HasPrefix(string(n), "grpc."):
		return "must not begin with the reserved prefix quern. or grpc."
	case n[0] == '.' || n[len(n)-1] == '.' || strings.Contains(string(n), ".."):
		return "has a leading, trailing or repeated dot"
	default:
		return ""
	}
}

// generated is the file name of compiler-generated methods, such as the pointer-receiver wrapper
// of a value-receiver method.
const generated = "<autogenerated>"

// wrapped returns a validation error if the argument is a value-receiver method that was bound
// through a pointer, and an empty string otherwise.
func wrapped(handle any) string {
	f := runtime.FuncForPC(reflect.ValueOf(handle).Pointer())
	if f == nil {
		return ""
	}
	file, _ := f.FileLine(f.Entry())
	name := f.Name() // such as main.(*Account).Deposit
	begin, end := strings.Index(name, "(*"), strings.Index(name, ").")
	if file != generated || begin < 0 || end < begin || strings.HasSuffix(name, "-fm") {
		return ""
	}
	on := name[begin+2 : end]
	return fmt.Sprintf("%s%s has a value receiver, so its changes would be lost; declare it on *%s", on, name[end+1:], on)
}
