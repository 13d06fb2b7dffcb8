package docscheck

import (
	"errors"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// root is the module's root, relative to this directory.
const root = "../../../.."

var (
	// This pattern matches `dir/file.go: Name`. The space and the name are optional, and a method
	// is written as Type.Method or (*Type).Method.
	reference = regexp.MustCompile(`([\w./-]+\.go)(?::\s*\(?\*?([A-Za-z_]\w*)\)?(?:\.([A-Za-z_]\w*))?)?`)
	// This pattern matches the target of a Markdown link.
	link = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	// makeCommand matches `make target` in code, including variable assignments before or after
	// the target.
	makeCommand = regexp.MustCompile("(?m)(?:^[ \\t]*(?:[$] )?|[;&|] *|`)make((?:[ \\t]+[\\w./=:-]+)+)")
	// This pattern matches a fenced code block.
	fence = regexp.MustCompile("(?s)```.*?```")
	// This pattern matches a line of an indented code block.
	indented = regexp.MustCompile(`(?m)^(?:    |\t).*$`)
	// This pattern matches inline code.
	span = regexp.MustCompile("`[^`\n]+`")
	// This pattern matches the targets of a rule in the Makefile.
	target = regexp.MustCompile(`(?m)^([A-Za-z0-9_ -]+):(?:[^=]|$)`)
)

// TestReferences checks that every Go file mentioned in a document exists. If the document also
// names an identifier in that file, the file must declare the identifier.
func TestReferences(t *testing.T) {
	t.Parallel()
	for _, doc := range documents(t) {
		// Entries for earlier releases may mention files that no longer exist.
		if doc == "CHANGELOG.md" {
			continue
		}
		for _, ref := range reference.FindAllStringSubmatch(read(t, doc), -1) {
			checkReference(t, doc, ref[1], ref[2], ref[3])
		}
	}
}

func checkReference(t *testing.T, doc, file, name, method string) {
	t.Helper()
	found := locate(t, doc, file)
	if len(found) == 0 {
		t.Errorf("%s names %s, which does not exist", doc, file)
		return
	}
	if name == "" {
		return
	}
	for _, f := range found {
		if declares(t, f, name, method) {
			return
		}
	}
	if method != "" {
		name += "." + method
	}
	t.Errorf("%s names %s in %s, which does not declare it", doc, name, file)
}

// locate returns the files to which a path in a document can refer. The path is tried relative to
// the root, then relative to the document, and then as a suffix of any path.
func locate(t *testing.T, doc, file string) []string {
	t.Helper()
	for _, base := range []string{"", path.Dir(doc)} {
		p := path.Join(base, file)
		if _, err := os.Stat(filepath.Join(root, p)); err == nil {
			return []string{p}
		}
	}
	var found []string
	for _, f := range goFiles(t) {
		if strings.HasSuffix(f, "/"+file) {
			found = append(found, f)
		}
	}
	return found
}

// declares reports whether a file declares the given name. If the argument method is not empty,
// the name must be a type, and the file must declare that method or field for the type.
func declares(t *testing.T, file, name, method string) bool {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, file), nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range f.Decls {
		switch d := d.(type) {
		case *ast.FuncDecl:
			receiver := receiverOf(d)
			if method == "" && d.Name.Name == name || receiver == name && d.Name.Name == method {
				return true
			}
		case *ast.GenDecl:
			if slices.ContainsFunc(d.Specs, func(s ast.Spec) bool { return specifies(s, name, method) }) {
				return true
			}
		}
	}
	return false
}

// specifies reports whether s declares a type, constant or variable with the given name. If the
// argument member is not empty, s must declare a type with that field or interface method.
func specifies(s ast.Spec, name, member string) bool {
	switch s := s.(type) {
	case *ast.TypeSpec:
		return s.Name.Name == name && (member == "" || hasMember(s.Type, member))
	case *ast.ValueSpec:
		return member == "" && slices.ContainsFunc(s.Names, func(n *ast.Ident) bool { return n.Name == name })
	default:
		return false
	}
}

func hasMember(e ast.Expr, member string) bool {
	var fields *ast.FieldList
	switch e := e.(type) {
	case *ast.StructType:
		fields = e.Fields
	case *ast.InterfaceType:
		fields = e.Methods
	default:
		return false
	}
	for _, f := range fields.List {
		if slices.ContainsFunc(f.Names, func(n *ast.Ident) bool { return n.Name == member }) {
			return true
		}
	}
	return false
}

func receiverOf(d *ast.FuncDecl) string {
	if d.Recv == nil || len(d.Recv.List) == 0 {
		return ""
	}
	e := d.Recv.List[0].Type
	for {
		switch x := e.(type) {
		case *ast.StarExpr:
			e = x.X
		case *ast.IndexExpr:
			e = x.X
		case *ast.IndexListExpr:
			e = x.X
		case *ast.Ident:
			return x.Name
		default:
			return ""
		}
	}
}

// TestMakeTargets checks that every make target in the documentation exists.
func TestMakeTargets(t *testing.T) {
	t.Parallel()
	targets := make(map[string]bool)
	for _, m := range target.FindAllStringSubmatch(read(t, "Makefile"), -1) {
		for name := range strings.FieldsSeq(m[1]) {
			targets[name] = true
		}
	}
	for _, doc := range documents(t) {
		text := read(t, doc)
		code := strings.Join(slices.Concat(fence.FindAllString(text, -1), indented.FindAllString(text, -1), span.FindAllString(text, -1)), "\n")
		for _, m := range makeCommand.FindAllStringSubmatch(code, -1) {
			for word := range strings.FieldsSeq(m[1]) {
				if !strings.ContainsAny(word, "=/.:") && !strings.HasPrefix(word, "-") && !targets[word] {
					t.Errorf("%s mentions make %s, but there is no such target", doc, word)
				}
			}
		}
	}
}

// TestLinks checks that every relative link points to an existing file.
func TestLinks(t *testing.T) {
	t.Parallel()
	for _, doc := range documents(t) {
		prose := span.ReplaceAllString(fence.ReplaceAllString(read(t, doc), ""), "")
		for _, m := range link.FindAllStringSubmatch(prose, -1) {
			to, _, _ := strings.Cut(m[1], "#")
			if to == "" || strings.Contains(to, "://") || strings.HasPrefix(to, "mailto:") {
				continue
			}
			if _, err := os.Stat(filepath.Join(root, path.Dir(doc), to)); err != nil {
				t.Errorf("%s links to %s, which does not exist", doc, to)
			}
		}
	}
}

// TestMakeHelp checks that the Makefile's main targets have help texts.
func TestMakeHelp(t *testing.T) {
	t.Parallel()
	makefile := read(t, "Makefile")
	for _, name := range []string{"help", "run", "test", "lint", "generate", "bench", "fuzz", "cover", "vuln", "clean"} {
		if !regexp.MustCompile(`(?m)^` + name + `:.*## \S`).MatchString(makefile) {
			t.Errorf("the Makefile has no target %s with a help text", name)
		}
	}
}

// TestMakefileNamesNoTest checks that only build tags decide which tests run. A name in the Makefile
// would apply to the tests of that name in every package.
func TestMakefileNamesNoTest(t *testing.T) {
	t.Parallel()
	selection := regexp.MustCompile(`\bTest[A-Z(]\w*|-skip\b|-short\b`)
	if found := selection.FindAllString(read(t, "Makefile"), -1); found != nil {
		t.Errorf("the Makefile selects tests with %q", found)
	}
}

// documents returns the paths of the project's Markdown files, relative to the root.
func documents(t *testing.T) []string {
	t.Helper()
	var all []string
	walk(t, func(p string) {
		if strings.HasSuffix(p, ".md") {
			all = append(all, p)
		}
	})
	return all
}

func goFiles(t *testing.T) []string {
	t.Helper()
	var all []string
	walk(t, func(p string) {
		if strings.HasSuffix(p, ".go") {
			all = append(all, p)
		}
	})
	return all
}

// walk calls visit with the path of every file in the project, relative to the root.
func walk(t *testing.T, visit func(p string)) {
	t.Helper()
	err := filepath.WalkDir(root, func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := d.Name()
		if d.IsDir() {
			if p != root && (strings.HasPrefix(name, ".") || name == "testdata" || name == "quern-data" || name == "results") {
				return filepath.SkipDir
			}
			return nil
		}
		rel, err := filepath.Rel(root, p)
		if err != nil {
			return err
		}
		visit(filepath.ToSlash(rel))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, name))
	if errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("%s does not exist yet", name)
	}
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

var (
	// goTest matches a "go test" command.
	goTest = regexp.MustCompile(`\bgo test ([^\n` + "`" + `]+)`)
	// This expression matches a "go test" command's -run or -bench pattern.
	chosen = regexp.MustCompile(`-(?:run|bench)[ =]'?([^ ']+)`)
	// This pattern matches a "go test" command's packages.
	folders = regexp.MustCompile(` (\.[\w./]*)`)
	// tagged matches a "go test" command's build tags.
	tagged = regexp.MustCompile(`-tags[ =]([\w,]+)`)
	// testFunc matches the declaration of a test, benchmark, example or fuzz target.
	testFunc = regexp.MustCompile(`(?m)^func ((?:Test|Benchmark|Example|Fuzz)\w*)\(`)
)

// TestGoTestCommands checks that each pattern of every "go test" command in the documentation
// matches a test under the command's build tags.
func TestGoTestCommands(t *testing.T) {
	t.Parallel()
	for _, doc := range documents(t) {
		for _, command := range goTest.FindAllStringSubmatch(read(t, doc), -1) {
			linux := build.Default
			linux.GOOS = "linux"
			if tags := tagged.FindStringSubmatch(command[1]); tags != nil {
				linux.BuildTags = strings.Split(tags[1], ",")
			}
			var names []string
			for _, folder := range folders.FindAllStringSubmatch(" "+command[1], -1) {
				files, err := filepath.Glob(filepath.Join(root, folder[1], "*_test.go"))
				if err != nil {
					t.Fatal(err)
				}
				for _, file := range files {
					if built, _ := linux.MatchFile(filepath.Split(file)); !built {
						continue
					}
					for _, f := range testFunc.FindAllStringSubmatch(read(t, strings.TrimPrefix(file, root)), -1) {
						names = append(names, f[1])
					}
				}
			}
			for _, m := range chosen.FindAllStringSubmatch(command[1], -1) {
				for pattern := range strings.SplitSeq(m[1], "|") {
					pattern, _, _ = strings.Cut(pattern, "/")
					if pattern != "xxx" && !slices.ContainsFunc(names, regexp.MustCompile(pattern).MatchString) {
						t.Errorf("%s mentions go test %s, but %s matches no test", doc, command[1], pattern)
					}
				}
			}
		}
	}
}
