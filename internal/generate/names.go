package generate

import (
	"crypto/sha256"
	"fmt"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

func upperFirst(name string) string {
	first, size := utf8.DecodeRuneInString(name)
	return string(unicode.ToUpper(first)) + name[size:]
}

func lowerFirst(name string) string {
	first, size := utf8.DecodeRuneInString(name)
	return string(unicode.ToLower(first)) + name[size:]
}

// prefixed forms a name like NewAccount, which is exported only if name is.
func prefixed(prefix, name string) string {
	if !token.IsExported(name) {
		prefix = lowerFirst(prefix)
	}
	return prefix + upperFirst(name)
}

func isPredeclared(name string) bool { return types.Universe.Lookup(name) != nil }

// declares returns the package-level names of a kind's generated code.
func (s *source) declares(k *kind) []string {
	n := k.goName
	names := []string{n + "Kind", n + "Methods", prefixed("New", n) + "Kind", n + "Handle", n + "At", n + "Sender", prefixed("SendTo", n), n + "Txn", n + "In"}
	if len(k.with(roleTask)) > 0 {
		names = append(names, n+"Tasks")
	}
	if len(k.with(roleIndex)) > 0 {
		names = append(names, n+"Indexes")
	}
	if k.form == formWorkflow {
		names = append(names, n+"Signals")
	}
	if len(k.with(roleStep)) > 0 {
		names = append(names, n+"Steps", n+"Step", n+"Stepper")
	}
	if s.hasWorkflows() {
		names = append(names, n+"From", n+"Caller")
	}
	return names
}

var (
	validKindName   = regexp.MustCompile(`^\w+(\.\w+)*$`)
	validMethodName = regexp.MustCompile(`^\w+$`)
)

// checkNames reports the names that are invalid or taken. It never falls back to other names, because
// those would change whenever a declaration is added.
func (s *source) checkNames() {
	owners, stored := make(map[string]*kind), make(map[string]*kind)
	for _, k := range s.kinds {
		if !validKindName.MatchString(k.name) {
			s.report(k.Pos(), "%q cannot be the name of a kind; use //quern:name with ASCII letters, digits, dots and underscores", k.name)
		}
		if other := stored[k.name]; other != nil {
			s.report(k.Pos(), "%s and %s both have the name %s; change one of them", other.goName, k.goName, k.name)
		}
		stored[k.name] = k
		for _, name := range s.declares(k) {
			if at, taken := s.declared[name]; taken && !s.isStandIn(at) {
				s.report(at, "%s is also generated for the kind %s; rename or remove this declaration", name, k.goName)
			} else if other := owners[name]; other != nil {
				s.report(k.Pos(), "%s is generated for both %s and %s; rename one of them", name, other.goName, k.goName)
			}
			owners[name] = k
		}
		s.checkMethodNames(k)
	}
	for name, k := range owners {
		s.declared[name] = k.Pos()
	}
	s.owners = owners
}

// isStandIn reports whether a declaration may be for the builds that lack the generated file.
func (s *source) isStandIn(at token.Pos) bool {
	f := s.fileAt(at)
	return s.constraint != "" && f != nil && f.constraint != "" && f.constraint != s.constraint
}

// handleMembers are the fields and methods that the generated handles have for every kind.
var handleMembers = []string{"Once", "IdempotencyKey", "Guarded", "to", "key", "once", "guard", "turn", "txn"}

func (s *source) checkMethodNames(k *kind) {
	taken := slices.Clone(handleMembers)
	for _, m := range k.with(roleRead) {
		taken = append(taken, prefixed("Watch", m.goName))
	}
	if k.form == formWorkflow {
		taken = append(taken, "Wait", "Do", "WatchStatus", "WatchHistory")
	}
	for _, given := range builtIn[k.form] {
		taken = append(taken, given.name)
		for _, m := range k.with(roleSignal) {
			if m.name == given.name {
				s.report(m.at, "each workflow has a method %s, so this signal needs another name", m.name)
			}
		}
	}
	for _, m := range k.with(roleWrite, roleSlow, roleRead, roleSignal) {
		if slices.Contains(taken, m.goName) {
			s.report(m.at, "the handles of %s need the name %s; rename the method, and put //quern:name %s above it if callers use that name", k.goName, m.goName, m.name)
		}
	}
	s.checkStoredNames(k.with(servedRoles...))
	s.checkStoredNames(k.with(roleIndex))
	versions := make(map[int]*method)
	for _, m := range k.with(roleUpgrade) {
		if other := versions[m.from]; other != nil {
			s.report(m.at, "%s already upgrades from version %d; give each old type its own version", other.goName, m.from)
		}
		versions[m.from] = m
	}
}

func (s *source) checkStoredNames(methods []*method) {
	seen := make(map[string]*method)
	for _, m := range methods {
		if !validMethodName.MatchString(m.name) {
			s.report(m.at, "%q cannot be the name of %s; use //quern:name with ASCII letters, digits and underscores", m.name, m.role)
		}
		if other := seen[m.name]; other != nil {
			s.report(m.at, "%s and %s both have the name %s for callers; rename one of them", other.goName, m.goName, m.name)
		}
		seen[m.name] = m
	}
}

// The end of a generated file records what the next run needs to know about this one.
const (
	servesPrefix = "//quern:serves "
	sumPrefix    = "//quern:sum "
)

// servedRoles are the roles of the methods that callers or stored data name.
var servedRoles = []role{roleWrite, roleSlow, roleRead, roleTask, roleStep, roleSignal}

// served returns the names on which callers and stored messages rely, such as Account/Deposit. Indexes
// are not among them, because a new name is the way to change an index.
func served(kinds []*kind) []string {
	var names []string
	for _, k := range kinds {
		for _, m := range k.with(servedRoles...) {
			names = append(names, k.name+"/"+m.storedAs())
			if m.role == roleSignal && m.name != m.storedAs() {
				names = append(names, k.name+"/"+m.name)
			}
		}
		if k.form != formGrain { // one method stands for the kind
			names = append(names, k.name+"/"+builtIn[k.form][0].name)
		}
	}
	slices.Sort(names)
	return names
}

// sumLine returns a hash of everything that decides how the generated code behaves. Tests compare it with
// the line that an earlier release has written, so it must not change for the same input.
func sumLine(kinds []*kind) string {
	var lines []string
	for _, k := range kinds {
		lines = append(lines, fmt.Sprintln(k.goName, k.name))
		if k.form != formGrain {
			lines = append(lines, fmt.Sprintln(k.goName, k.marks.words()))
		}
		for _, c := range k.collections {
			lines = append(lines, fmt.Sprintln(k.goName, "keeps", c.variable))
		}
		for _, m := range k.methods {
			parts := []string{k.goName, m.goName, m.turn, m.request.typ.String(), m.reply.String(), fmt.Sprint(m.fails, m.many, m.optional)}
			for _, d := range m.dependencies {
				parts = append(parts, d.name, d.typ.String())
			}
			parts = append(parts, m.marks.words()...)
			lines = append(lines, fmt.Sprintln(parts))
		}
	}
	slices.Sort(lines)
	return fmt.Sprintf("%s%.8x\n", sumPrefix, sha256.Sum256([]byte(strings.Join(lines, ""))))
}
