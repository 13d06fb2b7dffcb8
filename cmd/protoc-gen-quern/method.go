package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// A method is an rpc together with the meaning of its marks.
type method struct {
	*protogen.Method

	comment protogen.Comments // without the marks

	internal, slow, query bool
	repeatable, waits     bool
	refusals              []string
	reaches               []string // for each key, the calls that get it from a request, such as GetPayee().GetKey()
}

// method binds the marks of an rpc, and reports those that it cannot bind.
func (s *source) method(rpc *protogen.Method) (*method, error) {
	comment, marks := cutMarks(string(rpc.Comments.Leading))
	m := &method{Method: rpc, comment: protogen.Comments(comment)}
	var wrong []error
	if s.onlyOptions && len(marks) > 0 {
		wrong = append(wrong, m.refuse("has a mark in its comment, which a build with marks=options may not see: write option (%s) = %q", markOption, marks[0]))
	}
	options, err := s.optionMarks(m)
	wrong = append(wrong, err)
	for _, mark := range slices.Concat(marks, options) {
		if err := m.bind(mark); err != nil {
			wrong = append(wrong, m.refuse("cannot have the mark %q: %v", markPrefix+mark, err))
		}
	}
	return m, errors.Join(append(wrong, m.checkMarks())...)
}

// bind applies a mark without its prefix.
func (m *method) bind(mark string) error {
	word, rest, _ := strings.Cut(strings.Join(strings.Fields(mark), " "), " ")
	flag := map[string]*bool{"internal": &m.internal, "slow": &m.slow, "query": &m.query, "repeatable": &m.repeatable}[word]
	switch {
	case m.streams():
		return errors.New("a watch follows the marks of its read")
	case flag != nil && rest != "":
		return fmt.Errorf("nothing may follow %s", word)
	case flag != nil:
		*flag = true
		return nil
	case word == "refuses":
		return m.bindRefusals(rest)
	case word == "with":
		return m.bindOption(rest)
	case word == "name":
		return errors.New("stubs call an rpc by its own name, so keep an rpc with the old name until nothing uses it")
	default:
		return errors.New("the marks of an rpc are internal, slow, query, repeatable, refuses and with")
	}
}

var refusalNames = regexp.MustCompile(`^[A-Z][A-Z0-9_]*( [A-Z][A-Z0-9_]*)*$`)

func (m *method) bindRefusals(names string) error {
	if !refusalNames.MatchString(names) {
		return fmt.Errorf("list the names that callers see, as in NO_FUNDS CLOSED; for other names, write %s.Refuses(…) in Go", m.inGo())
	}
	m.refusals = append(m.refusals, strings.Fields(names)...)
	return nil
}

var reachesOption = regexp.MustCompile(`^Reaches\(([\w.]+)\)$`)

func (m *method) bindOption(call string) error {
	switch reaches := reachesOption.FindStringSubmatch(call); {
	case call == "Waits()":
		m.waits = true
	case call == "NeedsRequest()": // it has no effect
	case reaches != nil:
		return m.bindReach(reaches[1])
	default:
		return fmt.Errorf("the options are Waits() and Reaches(field); set others in Go, as in %s.UpgradeRequest(…)", m.inGo())
	}
	return nil
}

// bindReach takes the path of a field in the request, such as payee.key.
func (m *method) bindReach(path string) error {
	wrong := fmt.Errorf("%s has no single string in a field %s; to compute the key, write %s.Reaches(…) in Go", m.Input.Desc.Name(), path, m.inGo())
	var getters []string
	var last *protogen.Field
	fields := m.Input.Fields
	for name := range strings.SplitSeq(path, ".") {
		i := slices.IndexFunc(fields, func(f *protogen.Field) bool { return string(f.Desc.Name()) == name })
		if i < 0 || fields[i].Desc.Cardinality() == protoreflect.Repeated {
			return wrong
		}
		last = fields[i]
		getter, _ := last.MethodName("Get")
		getters = append(getters, getter+"()")
		fields = nil
		if last.Message != nil {
			fields = last.Message.Fields
		}
	}
	if last.Desc.Kind() != protoreflect.StringKind {
		return wrong
	}
	m.reaches = append(m.reaches, strings.Join(getters, "."))
	return nil
}

// checkMarks returns an error if the marks contradict each other or the rpc.
func (m *method) checkMarks() error {
	switch {
	case m.reads() && (m.slow || m.repeatable || m.waits || len(m.reaches) > 0):
		return m.refuse("only reads, but the marks slow, repeatable and with apply only to writes")
	case m.slow && m.waits, m.slow && m.repeatable, m.waits && m.repeatable:
		return m.refuse("can have only one of the marks slow, repeatable and with Waits()")
	default:
		return nil
	}
}

// reads reports whether the rpc is declared to have no side effects.
func (m *method) reads() bool {
	return m.query || methodOptions(m).GetIdempotencyLevel() == descriptorpb.MethodOptions_NO_SIDE_EFFECTS
}

func (m *method) streams() bool { return m.Desc.IsStreamingClient() || m.Desc.IsStreamingServer() }

// inGo returns the beginning of a Go declaration that sets an option of the rpc.
func (m *method) inGo() string { return "var _ = " + m.Parent.GoName + "Methods." + m.GoName }

// refuse returns an error whose subject is the rpc.
func (m *method) refuse(format string, args ...any) error {
	return refuse(m.Desc, "%s.%s %s", m.Parent.Desc.Name(), m.Desc.Name(), fmt.Sprintf(format, args...))
}
