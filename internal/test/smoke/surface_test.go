//go:build smoke

package smoke

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"net/http"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/quern-io/quern/internal/command"
)

// surface holds the commands, flags, RPCs and routes of the product. Its methods may be called concurrently.
type surface struct {
	grammar *kong.Node
	timed   []string       // the commands that have --timeout
	routes  *http.ServeMux // has the patterns of a node's HTTP listener, except those of RPCs

	mu   sync.Mutex
	left map[string]bool // the names of everything that has not succeeded yet
}

func newSurface(t *testing.T) *surface {
	t.Helper()
	grammar, err := command.Grammar(t.Context())
	failOn(t, err)
	s := &surface{grammar: grammar, routes: http.NewServeMux(), left: make(map[string]bool)}
	s.addCommand(grammar)
	for _, name := range []protoreflect.FullName{"quern.v1", "grpc.health.v1", "grpc.reflection.v1", "grpc.reflection.v1alpha"} {
		protoregistry.GlobalFiles.RangeFilesByPackage(name, func(file protoreflect.FileDescriptor) bool {
			for i := range file.Services().Len() {
				s.addService(file.Services().Get(i))
			}
			return true
		})
	}
	for _, pattern := range registeredPatterns(t) {
		s.routes.Handle(pattern, http.NotFoundHandler())
		s.left[routeName(pattern)] = true
	}
	return s
}

func (s *surface) use(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.left, name)
}

func (s *surface) unused() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.left))
}

func (s *surface) addCommand(node *kong.Node) {
	if node.Leaf() {
		s.left[commandName(node)] = true
	}
	for spelling, name := range flagNames(node) {
		s.left[name] = true
		if spelling == "--timeout" {
			s.timed = append(s.timed, node.Path())
		}
	}
	for _, child := range node.Children {
		s.addCommand(child)
	}
}

func commandName(node *kong.Node) string { return `the command "` + node.FullPath() + `"` }

// flagNames returns a name for each spelling of a command's own flags.
func flagNames(node *kong.Node) map[string]string {
	names := make(map[string]string)
	for _, flag := range node.Flags {
		spellings := []string{"--" + flag.Name}
		for _, alias := range flag.Aliases {
			spellings = append(spellings, "--"+alias)
		}
		if flag.Short != 0 {
			spellings = append(spellings, "-"+string(flag.Short))
		}
		for _, spelling := range spellings {
			names[spelling] = "the flag " + spelling + " of " + declarer(node, flag)
		}
	}
	return names
}

// declarer names the struct that declares a flag, or else the flag's command.
func declarer(node *kong.Node, flag *kong.Flag) string {
	fields := reflect.Indirect(node.Target)
	for _, f := range reflect.VisibleFields(fields.Type()) {
		if f.Type == flag.Target.Type() && fields.FieldByIndex(f.Index).UnsafeAddr() == flag.Target.UnsafeAddr() {
			return fields.FieldByIndex(f.Index[:len(f.Index)-1]).Type().String()
		}
	}
	return node.FullPath()
}

// ran records the arguments of a run that has exited with 0. The parser has accepted them, so a word before "--"
// that looks like a flag is one.
func (s *surface) ran(args []string) {
	if end := slices.Index(args, "--"); end >= 0 {
		args = args[:end]
	}
	node := s.grammar
	flags := flagNames(node)
	for _, arg := range args {
		if name, ok := flags[arg]; ok { // --help and --version keep the command from running
			s.use(name)
			return
		}
	}
	for _, arg := range args {
		if i := slices.IndexFunc(node.Children, func(child *kong.Node) bool { return child.Name == arg }); i >= 0 {
			node = node.Children[i]
			maps.Copy(flags, flagNames(node))
		}
		spelling, _, _ := strings.Cut(arg, "=")
		s.use(flags[spelling])
	}
	s.use(commandName(node))
}

func (s *surface) addService(service protoreflect.ServiceDescriptor) {
	if service.Name() == "PeerService" { // only nodes call it
		return
	}
	for i := range service.Methods().Len() {
		method := service.Methods().Get(i)
		s.left[rpcName(method, "grpc")] = true
		// Over HTTP, the calls of GrainService have the paths of their kinds.
		isWatch := method.IsStreamingServer() && !method.IsStreamingClient()
		if service.ParentFile().Package() == "quern.v1" && (service.Name() != "GrainService" || isWatch) {
			s.left[rpcName(method, "http")] = true
		}
	}
}

func rpcName(method protoreflect.MethodDescriptor, transport string) string {
	return "the RPC " + string(method.FullName()) + " over " + transport
}

func routeName(pattern string) string { return `the route "` + pattern + `"` }

// registeredPatterns returns the patterns that the server passes to its ServeMux. It reads them from the source,
// because a ServeMux does not list its patterns.
func registeredPatterns(t *testing.T) (patterns []string) {
	t.Helper()
	paths, err := filepath.Glob("../../../server/internal/web/*.go")
	failOn(t, err)
	positions := token.NewFileSet()
	var files []*ast.File
	for _, path := range paths {
		if !strings.HasSuffix(path, "_test.go") {
			file, err := parser.ParseFile(positions, path, nil, parser.SkipObjectResolution)
			failOn(t, err)
			files = append(files, file)
		}
	}
	lenient := types.Config{Error: func(error) {}} // the package's own constants need none of its imports
	pkg, _ := lenient.Check("web", positions, files, nil)
	for _, file := range files {
		for node := range ast.Preorder(file) {
			call, ok := node.(*ast.CallExpr)
			if !ok || !strings.HasSuffix(strings.TrimSuffix(types.ExprString(call.Fun), "Func"), ".mux.Handle") {
				continue
			}
			source := types.ExprString(call.Args[0])
			if strings.HasSuffix(source, ".Procedure") { // an RPC
				continue
			}
			pattern, err := types.Eval(positions, pkg, call.Pos(), source)
			if err != nil || pattern.Value == nil {
				t.Fatalf("%s: the pattern %s is not a constant of its package", positions.Position(call.Pos()), source)
			}
			patterns = append(patterns, constant.StringVal(pattern.Value))
		}
	}
	if len(patterns) == 0 {
		t.Fatal("the server's source registers no routes")
	}
	return patterns
}
