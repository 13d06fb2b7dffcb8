package command

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file has the conditions and the totals of quern grain find.

// conditionPattern matches a field, an operator and a constant.
var conditionPattern = regexp.MustCompile(`(?s)^\s*([^=!<>^\s]*)\s*([!<>^]=|[=<>]|\bin\b)\s*(.*)$`)

// mistakePattern matches a constant that probably has the rest of an unknown operator, or a second condition.
var mistakePattern = regexp.MustCompile(`^[=!<>~]|^[^"].*(,|&&|\s(?i:and|or)\s)\s*\w+\s*([!^]=|[=<>])|^[^"].*(\s(AND|OR)\s|\|\|)`)

// wildcardPattern matches a constant that looks like a wildcard, a list, a missing value or the end of a statement.
var wildcardPattern = regexp.MustCompile(`^[%*(]|[%*;]$|^[^"\[].*(\||\sor\s)|^(?i:null)$`)

// noteLiterals explains the constants that are valid, but probably select something else than was intended.
func noteLiterals(a *app, where []*quernv1.IndexCondition) {
	for _, c := range where {
		value := c.GetValue()
		last := value[strings.LastIndex(value, ",")+1:] // of the fields of a struct
		_, notDate := time.Parse(time.DateOnly, last)
		isList := c.GetField() != "" && strings.Contains(value, ",") && !strings.HasPrefix(value, `"`)
		switch {
		case c.GetOperator() == kind.OperatorIn:
		case isList || wildcardPattern.MatchString(value):
			fmt.Fprintf(a.stderr, "note: %q is compared as one literal text; put it in double quotes if you mean that, or use ^= for a prefix\n", value)
		case notDate == nil && slices.Contains([]string{"=", "!=", "<=", ">"}, c.GetOperator()):
			fmt.Fprintf(a.stderr, "note: as a time, %s is only the first instant of that day in UTC; select whole days with --where, >= and <\n", last)
		}
	}
}

func (k *grainFindCommand) totals() bool { return k.Count || k.Sum != "" }

// conditions returns the conditions of --prefix and --where.
func (k *grainFindCommand) conditions() (where []*quernv1.IndexCondition, _ error) {
	if k.Prefix != nil {
		where = append(where, &quernv1.IndexCondition{Value: *k.Prefix})
	}
	for _, text := range k.Where {
		parts := conditionPattern.FindStringSubmatch(text)
		if parts == nil || mistakePattern.MatchString(parts[3]) {
			return nil, cli.Usagef("--where %q: write one field, one operator and one value, such as Status=paid or Status!=paid; "+
				"repeat --where for each condition, and put a value that has operators in double quotes", text)
		}
		where = append(where, &quernv1.IndexCondition{Field: parts[1], Operator: parts[2], Value: parts[3]})
	}
	for _, condition := range where {
		if err := cmp.Or(cli.CheckName(condition.GetField()), cli.CheckName(condition.GetValue())); err != nil {
			return nil, cli.Usagef("%w", err)
		}
	}
	return where, nil
}

// boundsOf returns the bounds of a request as conditions.
func boundsOf(find *quernv1.KeyServiceFindRequest) (where []*quernv1.IndexCondition) {
	if find.GetFrom() != "" {
		where = append(where, &quernv1.IndexCondition{Operator: ">=", Value: find.GetFrom()})
	}
	if find.GetTo() != "" {
		where = append(where, &quernv1.IndexCondition{Operator: "<=", Value: find.GetTo()})
	}
	return where
}

// printTotals prints the totals of the values that a request would find.
func (k *grainFindCommand) printTotals(ctx context.Context, a *app, to handles.Invoker, find *quernv1.KeyServiceFindRequest) error {
	in := &quernv1.KeyServiceTotalRequest{
		Kind: find.GetKind(), Index: find.GetIndex(), Tag: find.GetTag(), Where: find.GetWhere(), Sum: k.Sum, By: k.By,
	}
	in.Where = append(in.Where, boundsOf(find)...)
	noteLiterals(a, in.GetWhere())
	totals, err := wire.TotalGrains(ctx, to, in)
	if err != nil {
		return err
	}
	for _, total := range totals {
		line := struct {
			Value json.RawMessage `json:"value,omitempty"`
			Count int64           `json:"count"`
			Sum   any             `json:"sum,omitempty"`
		}{Count: total.GetCount()}
		if len(k.By) > 0 {
			line.Value = json.RawMessage(total.GetValue())
		}
		if total.FloatSum != nil {
			line.Sum = total.GetFloatSum()
		} else if k.Sum != "" {
			line.Sum = total.GetSum()
		}
		a.printJSON(line)
	}
	return a.out.err
}
