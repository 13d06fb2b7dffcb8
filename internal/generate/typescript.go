package generate

import (
	"bytes"
	"cmp"
	"fmt"
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// This file writes the TypeScript of a package's methods and feeds. typescript_values.go describes their values.

const (
	typeScriptMark = "typescript"
	// webPath is the package that embeds the JavaScript module. The generator copies the module from there,
	// so the copy has the version that the program requires, whatever the version of the generator.
	webPath = module + "/server/internal/web"
)

// readTypeScriptMark sets s.typeScript. The mark belongs to the package, so it may be in any comment.
func (s *source) readTypeScriptMark() {
	for _, c := range slices.SortedFunc(maps.Keys(s.unread), func(a, b *ast.Comment) int { return int(a.Pos() - b.Pos()) }) {
		m, _ := parseMark(c.Text)
		if m.word != typeScriptMark {
			continue
		}
		delete(s.unread, c)
		m.at = c.Pos()
		file := strings.Join(m.arguments, " ")
		switch {
		case path.Ext(file) != ".ts" || path.IsAbs(file) || strings.ContainsAny(file, ` \:~$`):
			s.report(m.at, "this mark needs one relative path with forward slashes; write %s", markForms[m.word].usage)
		case strings.HasPrefix(strings.ToLower(path.Base(file)), "quern."):
			s.report(m.at, "the JavaScript module has the name quern; choose another, such as api.ts")
		case s.typeScript != nil:
			s.report(m.at, "the package already has this mark at %s; remove one of the two", s.place(s.typeScript.at))
		case len(s.kinds) == 0:
			s.report(m.at, "this package has no kinds; move the mark to the package that has them")
		default:
			s.typeScript = &m
		}
	}
}

// typeScriptFiles returns the types and the JavaScript module, if the package asks for them. It reads further
// packages, so it must follow emit, whose output must not depend on the mark.
func (s *source) typeScriptFiles() ([]output, error) {
	if s.typeScript == nil {
		return nil, nil
	}
	target := filepath.Join(s.dir, filepath.FromSlash(s.typeScript.arguments[0]))
	origin, err := relativePath(filepath.Dir(target), s.dir)
	if err != nil {
		return nil, err
	}
	owner := fmt.Sprintf("// It describes the Go package in %q.\n", origin)
	code, err := s.typeScriptCode()
	if err != nil {
		return nil, err
	}
	files := []output{{path: target, content: []byte(header + "\n" + owner + code)}}

	s.loader.list([]string{webPath})
	dir := s.loader.listed[webPath].Dir
	if dir == "" {
		return nil, fmt.Errorf("%s: %s, which has the JavaScript module; run go mod tidy", s.place(s.typeScript.at), s.loader.whyOpaque(webPath))
	}
	for _, name := range []string{"quern.js", "quern.d.ts"} {
		content, err := os.ReadFile(filepath.Join(dir, "module", name))
		if err != nil {
			return nil, fmt.Errorf("reading the JavaScript module: %w", err)
		}
		files = append(files, output{path: filepath.Join(filepath.Dir(target), name), content: append([]byte(header+"\n\n"), unixLines(content)...)})
	}
	for i := range files {
		if files[i].previous, err = readPrevious(files[i].path); err != nil {
			return nil, err
		}
	}
	if previous := files[0].previous; len(previous) > 0 && !bytes.Contains(previous, []byte(owner)) {
		return nil, fmt.Errorf("%s: %s describes another package; give each package its own file, or delete the file after a move", s.place(s.typeScript.at), target)
	}
	return files, nil
}

// relativePath returns the path from one directory to another, with forward slashes.
func relativePath(from, to string) (_ string, err error) {
	if from, err = filepath.Abs(from); err != nil {
		return "", err
	}
	if to, err = filepath.Abs(to); err != nil {
		return "", err
	}
	relative, err := filepath.Rel(from, to)
	return filepath.ToSlash(relative), err
}

// typeScriptCode takes as many further passes as the types of the requests and replies need.
func (s *source) typeScriptCode() (string, error) {
	for {
		w := &tsWriter{source: newSource(s.syntax, s.loader), names: make(map[tsUse]string), definitions: make(map[string]string)}
		w.readKinds()
		w.warnings = nil // s has them already
		code := w.file()
		if !s.loader.readWanted() {
			s.warnings = append(s.warnings, w.warnings...)
			return code, w.err()
		}
	}
}

// tsWriter is one pass that writes TypeScript. Its output counts only if the pass has wanted no further package.
type tsWriter struct {
	*source

	at             token.Pos // the method or the feed that is being written, for errors
	paths, entries strings.Builder
	names          map[tsUse]string
	definitions    map[string]string // by name
	endless        bool              // a generic type has kept growing
}

// tsFrame gives paths and components the shape of an OpenAPI document, which quern.d.ts expects. Its names
// begin with a small letter, unlike those of the definitions.
const tsFrame = `
/** The methods and feeds, for connect<paths, components>(…). */
export interface paths {
%s}

/** The entries of the feeds. */
export interface components {
  schemas: {
%s  };
}
%s
export type write<Request, Reply, Refusal> = {
  post: {
    parameters: { query: { key: string } };
    requestBody: json<Request>;
    responses: { 200: json<Reply>; "4XX": json<{ refusal?: Refusal }> };
  };
};
export type read<Request, Reply, Refusal> = write<Request, Reply, Refusal> & { get: object };
type json<Body> = { content: { "application/json": Body } };
`

func (w *tsWriter) file() string {
	for _, k := range w.kinds {
		w.at = k.Pos()
		w.builtInMethods(k)
		for _, m := range k.methods {
			w.at = m.at
			if m.role == roleSignal {
				w.method(k, m.name, m.about, roleWrite, m.request.typ.resolved(), types.Typ[types.Bool], w.builtInRefusals("signal"))
			} else if m.isPublic() {
				w.method(k, m.name, m.about, m.role, m.request.typ.resolved(), m.reply.resolved(), w.markedRefusals(m.marks["refuses"]))
			}
		}
		for _, c := range k.collections {
			w.feed(k, c)
		}
	}
	var definitions strings.Builder
	for _, name := range slices.Sorted(maps.Keys(w.definitions)) {
		definitions.WriteString("\n" + w.definitions[name])
	}
	return fmt.Sprintf(tsFrame, indent(w.paths.String()), indent(indent(w.entries.String())), &definitions)
}

func (w *tsWriter) method(k *kind, name, about string, as role, request, reply types.Type, refusals []types.Object) {
	shape := "read"
	if as == roleWrite || as == roleSlow {
		shape = "write"
	}
	fmt.Fprintf(&w.paths, "%s%s: %s<%s, %s, %s>;\n", tsComment(about), tsString("/"+k.name+"/"+name), shape,
		w.value(request, inRequest), w.value(reply, inReply), w.refusalNames(refusals))
}

// builtInMethods writes the rows of builtIn, whose variables it declares in a package of their own.
func (w *tsWriter) builtInMethods(k *kind) {
	main := k.main()
	if main == nil {
		return
	}
	scratch := types.NewPackage("", "_")
	scratch.Scope().Insert(types.NewPkgName(token.NoPos, scratch, "W", w.require(workflowPath)))
	scratch.Scope().Insert(types.NewPkgName(token.NoPos, scratch, "T", w.require("time")))
	scratch.Scope().Insert(types.NewTypeName(token.NoPos, scratch, "Q", main.request.typ.resolved()))
	scratch.Scope().Insert(types.NewTypeName(token.NoPos, scratch, "A", main.reply.resolved()))
	if w.loader.isOpaque(workflowPath) || w.loader.isOpaque("time") {
		return
	}
	evaluate := func(text string) types.Type {
		if text == "" {
			return types.NewStruct(nil, nil)
		}
		result, _ := types.Eval(w.fset, scratch, token.NoPos, strings.ReplaceAll(text, "$", ""))
		return orInvalid(result.Type)
	}
	for _, m := range builtIn[k.form] {
		w.method(k, m.name, "", m.role, evaluate(m.request), evaluate(m.reply), w.builtInRefusals(string(k.form)+"."+m.name))
	}
}

func orInvalid(t types.Type) types.Type {
	if t == nil {
		return types.Typ[types.Invalid]
	}
	return t
}

// feed writes a collection, if it is a public feed.
func (w *tsWriter) feed(k *kind, c collection) {
	arguments := firstCall(c.value).Args
	if len(c.entries) != 1 || len(arguments) != 2 || !w.makesPublic(c) {
		return
	}
	w.at = c.value.Pos()
	name, ok := stringOf(w.evaluate(w.pkg, arguments[1]).Value)
	if !ok {
		w.wantImportsOf(w.pkg)
		w.report(w.at, "TypeScript needs the name of the feed %s; make the name a constant", c.variable)
	}
	value := w.value(orInvalid(w.evaluate(w.pkg, c.entries[0]).Type), inReply)
	fmt.Fprintf(&w.paths, "%s: { get: object };\n", tsString("/"+k.name+"/"+name))
	fmt.Fprintf(&w.entries, "%s: { Seq: number; Time: string; Value: %s };\n", tsString(k.name+"."+name+".Entry"), value)
}

// makesPublic reports whether the package calls Public on a collection, in its declaration or anywhere else.
func (w *tsWriter) makesPublic(c collection) bool {
	if chainCalls(c.value, "Public") {
		return true
	}
	for _, f := range w.filesOf(w.pkg) {
		for n := range ast.Preorder(f) {
			if call, ok := n.(*ast.CallExpr); ok && chainCalls(call, "Public") && types.ExprString(chainStart(call)) == c.variable {
				return true
			}
		}
	}
	return false
}

// chainStart returns the x of a chain like x.f(…).g(…).
func chainStart(e ast.Expr) ast.Expr {
	if x, name := cutCall(e); name != "" {
		return chainStart(x)
	}
	return e
}

// cutCall splits a call like x.Name(…). For any other expression, the name is empty.
func cutCall(e ast.Expr) (x ast.Expr, name string) {
	if call, ok := ast.Unparen(e).(*ast.CallExpr); ok {
		if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
			return selector.X, selector.Sel.Name
		}
	}
	return nil, ""
}

// chainCalls reports whether a chain like f(…).g(…).h(…) calls a method.
func chainCalls(e ast.Expr, method string) bool {
	x, name := cutCall(e)
	return name == method || (name != "" && chainCalls(x, method))
}

// refusalsOfBuiltIn has the Go names of the refusals that package workflow declares for its methods.
var refusalsOfBuiltIn = map[string]string{
	"signal":          "NotFound Ended Full TooLarge",
	"workflow.Start":  "Exists TooLarge",
	"workflow.Cancel": "NotFound",
	"workflow.Abort":  "NotFound",
	"workflow.Retry":  "NotFound Ended",
	"queue.Add":       "Invalid TooLarge Taken",
	"queue.Retry":     "NotFound",
	"queue.Drop":      "NotFound",
	"queue.Interrupt": "NotFound",
	"queue.SetLimit":  "Invalid",
	"queue.Take":      "Invalid",
	"queue.Extend":    "Lost",
	"queue.Finish":    "Lost Invalid",
}

func (w *tsWriter) builtInRefusals(method string) (all []types.Object) {
	for name := range strings.FieldsSeq(refusalsOfBuiltIn[method]) {
		all = append(all, w.require(workflowPath).Scope().Lookup(name))
	}
	return all
}

func (w *tsWriter) markedRefusals(m mark) (all []types.Object) {
	for _, argument := range m.arguments {
		if qualifier, name, ok := strings.Cut(argument, "."); ok && !w.declared[qualifier].IsValid() {
			all = append(all, w.require(w.findImport(qualifier, m.at)).Scope().Lookup(name))
		} else {
			all = append(all, w.lookUp(w.pkg, m.at, argument))
		}
	}
	return all
}

// refusalNames returns the union of the names, or string if the method declares none, or computes one at run time.
func (w *tsWriter) refusalNames(refusals []types.Object) string {
	var names []string
	for _, object := range refusals {
		w.require(failurePath)
		names = append(names, w.refusalName(object))
	}
	if len(names) == 0 || slices.Contains(names, "") {
		return "string"
	}
	return union(names...)
}

// refusalName follows declarations like NoOrg = failure.Refusal("NO_ORG").Status(404) to a constant. It returns
// that as a literal, or "" if there is none.
func (w *tsWriter) refusalName(object types.Object) string {
	for seen := make(map[types.Object]bool); object != nil && !seen[object]; {
		seen[object] = true
		_, e := w.declarationOf(object)
		if e == nil {
			break
		}
		if x, method := cutCall(e); method == "Status" {
			e = x
		}
		if name, ok := stringOf(w.evaluate(object.Pkg(), e).Value); ok {
			return tsString(name)
		}
		object = w.lookUp(object.Pkg(), e.Pos(), types.ExprString(e))
	}
	return ""
}

// require returns a package that the last pass must have read.
func (w *tsWriter) require(importPath string) *types.Package {
	if w.loader.isOpaque(importPath) {
		w.loader.want(importPath)
		w.report(w.typeScript.at, "%s, which TypeScript needs; run go mod tidy", w.loader.whyOpaque(importPath))
	}
	pkg, _ := w.loader.Import(importPath) // no package is being checked, so there is no cycle
	return pkg
}

// wantImportsOf lets the next pass know the constants that a package takes from others.
func (w *tsWriter) wantImportsOf(pkg *types.Package) {
	for _, imported := range pkg.Imports() {
		w.loader.want(imported.Path())
	}
}

// lookUp returns the object that a name like X or p.X denotes at a position, or nil.
func (w *tsWriter) lookUp(pkg *types.Package, at token.Pos, name string) types.Object {
	first, rest, qualified := strings.Cut(name, ".")
	_, object := pkg.Scope().Innermost(at).LookupParent(first, token.NoPos)
	if !qualified {
		return object
	}
	if imported, ok := object.(*types.PkgName); ok {
		return w.require(imported.Imported().Path()).Scope().Lookup(rest)
	}
	return nil
}

// evaluate returns the type and the value of an expression in a package's files, as far as they are known.
func (w *tsWriter) evaluate(pkg *types.Package, e ast.Expr) types.TypeAndValue {
	info := &types.Info{Types: make(map[ast.Expr]types.TypeAndValue)}
	_ = types.CheckExpr(w.fset, pkg, e.Pos(), e, info) // an error leaves the result empty
	return info.Types[e]
}

func stringOf(v constant.Value) (string, bool) {
	if v == nil || v.Kind() != constant.String {
		return "", false
	}
	return constant.StringVal(v), true
}

func (w *tsWriter) filesOf(pkg *types.Package) (all []*ast.File) {
	if pkg == nil {
		return nil
	}
	if pkg != w.pkg {
		return w.loader.read[pkg.Path()]
	}
	for _, f := range w.files {
		all = append(all, f.File)
	}
	return all
}

// declarationOf returns the comment of a type or a field, or the initial value of a constant or a variable.
func (w *tsWriter) declarationOf(object types.Object) (doc *ast.CommentGroup, value ast.Expr) {
	for _, f := range w.filesOf(object.Pkg()) {
		ast.Inspect(f, func(n ast.Node) bool {
			if n == nil || object.Pos() < n.Pos() || n.End() <= object.Pos() {
				return false
			}
			switch n := n.(type) {
			case *ast.GenDecl:
				if !n.Lparen.IsValid() {
					doc = n.Doc
				}
			case *ast.TypeSpec:
				doc = cmp.Or(n.Doc, doc)
			case *ast.Field:
				doc = cmp.Or(n.Doc, n.Comment)
			case *ast.ValueSpec:
				i := slices.IndexFunc(n.Names, func(name *ast.Ident) bool { return name.Pos() == object.Pos() })
				if i >= 0 && len(n.Values) == len(n.Names) {
					value = n.Values[i]
				}
			}
			return true
		})
	}
	return doc, value
}
