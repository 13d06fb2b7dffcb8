package generate

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/types"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file has the marks "retries" and "with", which set the options of a declaration.

// A setting is a field of grains.Retries with the code for its value.
type setting struct{ field, value string }

// retries returns the settings of the mark "retries", if there is one.
func (e *emitter) retries(all marks) (settings []setting) {
	m := all["retries"]
	for _, argument := range m.arguments {
		name, text, _ := strings.Cut(argument, "=")
		one := setting{field: upperFirst(name)}
		switch one.field {
		case "Attempts":
			if n, err := strconv.Atoi(text); err == nil && n > 0 {
				one.value = strconv.Itoa(n)
			}
		case "Timeout", "First", "Longest":
			one.value = e.duration(text)
		}
		if one.value == "" || slices.ContainsFunc(settings, func(other setting) bool { return other.field == one.field }) {
			e.s.report(m.at, "%s is invalid or repeated; write %s", argument, markForms[m.word].usage)
		}
		settings = append(settings, one)
	}
	return settings
}

// duration returns the code for a positive number of milliseconds, or "" if the text is something else.
func (e *emitter) duration(text string) string {
	d, _ := time.ParseDuration(text) // zero is invalid too
	for _, unit := range []struct {
		name string
		size time.Duration
	}{{"Hour", time.Hour}, {"Minute", time.Minute}, {"Second", time.Second}, {"Millisecond", time.Millisecond}} {
		if d > 0 && d%unit.size == 0 {
			return fmt.Sprintf("%d * %s.%s", d/unit.size, e.use("time", "time"), unit.name)
		}
	}
	return ""
}

// options returns the calls that the marks "retries" and "with" append to a declaration.
func (e *emitter) options(all marks) string {
	var calls strings.Builder
	var fields []string
	for _, one := range e.retries(all) {
		fields = append(fields, one.field+": "+one.value)
	}
	if len(fields) > 0 {
		fmt.Fprintf(&calls, ".\nWith(%s.Retries{%s})", e.grains, strings.Join(fields, ", "))
	}
	m := all["with"]
	for _, text := range m.arguments {
		name, arguments := parseOption(text)
		if name == "" {
			e.s.report(m.at, "%s is not a single call; write %s", text, markForms[m.word].usage)
		}
		if slices.Contains([]string{"Once", "IdempotencyKey", "Guarded"}, name) {
			e.s.report(m.at, "%s belongs to a single call; call it on a handle", name)
		}
		var printed []string
		for _, argument := range arguments {
			if literal, ok := argument.(*ast.BasicLit); ok {
				printed = append(printed, literal.Value)
			} else {
				printed = append(printed, e.expression(m, types.ExprString(argument)))
			}
		}
		fmt.Fprintf(&calls, ".\n%s(%s)", name, strings.Join(printed, ", "))
	}
	return calls.String()
}

// parseOption splits a call like StoredAs("Old"). The name is empty if the text is something else.
func parseOption(text string) (name string, arguments []ast.Expr) {
	e, err := parser.ParseExpr(text)
	if call, ok := e.(*ast.CallExpr); err == nil && ok && !call.Ellipsis.IsValid() {
		if function, ok := call.Fun.(*ast.Ident); ok {
			return function.Name, call.Args
		}
	}
	return "", nil
}

// storedAs returns the literal argument of the option StoredAs, or else the method's name.
func (m *method) storedAs() string {
	for _, text := range m.marks["with"].arguments {
		if name, arguments := parseOption(text); name == "StoredAs" && len(arguments) == 1 {
			if old, err := strconv.Unquote(types.ExprString(arguments[0])); err == nil {
				return old
			}
		}
	}
	return m.name
}

// checkDiscardedOptions reports a line like var _ = OrderSteps.Charge.Interruptible(). That form works for the
// options of methods, but these return a copy.
func (s *source) checkDiscardedOptions() {
	for _, spec := range s.values {
		if len(spec.Values) != 1 || spec.Names[0].Name != "_" || firstCall(spec.Values[0]) == nil {
			continue
		}
		path := strings.Split(types.ExprString(firstCall(spec.Values[0]).Fun), ".")
		k, option := s.owners[path[0]], path[len(path)-1]
		if k == nil || len(path) < 2 {
			continue
		}
		ofWorkflow := len(path) == 2 && strings.HasPrefix(option, "Upgrade")
		if ofWorkflow || path[0] == k.goName+"Steps" || slices.Contains([]string{"With", "StoredAs", "Upgrade"}, option) {
			s.report(spec.Pos(), "%s returns a copy, which this line discards; put //quern:with %[1]s(…) above the declaration", option)
		}
	}
}
