package actors

import (
	"go/ast"
	"go/parser"
	"go/token"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// turnInputs are the exported fields of Turn that only describe a turn to its handler. Any other exported
// field is an effect.
var turnInputs = []string{
	"Face", "ReadOnly", "Outside", "Observer", "Decoded", "Identity", "Due", "Message", "Info", "From", "Seq",
	"Returned", "Result", "Ended", "Cold", "MayWait", "WaitingSince", "Overtakes", "Schedule", "Expired", "Request",
	"Entries", // a copy of effects.entries
}

// unstoredEffects lists the methods that have nothing to do for an effect, with the reasons.
var unstoredEffects = map[string]string{
	"encode Finished": "a hold is never undone, and discard frees the data",
	"decode Finished": "no handler has run",
	"encode woken":    "only locks wake calls by name, and they are never held",
	"decode woken":    "as for encode",
}

// TestEveryEffectIsOnEveryPath fails if a new field of effects, of Turn or of the stored effects is missing
// from a method that must handle it.
func TestEveryEffectIsOnEveryPath(t *testing.T) {
	t.Parallel()
	functions := parseFunctions(t, "effects.go")
	var inMemory []string
	for field := range reflect.TypeFor[effects]().Fields() {
		if field.Name != "turn" {
			inMemory = append(inMemory, field.Name)
		}
	}
	for _, name := range exportedFields[Turn]() {
		if !slices.Contains(turnInputs, name) {
			inMemory = append(inMemory, name)
		}
	}
	for _, method := range []string{"empty", "discard", "apply", "exchange", "encode", "decode"} {
		used := functions.selectors(method)
		for _, effect := range inMemory {
			exempt := unstoredEffects[method+" "+effect] != ""
			if used[effect] == exempt {
				t.Errorf("effects.%s handles %s: %t; listed in unstoredEffects: %t", method, effect, used[effect], exempt)
			}
		}
	}

	written := functions.selectors("encode", "encodeState")
	read := functions.selectors("decode", "decodeState")
	for _, name := range exportedFields[storev1.Effects]() {
		if !written[name] || !read["Get"+name] {
			t.Errorf("Effects.%s is encoded: %t, and decoded: %t", name, written[name], read["Get"+name])
		}
	}
}

// TestEveryFieldOfAMessageSurvivesAHold sets one field at a time.
func TestEveryFieldOfAMessageSurvivesAHold(t *testing.T) {
	t.Parallel()
	unstored := []string{
		"Value", "Size", // they are stored as the field Request
		"Ran",     // the hold has its own number and time
		"IfIdle",  // it is checked before the hold is stored
		"NewWork", // without it, an attempt merely reads its intent log
	}
	for _, name := range exportedFields[kind.Message]() {
		if slices.Contains(unstored, name) {
			continue
		}
		var sent kind.Message
		switch field := reflect.ValueOf(&sent).Elem().FieldByName(name); {
		case field.CanInt():
			field.SetInt(1)
		case field.CanUint():
			field.SetUint(1)
		case field.Kind() == reflect.Bool:
			field.SetBool(true)
		default:
			field.Set(reflect.ValueOf("x").Convert(field.Type()))
		}
		stored, err := sent.Encode()
		if got := kind.DecodeMessage(stored); err != nil || !reflect.DeepEqual(got, sent) {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
}

func exportedFields[T any]() (names []string) {
	for field := range reflect.TypeFor[T]().Fields() {
		if field.IsExported() {
			names = append(names, field.Name)
		}
	}
	return names
}

// functionsOfFile has the functions and methods of one file, by their names.
type functionsOfFile map[string]*ast.FuncDecl

func parseFunctions(t *testing.T, name string) functionsOfFile {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	functions := make(functionsOfFile)
	for _, decl := range file.Decls {
		if f, ok := decl.(*ast.FuncDecl); ok {
			functions[f.Name.Name] = f
		}
	}
	return functions
}

// selectors returns the names that follow a dot in some functions, and in the helpers that they call for a
// single effect.
func (functions functionsOfFile) selectors(names ...string) map[string]bool {
	used := make(map[string]bool)
	for i := 0; i < len(names); i++ {
		for n := range ast.Preorder(functions[names[i]].Body) {
			selector, ok := n.(*ast.SelectorExpr)
			if !ok || used[selector.Sel.Name] {
				continue
			}
			name := selector.Sel.Name
			used[name] = true
			if functions[name] != nil && (strings.HasPrefix(name, "drop") || strings.HasPrefix(name, "free")) {
				names = append(names, name)
			}
		}
	}
	return used
}
