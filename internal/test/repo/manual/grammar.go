package manual

import (
	"fmt"
	"go/constant"
	"go/types"
	"io"
	"reflect"
	"regexp"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/internal/command/cli"
)

// grammar returns the parser's model of the commands, arguments and flags of internal/command.
func (s *source) grammar() (*kong.Node, error) {
	found, err := s.find("internal/command", "commands")
	if err != nil {
		return nil, err
	}
	model := reflect.New(shapeOf(found.Type())).Interface()
	parser, err := kong.New(model, append(cli.Options(io.Discard, io.Discard), kong.Name("quern"))...)
	if err != nil {
		return nil, fmt.Errorf("build the parser of internal/command: %w", err)
	}
	return parser.Model.Node, nil
}

// shapeOf builds a struct type with the same fields and tags as t, for the parser to inspect. All
// values except booleans and slices become strings.
func shapeOf(t types.Type) reflect.Type {
	from, _ := t.Underlying().(*types.Struct)
	var fields []reflect.StructField
	for i := range from.NumFields() {
		f, tag := from.Field(i), reflect.StructTag(from.Tag(i))
		_, command := tag.Lookup("cmd")
		to := reflect.StructField{Name: strings.ToUpper(f.Name()[:1]) + f.Name()[1:], Type: reflect.TypeFor[string](), Tag: tag}
		switch of := f.Type().Underlying().(type) {
		case *types.Struct:
			if f.Embedded() {
				to.Tag = `embed:""`
			}
			if f.Embedded() || command {
				to.Type = shapeOf(of)
			}
		case *types.Slice:
			to.Type = reflect.TypeFor[[]string]()
		case *types.Pointer:
			if types.Identical(of.Elem(), types.Typ[types.Bool]) {
				to.Type = reflect.TypeFor[bool]()
			}
		case *types.Basic:
			if of.Kind() == types.Bool {
				to.Type = reflect.TypeFor[bool]()
			}
		}
		if f.Exported() || f.Embedded() {
			fields = append(fields, to)
		}
	}
	return reflect.StructOf(fields)
}

// settingTable returns a table of the flags of the command serve, with their environment variables
// and defaults. The flags are also the keys of the configuration file.
func settingTable(s *source) (string, error) {
	root, err := s.grammar()
	if err != nil {
		return "", err
	}
	rows := [][]string{{"flag", "variable", "default", ""}}
	for _, command := range root.Leaves(true) {
		if command.Name != "serve" {
			continue
		}
		for _, flag := range command.Flags {
			if flag.Hidden {
				continue
			}
			help, preset := defaultOf(flag)
			rows = append(rows, []string{code(flagText(flag)), code(strings.Join(flag.Envs, " ")), preset, help})
		}
	}
	return table(rows...), nil
}

// flagText formats a flag as a user types it.
func flagText(f *kong.Flag) string {
	if f.IsBool() || f.PlaceHolder == "" {
		return "--" + f.Name
	}
	return "--" + f.Name + " " + f.PlaceHolder
}

var inHelp = regexp.MustCompile(`^(.*) \(default:? (.*)\)\.$`)

// defaultOf returns a flag's help text and its default. If the default is not a literal value, the
// help text ends with a description of the default. defaultOf then removes that description from
// the help text, and returns the description as the default.
func defaultOf(f *kong.Flag) (help, preset string) {
	if m := inHelp.FindStringSubmatch(f.Help); m != nil {
		return m[1] + ".", m[2]
	}
	return f.Help, f.Default
}

// exitTable returns a generator for a table of exit codes. The codes come from the named string
// constant in internal/command, which --help also prints. Each line of the constant has the codes, at
// least two spaces, and their meaning.
func exitTable(name string) func(*source) (string, error) {
	return func(s *source) (string, error) {
		listed, err := s.constant("internal/command", name)
		if err != nil {
			return "", err
		}
		rows := [][]string{{"exit code", ""}}
		for line := range strings.Lines(strings.TrimSpace(constant.StringVal(listed))) {
			codes, meaning, _ := strings.Cut(strings.TrimSpace(line), "  ")
			rows = append(rows, []string{codes, strings.TrimSpace(meaning)})
		}
		return table(rows...), nil
	}
}
