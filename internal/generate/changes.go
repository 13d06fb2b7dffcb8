package generate

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file compares a generated file with the previous one. It reads the code of both, so that it
// needs no record that an earlier release has not written.

// refuse reports a change of a kind or of a method like Account/Pay, unless the user has accepted it. It returns true if
// it has reported the change.
func (s *source) refuse(at token.Pos, name, format string, args ...any) bool {
	if _, ok := s.accepted[name]; ok {
		s.accepted[name] = true
		s.warn(at, "accepted: %s", fmt.Sprintf(format, args...)) // one name can cover several changes
		return false
	}
	s.report(at, "%s. To make the change on purpose, generate once with --accept %s", fmt.Sprintf(format, args...), name)
	return true
}

// bindings describes what the generated constructor of one kind does.
type bindings struct {
	dependencies []parameter
	public       map[string]bool // by the stored name of each method and task
	reaches      map[string]int  // the number of options Reaches, by the stored name of each method
	receivers    []string        // what they receive, such as "the results of Collect"
	parts        []string        // the indexes and upgrades, such as "the index ByCity"
	collections  []string        // the names of their variables
}

// parameter is a dependency of a constructor. Its type has import paths in place of the names of packages.
type parameter struct{ name, typ string }

var mergeConflict = regexp.MustCompile(`(?ms)^<{7}[^\n]*\n(.*?)(?:^\|{7}.*?)?^={7}\n(.*?)^>{7}[^\n]*`)

// checkChanges reports the differences between two generated files that the compiler would accept.
func (s *source) checkChanges(previous, next []byte) {
	s.checkLost(previous)
	now := readBindings(next)
	for _, side := range []string{"$1", "$2"} {
		before := readBindings(mergeConflict.ReplaceAll(previous, []byte(side)))
		for _, k := range s.kinds {
			s.checkOpened(k, before[k.name])
			if old := before[k.name]; old != nil {
				s.checkBindings(k, old, now[k.name])
				s.checkOrder(k, old.dependencies, now[k.name].dependencies)
			}
		}
	}
}

// checkLost reports the names that the previous generated file has served, and that the kinds no longer have.
func (s *source) checkLost(previous []byte) {
	var before []string
	for line := range strings.Lines(string(previous)) {
		if name, ok := strings.CutPrefix(line, servesPrefix); ok {
			before = append(before, strings.TrimSpace(name))
		}
	}
	now := served(s.kinds)
	for _, name := range before {
		if slices.Contains(now, name) {
			continue
		}
		kindName, methodName, _ := strings.Cut(name, "/")
		i := slices.IndexFunc(s.kinds, func(k *kind) bool { return k.name == kindName })
		if i < 0 {
			refused := s.refuse(token.NoPos, kindName, "the kind %s is gone, so its grains would be out of reach. If you have renamed its struct, put //quern:name %[1]s above it", kindName)
			s.lostKind = s.lostKind || refused
			continue
		}
		at := s.kinds[i].Pos()
		for _, m := range s.kinds[i].with(servedRoles...) {
			if !slices.Contains(before, kindName+"/"+m.name) {
				at = m.at // probably the renamed method
				break
			}
		}
		if s.kinds[i].form == formWorkflow {
			s.refuse(at, name, "%s is gone, so the runs that have used it would be blocked. If you have renamed it, put //quern:name %s above it. "+
				"If you have removed it, call w.Removed(%[2]q) in its place", name, methodName)
			continue
		}
		s.refuse(at, name, "%s is gone, so its callers and its waiting messages would fail. If you have renamed it, or moved it to an embedded struct, put //quern:name %s above it", name, methodName)
	}
}

// checkOpened reports the new public methods that were probably meant to be internal. One that is public already
// gets only a warning, because callers may depend on it. old may be nil.
func (s *source) checkOpened(k *kind, old *bindings) {
	for _, m := range k.methods {
		wasPublic := old != nil && old.public[m.name]
		if m.isPublic() && !wasPublic && suggestsInternal(m.doc()) {
			s.report(m.at, "%s/%s would be public; write //quern:internal on a line of its own, or reword its comment", k.name, m.name)
		}
	}
}

func (s *source) checkBindings(k *kind, old, now *bindings) {
	for _, m := range k.methods {
		name := k.name + "/" + m.name
		if wasPublic, existed := old.public[m.name]; existed && !wasPublic && m.isPublic() {
			s.refuse(m.at, name, "%s would become public; put //quern:internal above it", name)
		}
		if m.isPublic() && now.reaches[m.name] < old.reaches[m.name] {
			s.refuse(m.at, name, "rules would no longer check a key in the request of %s; restore //quern:with Reaches(…)", name)
		}
	}
	for _, what := range old.receivers {
		if !slices.Contains(now.receivers, what) {
			s.refuse(k.Pos(), receiverName(k, what), "%s would no longer receive %s; keep the receiver, and end its name with Done or Refused", k.goName, what)
		}
	}
	// These are removed in the ordinary course of things, and a node refuses to lose data.
	for _, part := range old.parts {
		if !slices.Contains(now.parts, part) {
			s.warn(k.Pos(), "%s no longer has %s", k.goName, part)
		}
	}
	for _, variable := range old.collections {
		if at := s.declared[variable]; at.IsValid() && !slices.Contains(now.collections, variable) {
			s.warn(at, "%s no longer keeps %s; set it to a call of NewTable or NewFeed with %[1]sKind, or pass it to the kind's Keeps", k.goName, variable)
		}
	}
}

// These begin the elements of bindings.receivers.
const (
	resultsOf  = "the results of "
	refusalsOf = "the refusals of "
)

// receiverName returns the name that accepts the loss of a receiver. It is the task's or the method's name, so that
// one name removes both.
func receiverName(k *kind, what string) string {
	if task, ok := strings.CutPrefix(what, resultsOf); ok {
		return k.name + "/" + task
	}
	if method, ok := strings.CutPrefix(what, refusalsOf); ok {
		return method
	}
	return k.name
}

// checkOrder reports dependencies that may have changed places. One value can fit several interfaces, so the
// constructor's callers might still compile.
func (s *source) checkOrder(k *kind, old, now []parameter) {
	var places []int // the new ones, in the old order
	moved := false
	for i, was := range old {
		place := slices.IndexFunc(now, func(p parameter) bool { return p.typ == was.typ })
		if place < 0 {
			place = slices.IndexFunc(now, func(p parameter) bool { return p.name == was.name })
		}
		if place >= 0 {
			places = append(places, place)
			moved = moved || place != i
		}
	}
	unrecognized := len(old) - len(places)
	if !slices.IsSorted(places) || (len(old) == len(now) && (moved || unrecognized > 1)) {
		s.refuse(k.Pos(), k.name, "%sKind orders its dependencies by name, and would take (%s) in place of (%s); choose names that keep the order, or correct all its callers",
			prefixed("New", k.goName), listNames(now), listNames(old))
	}
}

func listNames(parameters []parameter) string {
	var names []string
	for _, p := range parameters {
		names = append(names, p.name)
	}
	return strings.Join(names, ", ")
}

// storedNames maps the expressions of a generated file, such as AccountKind and AccountMethods.Transfer, to stored names.
type storedNames map[string]string

// codeOf, followed by an expression, maps to the code of its declaration.
const codeOf = "code of "

// readBindings returns the bindings in a generated file, by the stored names of their kinds. It skips damaged parts.
func readBindings(content []byte) map[string]*bindings {
	file, _ := parser.ParseFile(token.NewFileSet(), File, string(content), parser.SkipObjectResolution)
	names := make(storedNames)
	paths := make(map[string]string)
	for n := range ast.Preorder(file) {
		switch n := n.(type) {
		case *ast.ImportSpec:
			paths[n.Name.String()] = pathOf(n)
		case *ast.ValueSpec:
			if len(n.Values) == 1 {
				names.add(n.Names[0].Name, n.Values[0])
			}
		}
	}
	constructors := make(map[string]string)
	for constant, stored := range names {
		constructors[prefixed("New", constant)] = stored
	}
	all := make(map[string]*bindings)
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Recv != nil || constructors[f.Name.Name] == "" {
			continue
		}
		b := &bindings{dependencies: dependenciesOf(f, paths), public: make(map[string]bool), reaches: make(map[string]int)}
		for n := range ast.Preorder(f) {
			if call, ok := n.(*ast.CallExpr); ok {
				b.add(call, names, paths)
			}
		}
		all[constructors[f.Name.Name]] = b
	}
	return all
}

// add adds the name in a constant, or the names in a variable like AccountMethods.
func (names storedNames) add(variable string, value ast.Expr) {
	switch value := value.(type) {
	case *ast.BasicLit:
		names[variable], _ = strconv.Unquote(value.Value)
	case *ast.CompositeLit:
		structure, ok := value.Type.(*ast.StructType)
		if !ok || len(structure.Fields.List) != len(value.Elts) {
			return
		}
		for i, f := range structure.Fields.List {
			if call := firstCall(value.Elts[i]); call != nil && len(call.Args) > 0 && len(f.Names) == 1 {
				names.add(variable+"."+f.Names[0].Name, call.Args[len(call.Args)-1])
				names[codeOf+variable+"."+f.Names[0].Name] = types.ExprString(value.Elts[i])
			}
		}
	}
}

// withKind returns a name like Account/Pay for a method that the file declares, and otherwise its Go name.
func (names storedNames) withKind(method ast.Expr, paths map[string]string) string {
	written := types.ExprString(method)
	first, rest, _ := strings.Cut(written, ".")
	switch {
	case names[written] != "":
		return names[strings.TrimSuffix(first, "Methods")+"Kind"] + "/" + names[written]
	case paths[first] != "":
		return rest
	default:
		return written
	}
}

var qualifierPattern = regexp.MustCompile(`\w+\.`)

func dependenciesOf(constructor *ast.FuncDecl, paths map[string]string) (all []parameter) {
	expand := func(qualifier string) string {
		return cmp.Or(paths[strings.TrimSuffix(qualifier, ".")], qualifier) + "."
	}
	list := constructor.Type.Params.List
	for _, f := range list[:max(0, len(list)-1)] {
		for _, name := range f.Names {
			all = append(all, parameter{name.Name, qualifierPattern.ReplaceAllStringFunc(types.ExprString(f.Type), expand)})
		}
	}
	return all
}

// add notes a call in a constructor. It sees the call of Internal before the call to which that applies.
func (b *bindings) add(outer *ast.CallExpr, names storedNames, paths map[string]string) {
	call := firstCall(outer)
	if len(call.Args) == 0 {
		return
	}
	qualifier, function := cutQualifier(call.Fun)
	subject := types.ExprString(call.Args[0])
	if function == "Keeps" {
		b.collections = append(b.collections, subject)
	}
	if paths[qualifier] != grainsPath {
		return
	}
	switch name := names[subject]; function {
	case "OnWrite", "OnRead", "OnQuery":
		b.reaches[name] = strings.Count(names[codeOf+subject], ").Reaches(")
		if _, seen := b.public[name]; !seen {
			b.public[name] = call == outer
		}
	case "OnTask":
		b.public[name] = false
		if done, ok := call.Args[len(call.Args)-1].(*ast.FuncLit); ok && strings.HasPrefix(types.ExprString(done.Type), "func(state ") {
			b.receivers = append(b.receivers, resultsOf+name)
		}
	case "OnRefusal":
		b.receivers = append(b.receivers, refusalsOf+names.withKind(call.Args[0], paths))
	case "OnAnyRefusal":
		b.receivers = append(b.receivers, "all other refusals")
	case "OnIndex":
		b.parts = append(b.parts, "the index "+name)
	case "Upgrade":
		b.parts = append(b.parts, "the upgrade from version "+subject)
	}
}
