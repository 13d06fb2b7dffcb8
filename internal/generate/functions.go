package generate

import (
	"cmp"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

// A function is an element of the method set of a kind's struct, which may or may not be for Quern.
type function struct {
	object   *types.Func   // nil for a signal, and for the job of workers
	at       token.Pos     // of its name, or of the kind if it is from another package
	decl     *ast.FuncDecl // nil if it is from another package or from an interface
	promoted bool          // from an embedded field

	parameters, results []field
}

// A field is one parameter or result. Its name may be empty.
type field struct {
	name string
	typ  *typ
}

// functionsOf returns the methods that generated code can call on a kind's struct, in the order of the source.
func (s *source) functionsOf(k *kind) (all []*function) {
	s.lookIntoEmbedded(k.state, k.Pos(), make(map[*types.Named]bool))
	for selection := range types.NewMethodSet(types.NewPointer(k.state)).Methods() {
		object, ok := selection.Obj().(*types.Func)
		if !ok || (!object.Exported() && object.Pkg() != s.pkg) {
			continue
		}
		f := &function{object: object, at: k.Pos(), decl: s.decls[object.Pos()], promoted: len(selection.Index()) > 1}
		spelled := new(ast.FuncType)
		if f.decl != nil {
			f.at = object.Pos()
			if object.Origin() == object { // otherwise its declaration has type parameters
				spelled = f.decl.Type
			}
		}
		if s.hasForeignMarks(f) {
			s.warn(f.at, "the marks of %s have no effect, because it comes from another package; put them on a method of %s that calls it", object.Name(), k.goName)
		}
		f.parameters = fields(object.Signature().Params(), spelled.Params, f.at)
		f.results = fields(object.Signature().Results(), spelled.Results, f.at)
		all = append(all, f)
	}
	slices.SortStableFunc(all, func(a, b *function) int { return cmp.Compare(a.at, b.at) })
	return all
}

func (s *source) lookIntoEmbedded(t types.Type, at token.Pos, seen map[*types.Named]bool) {
	named := namedOf(t)
	if named == nil || seen[named.Origin()] {
		return
	}
	seen[named.Origin()] = true
	s.lookInto(&typ{checked: named, at: at})
	if structure, ok := named.Underlying().(*types.Struct); ok {
		for f := range structure.Fields() {
			if f.Embedded() {
				s.lookIntoEmbedded(f.Type(), at, seen)
			}
		}
	}
}

// fields pairs the variables of a signature with their syntax, which may be nil.
func fields(variables *types.Tuple, list *ast.FieldList, at token.Pos) (all []field) {
	for v := range variables.Variables() {
		all = append(all, field{strings.TrimLeft(v.Name(), "_"), &typ{checked: v.Type(), at: at}})
	}
	if list == nil || list.NumFields() != len(all) {
		return all
	}
	rest := all
	for _, f := range list.List {
		for range max(1, len(f.Names)) {
			rest[0].typ.expr = f.Type
			rest = rest[1:]
		}
	}
	return all
}

func (f *function) doc() *ast.CommentGroup {
	if f.decl == nil {
		return nil
	}
	return f.decl.Doc
}

// owner returns the import path and the name of the type that declares f.
func (f *function) owner() (importPath, name string) {
	receiver := f.object.Signature().Recv()
	if receiver == nil {
		return "", ""
	}
	return nameOf(receiver.Type())
}

// isFromKind reports whether the type that declares f is a kind itself.
func (s *source) isFromKind(f *function) bool {
	from, name := f.owner()
	if from != ownPath {
		return name != "" && f.object.Pkg().Scope().Lookup(name+"Kind") != nil
	}
	return slices.ContainsFunc(s.kinds, func(k *kind) bool { return k.goName == name })
}

// hasForeignMarks reports whether f has marks in another package, in which they belong to no kind.
func (s *source) hasForeignMarks(f *function) bool {
	from, _ := f.owner()
	for _, file := range s.loader.read[from] {
		for _, decl := range file.Decls {
			if decl, ok := decl.(*ast.FuncDecl); ok && decl.Name.Pos() == f.object.Pos() {
				return hasMarks(decl.Doc) && !s.isFromKind(f)
			}
		}
	}
	return false
}

// declarationsOf returns the declarations of a method in all files, including tests and the files for other platforms.
func (s *source) declarationsOf(owner, name string) (all []*ast.FuncDecl) {
	for _, decl := range s.decls {
		if decl.Name.Name == name && strings.TrimPrefix(types.ExprString(decl.Recv.List[0].Type), "*") == owner {
			all = append(all, decl)
		}
	}
	return all
}

// warnOfUnbound reports the methods that look as if Quern should call them, but that nothing calls.
func (s *source) warnOfUnbound() {
	for _, k := range s.kinds {
		for _, m := range k.methods {
			if m.object != nil {
				s.used[m.object.Origin()] = true
			}
		}
	}
	for _, k := range s.kinds {
		s.warnOfStrayReceivers(k)
		for _, f := range k.functions {
			if why := s.whyUnbound(k, f); why != "" && !s.isUsed(f.object) {
				s.warn(f.at, "%s is not bound, because %s. If it is a helper for other packages, write var _ = (*%s).%[1]s", f.object.Name(), why, k.goName)
			}
		}
	}
}

// warnOfStrayReceivers reports the functions that would be receivers if they were methods of the kind.
func (s *source) warnOfStrayReceivers(k *kind) {
	for _, object := range s.info.Defs {
		f, ok := object.(*types.Func)
		if !ok || f.Type() == nil || s.isUsed(f) {
			continue
		}
		stray := &function{object: f, parameters: fields(f.Signature().Params(), nil, f.Pos())}
		if s.needsReceiver(k, stray) {
			s.warn(f.Pos(), "%s is not bound, because it is not a method of %s; declare it on *%[2]s, or on one embedded struct", f.Name(), k.goName)
		}
	}
}

// whyUnbound returns the reason and the remedy, or "" if f does not look like a handler.
func (s *source) whyUnbound(k *kind, f *function) string {
	i := slices.IndexFunc(f.parameters, resemblesTurn)
	takesTurn := slices.ContainsFunc(f.parameters, isTurn)
	switch {
	case k.form != formGrain && i >= 0:
		return "a " + string(k.form) + " calls only exported methods that take a *workflow.Attempt"
	case f.promoted && (!takesTurn || s.isFromKind(f)):
		return ""
	case f.promoted && slices.ContainsFunc(f.parameters, isOutcome):
		return "it belongs to no task or method that needs a receiver; correct its name"
	case f.promoted && f.decl == nil:
		return "it comes from another package; call it from a method of the kind"
	case f.promoted:
		return "it belongs to an embedded struct; put //quern:name " + f.object.Name() + " or //quern:internal above it"
	case takesTurn:
		return "it is not exported; export it, or put //quern:internal above it"
	case i >= 0:
		return "its " + f.parameters[i].typ.String() + " is not a turn; let it take a *grains.Turn, View, SlowTurn or TaskTurn"
	default:
		return ""
	}
}

func resemblesTurn(p field) bool {
	_, name := nameOf(p.typ.resolved())
	return slices.Contains([]string{"Context", "Turn", "SlowTurn", "TaskTurn", "AnyTurn", "View"}, name) ||
		slices.Contains([]string{"Attempt", "Done"}, p.typ.nameIn(workflowPath)) || p.typ.nameIn(grainsPath) == "Reader"
}
