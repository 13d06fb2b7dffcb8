package plan_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/values/plan"
)

// pruned returns the JSON encoding of v without the members that are null, empty or zero. pruned
// treats map entries and struct fields alike. It defines the text that every release hashes.
func pruned(v any) ([]byte, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("encode JSON: %w", err)
	}
	decoder := json.NewDecoder(bytes.NewReader(b))
	decoder.UseNumber()
	var tree any
	if err := decoder.Decode(&tree); err != nil {
		return nil, fmt.Errorf("decode JSON: %w", err)
	}
	prune(tree)
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	err = encoder.Encode(tree)
	return bytes.TrimSpace(out.Bytes()), err
}

// prune removes the object members that are null, empty or zero, the innermost first.
func prune(v any) {
	switch v := v.(type) {
	case map[string]any:
		for name, member := range v {
			prune(member)
			if isBlankJSON(member) {
				delete(v, name)
			}
		}
	case []any:
		for _, element := range v {
			prune(element)
		}
	}
}

// isBlankJSON reports whether a decoded JSON value is null, false, 0 or empty.
func isBlankJSON(value any) bool {
	switch v := value.(type) {
	case map[string]any:
		return len(v) == 0
	case []any:
		return len(v) == 0
	default:
		return v == nil || v == false || v == "" || v == json.Number("0")
	}
}

// hashesAlike compares both hashed forms of the value that v points to with their definitions.
func hashesAlike(v reflect.Value, slow *plan.Plan) error {
	p, at := plan.Of(v.Type().Elem()), v.UnsafePointer()
	exact, forms, err := p.AppendCanonical(nil, at)
	want, _, wrong := slow.AppendCanonical(nil, at)
	switch {
	case err != nil && wrong != nil:
		return nil //nolint:nilerr // both refuse the value
	case err != nil || wrong != nil || !bytes.Equal(exact, want):
		return errors.Join(fmt.Errorf("%v: the canonical form is %s, want %s", v.Type(), exact, want), err, wrong)
	}
	if want, err = pruned(v.Elem().Interface()); err != nil {
		want = exact
	}
	got, err := p.AppendPruned(nil, at)
	if err != nil {
		got = exact
	}
	if !bytes.Equal(got, want) || (forms.Pruned && !bytes.Equal(exact, want)) {
		return fmt.Errorf("%v: the pruned form is %s, want %s; canonical: %s, %t", v.Type(), got, want, exact, forms.Pruned)
	}
	return nil
}

func TestHashedFormsOfGeneratedTypes(t *testing.T) {
	t.Parallel()
	eachSeed(t, 1, func(r *rand.Rand) error {
		of := pick(r, randomType, randomStruct, randomStruct)(r, r.IntN(3))
		v, slow := reflect.New(of), plan.WithoutShortcuts(of)
		for range 6 {
			if err := hashesAlike(v, slow); err != nil {
				return err
			}
			newMutator(r.Uint64(), false).change(v.Elem(), 4)
		}
		return nil
	})
}

// twoFaced has a different marshaler if it is addressable.
type twoFaced struct{ grade }

func (*twoFaced) MarshalJSON() ([]byte, error) { return []byte("7"), nil }

// optional has a promoted IsZero method that does not see N.
type (
	optional struct {
		always

		N int
	}
	always struct{}
)

func (always) IsZero() bool { return true }

func FuzzHashedForms(f *testing.F) {
	type sample struct {
		S string
		R json.RawMessage `json:",omitempty"`
		Q string          `json:",omitempty,string"`
		P *int            `json:"S !"`
		O optional        `json:",omitzero"`
		M map[string][]float32
		E *mixed
		D []struct {
			T time.Time
			A [1]bool
			N int8 `json:",string"`
			F float64
		}
		B map[int]big.Int
		A map[grade]twoFaced
	}
	for _, text := range []string{
		`{"S":"<\u2028>","S !":1}`, `{"S !":0}`, `{"R":"<"}`, `{"R":"\u0041"}`, "{\"R\":\"\u2028\"}", `{"R":0}`, `{"R":{"b":0,"a":1.0}}`,
		`{"Q":"\"<\""}`, `{"O":{"N":1}}`, `{"M":{"a":[],"b":[0],"":null}}`, `{"E":{"H":"","ID":1}}`, `{"D":[{"F":-0}]}`, `{"B":{"1":5}}`, `{"A":{"g1":"g2"}}`,
	} {
		f.Add([]byte(text))
	}
	slow := plan.WithoutShortcuts(reflect.TypeFor[sample]())
	f.Fuzz(func(t *testing.T, text []byte) {
		v := new(sample)
		_ = json.Unmarshal(text, v) // a partly decoded value is as good as any
		if err := hashesAlike(reflect.ValueOf(v), slow); err != nil {
			t.Fatal(err)
		}
	})
}

func TestCommonRequestsNeedOnePass(t *testing.T) {
	v := reflect.ValueOf(&struct {
		To, Note string
		Lines    []Left
		At       time.Time
		Parent   *int
	}{To: "bob", Lines: []Left{{L: 2}}, At: time.Unix(0, 0).UTC()})
	const want = `{"At":"1970-01-01T00:00:00Z","Lines":[{"L":2}],"To":"bob"}`
	p, buffer := plan.Of(v.Type().Elem()), make([]byte, 0, 100)
	allocations := testing.AllocsPerRun(10, func() {
		if got, forms, err := p.AppendCanonical(buffer, v.UnsafePointer()); string(got) != want || !forms.Pruned || err != nil {
			t.Fatalf("got %s, %t, %v", got, forms.Pruned, err)
		}
	})
	if allocations > 0 {
		t.Errorf("%v allocations, want none", allocations)
	}
}
