package query

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var (
	texts     = []string{"", "a", "a\x00", "a\x00\x01", "a\x01", "ab", "a,b", "b", "\U0010ffff"}
	numbers   = []int64{math.MinInt64, -1, 0, 255, 256, math.MaxInt64}
	operators = []string{"=", "=", "=", "!=", "<", "<=", ">", ">=", "^="}
)

// A value has strings and int64s.
type value []any

func randomValue(random *rand.Rand, types []string) (v value) {
	for _, t := range types {
		if t == kind.KeyString {
			v = append(v, texts[random.IntN(len(texts))])
		} else {
			v = append(v, numbers[random.IntN(len(numbers))])
		}
	}
	return v
}

func (v value) json() string {
	text, _ := json.Marshal(v)
	return string(text)
}

// meets is the meaning of a condition on some fields.
func (v value) meets(operator string, constant value) bool {
	order := slices.CompareFunc(v, constant, func(a, b any) int {
		if text, ok := a.(string); ok {
			return cmp.Compare(text, b.(string))
		}
		return cmp.Compare(a.(int64), b.(int64))
	})
	if last := len(v) - 1; operator == "^=" {
		return slices.Equal(v[:last], constant[:last]) && strings.HasPrefix(v[last].(string), constant[last].(string))
	}
	return map[string]bool{"=": order == 0, "!=": order != 0, "<": order < 0, "<=": order <= 0, ">": order > 0, ">=": order >= 0}[operator]
}

// randomCondition returns a condition on one field or on the leading fields, and its meaning.
func randomCondition(random *rand.Rand, types []string) (*quernv1.IndexCondition, func(value) bool) {
	condition := &quernv1.IndexCondition{Operator: operators[random.IntN(len(operators))]}
	first, end := 0, 1+random.IntN(len(types))
	if random.IntN(3) > 0 {
		first = end - 1
		condition.Field = fmt.Sprint(end)
	}
	if condition.GetOperator() == "^=" && types[end-1] != kind.KeyString {
		condition.Operator = "="
	}
	constant := randomValue(random, types[first:end])
	condition.Value = constant.json()
	if condition.GetField() != "" || len(types) == 1 {
		condition.Value = condition.GetValue()[1 : len(condition.GetValue())-1]
	}
	return condition, func(v value) bool { return v[first:end].meets(condition.GetOperator(), constant) }
}

func TestConditionsAgreeWithTheirMeaning(t *testing.T) {
	random := rand.New(rand.NewPCG(seeds.One(t), 1))
	indexes := []kind.Index{
		{Type: "string"},
		{Name: "x", Type: "string"},
		{Name: "x", Type: "int"},
		{Name: "x", Type: "string,int,string"},
		{Name: "x", Type: "int,string,int"},
	}
	const prefix = "index"
	for i := range 2000 {
		index := indexes[i%len(indexes)]
		types := strings.Split(string(index.Type), ",")
		var where []*quernv1.IndexCondition
		var meanings []func(value) bool
		for range random.IntN(4) {
			condition, meaning := randomCondition(random, types)
			where = append(where, condition)
			meanings = append(meanings, meaning)
		}
		c, err := NewCriteria(index, where, "")
		if err != nil {
			t.Fatal(where, err)
		}
		from, to := c.Range([]byte(prefix))
		for range 30 {
			v := randomValue(random, types)
			position, key := positionOf(index, v)
			stored := append([]byte(prefix), position...)
			inRange := bytes.Compare(from, stored) <= 0 && bytes.Compare(stored, to) < 0
			matches, err := c.Match(position)
			want := !slices.ContainsFunc(meanings, func(meets func(value) bool) bool { return !meets(v) })
			if (inRange && matches) != want || c.InRange(position) != inRange || string(c.Key()) != key || err != nil {
				t.Fatalf("%v with %v: %s is in the range: %t, matches: %t, has the key %q, %v", index, where, v.json(), inRange, matches, c.Key(), err)
			}
		}
	}
}

func positionOf(index kind.Index, v value) (position []byte, key string) {
	if index.Name == "" {
		return []byte(v[0].(string)), v[0].(string)
	}
	for _, field := range v {
		if text, ok := field.(string); ok {
			position = kind.AppendKeyString(position, text, false)
		} else {
			position = kind.AppendKeyInt(position, field.(int64))
		}
	}
	return append(position, "k\x00"...), "k\x00"
}

var invoices = kind.Index{Name: "x", Type: "string,time,int", Fields: "Org,Due,Cents"}

func TestLeadingConditionsNeedNoTests(t *testing.T) {
	for _, where := range [][]*quernv1.IndexCondition{
		{{Field: "Due", Operator: "<", Value: "2030-01-01"}, {Field: "Org", Value: "acme"}},
		{{Value: "acme,2030-01-01"}, {Field: "3", Operator: ">", Value: "5"}},
		{{Value: `"a,b"`}},
		{{Field: "Org", Operator: "^=", Value: "ac"}},
	} {
		if c, err := NewCriteria(invoices, where, ""); err != nil || len(c.tests) > 0 {
			t.Errorf("%v: got %+v, %v", where, c, err)
		}
	}
}

func TestBadConditions(t *testing.T) {
	for text, condition := range map[string]*quernv1.IndexCondition{
		`no field "org"; they have Org, Due, Cents`: {Field: "org"},
		`no field "0"`:                  {Field: "0"},
		`no field "4"`:                  {Field: "4"},
		`unknown operator "=="`:         {Field: "Org", Operator: "=="},
		"Cents has the type int":        {Field: "Cents", Operator: "^=", Value: "1"},
		"on Cents: the value field":     {Field: "Cents", Value: "1.5"},
		"is not a valid time":           {Value: "acme,noon"},
		"[] is not an array of 1 to 3":  {Value: "[]"},
		"4] is not an array of 1 to 3":  {Value: "[1,2,3,4]"},
		"too long: 2002 bytes, limit 1": {Field: "Org", Value: strings.Repeat("a", 2000)},
	} {
		_, err := NewCriteria(invoices, []*quernv1.IndexCondition{condition}, "")
		if !errors.Is(err, failure.InvalidField) || !strings.Contains(err.Error(), text) {
			t.Errorf("got %v, want %q", err, text)
		}
	}
	if _, err := NewCriteria(invoices, make([]*quernv1.IndexCondition, maxConditions+1), ""); !errors.Is(err, failure.InvalidField) {
		t.Errorf("got %v for too many conditions", err)
	}
}

func TestStrayQuotes(t *testing.T) {
	for text, valid := range map[string]bool{
		"'acme'": false, "'acme';": false, "`acme`": false, "“acme”": false, `"acme`: false, `\"acme\"`: false, `"a" OR "b"`: false,
		"acme ": false, " acme": false, "['acme']": false, "[acme]": false,
		"acme": true, `"'acme'"`: true, `" acme"`: true, "O'Neil": true, "'s-Hertogenbosch": true, `12"`: true, "a b": true,
	} {
		if _, err := NewCriteria(invoices, []*quernv1.IndexCondition{{Value: text}}, ""); (err == nil) != valid {
			t.Errorf("%s: got %v", text, err)
		}
	}
}

func TestMalformedEntries(t *testing.T) {
	c, err := NewCriteria(invoices, nil, "")
	if err != nil {
		t.Fatal(err)
	}
	for _, position := range []string{"", "a", "a\x00", "a\x00\xff", "a\x00\x01short"} {
		if _, err := c.Match([]byte(position)); !errors.Is(err, ErrEntry) {
			t.Errorf("%q: got %v", position, err)
		}
	}
}
