package plan_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/quern-io/quern/internal/values/plan"
)

// standardJSON returns the encoding that the released versions of Quern store.
func standardJSON(v reflect.Value) ([]byte, error) {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	err := e.Encode(v.Interface())
	return bytes.TrimSpace(out.Bytes()), err
}

// withoutEmpty decodes JSON and drops the members that hold nothing. Such members can disappear in
// a round trip: a pointer to a nil slice is written as null and read back as a nil pointer, which
// the option omitempty then leaves out.
func withoutEmpty(b []byte) (tree any) {
	d := json.NewDecoder(bytes.NewReader(b))
	d.UseNumber()
	_ = d.Decode(&tree)
	var empty func(v any) bool
	empty = func(v any) bool {
		switch v := v.(type) {
		case map[string]any:
			maps.DeleteFunc(v, func(_ string, member any) bool { return empty(member) })
			return len(v) == 0
		case []any:
			all := true
			for _, element := range v {
				all = empty(element) && all
			}
			return all
		default:
			return v == nil
		}
	}
	empty(tree)
	return tree
}

// survives returns an error if a value would not survive a restart in the given encoding.
func survives(v reflect.Value, encoded []byte) error {
	back := reflect.New(v.Type().Elem())
	if err := json.Unmarshal(encoded, back.Interface()); err != nil {
		return fmt.Errorf("%s cannot be read: %w", encoded, err)
	}
	if was, is := contents(v), contents(back); was != is {
		return fmt.Errorf("%s was %s\nand is read as %s", encoded, was, is)
	}
	again, err := plan.Of(v.Type().Elem()).AppendJSON(nil, back.UnsafePointer())
	if strings.Contains(v.Type().String(), "omitzero") && err == nil && len(again) < len(encoded) {
		// A struct that holds only an empty map is read back as a zero struct, which omitzero leaves
		// out with all of its members. The shorter encoding must then survive too.
		return survives(v, again)
	}
	if err != nil || !reflect.DeepEqual(withoutEmpty(encoded), withoutEmpty(again)) {
		return fmt.Errorf("%s is written as %s after a restart: %w", encoded, again, err)
	}
	return nil
}

// losesPointer reports whether a value was rightly rejected for having data in a field that JSON
// omits. The rejection is right if a round trip changes the value. This check covers a pointer to
// an empty value, which has no contents but still counts as data.
func losesPointer(v reflect.Value, encoded []byte, rejection error) bool {
	back := reflect.New(v.Type().Elem()).Interface()
	return strings.Contains(rejection.Error(), "would lose") && json.Unmarshal(encoded, back) == nil && !reflect.DeepEqual(v.Interface(), back)
}

// bigInMap reports whether a type may have a big.Int as a map value. That is the only case in
// these tests in which encoding/json does not call a marshaler.
func bigInMap(t reflect.Type) bool {
	_, after, _ := strings.Cut(t.String(), "map[")
	return strings.Contains(strings.ReplaceAll(after, "*big.Int", ""), "big.Int")
}

func newSnapshot(of reflect.Type) *plan.Snapshot {
	return new(plan.Of(of).Snapshot(reflect.New(of).UnsafePointer()))
}

// twins holds two values. The first goes through turns. The second, its twin, receives only
// the changes that are not undone.
type twins struct {
	plan        *plan.Plan
	snapshot    *plan.Snapshot
	value, twin reflect.Value
	stored      []byte // nil until a turn has passed the check
}

// turn runs a turn as package grains does, and returns how the turn ended.
func (h *twins) turn(seed uint64, refused bool) (outcome string, err error) {
	at := h.value.UnsafePointer()
	if err := h.snapshot.Save(at); err != nil {
		return "", err
	}
	newMutator(seed, refused).change(h.value.Elem(), 4)
	if refused {
		return "refused", h.undo()
	}
	growth, wrong := h.snapshot.Check(at)
	size, whole := h.plan.Check(at)
	if h.stored != nil && (wrong == nil) != (whole == nil) {
		return "", fmt.Errorf("the check of the change says %v, and the check of the whole says %v", wrong, whole) //nolint:errorlint // either may be nil
	}
	standard, unwritable := standardJSON(h.value)
	if whole != nil {
		// A channel is rejected for its type, even if omitzero hides it from encoding/json.
		channel := strings.Contains(whole.Error(), "a chan int,")
		if !channel && unwritable == nil && survives(h.value, standard) == nil && !losesPointer(h.value, standard, whole) {
			return "", fmt.Errorf("%s is rejected for no reason: %w", standard, whole)
		}
		return "rejected", h.undo()
	}
	encoded, err := h.plan.AppendJSON([]byte("x"), at)
	if err != nil {
		return "", err
	}
	switch encoded = encoded[1:]; {
	case !bytes.Equal(encoded, standard) && !bigInMap(h.value.Type()):
		return "", fmt.Errorf("the encoding is\n%s, but encoding/json writes\n%s, %w", encoded, standard, unwritable)
	case len(encoded) > size, h.stored != nil && len(encoded) > len(h.stored)+growth:
		return "", fmt.Errorf("%s became %s; the bounds are %d in all and %d more", h.stored, encoded, size, growth)
	case h.stored != nil && growth == 0 && !bytes.Equal(encoded, h.stored):
		return "", fmt.Errorf("%s became %s unnoticed", h.stored, encoded)
	}
	h.stored = encoded
	newMutator(seed, false).change(h.twin.Elem(), 4)
	return "stored", cmp.Or(survives(h.value, encoded), decodesAlike(h.value.Type().Elem(), encoded))
}

// equalsTwin compares a value with the twin. The comparison allows for the fact that an undo
// replaces an empty slice with nil in a field that JSON omits.
func (h *twins) equalsTwin(v reflect.Value) bool {
	return reflect.DeepEqual(v.Interface(), h.twin.Interface()) || h.plan.Losses() != nil && contents(v) == contents(h.twin)
}

// undo checks both ways to undo a turn: Clone, which is used if a handler never returns, and
// Restore.
func (h *twins) undo() error {
	clone := reflect.New(h.value.Type().Elem())
	if err := h.snapshot.Clone(clone.UnsafePointer()); err != nil {
		return err
	}
	if !h.equalsTwin(clone) {
		return fmt.Errorf("the clone is\n%+v, want\n%+v", clone.Elem(), h.twin.Elem())
	}
	if err := h.snapshot.Restore(h.value.UnsafePointer()); err != nil {
		return err
	}
	newMutator(1, true).change(clone.Elem(), 4) // must not affect the value
	if !h.equalsTwin(h.value) {
		return fmt.Errorf("the restored value is\n%+v, want\n%+v", h.value.Elem(), h.twin.Elem())
	}
	return nil
}

// TestTurnsOfGeneratedTypes checks that each value is either rejected for a valid reason, or is
// stored as encoding/json would store it and survives a restart. The test also checks that an undo
// restores the value exactly.
func TestTurnsOfGeneratedTypes(t *testing.T) {
	t.Parallel()
	outcomes := make(map[string]int)
	eachSeed(t, 1, func(r *rand.Rand) error {
		of := randomStruct(r, 3)
		if r.IntN(8) == 0 {
			of = reflect.SliceOf(randomType(r, 2))
		}
		h := twins{plan: plan.Of(of), snapshot: newSnapshot(of), value: reflect.New(of), twin: reflect.New(of)}
		for range 10 {
			outcome, err := h.turn(r.Uint64(), r.IntN(3) == 0)
			if err != nil {
				return fmt.Errorf("%w\nin %v", err, of)
			}
			outcomes[outcome]++
		}
		return nil
	})
	t.Log(outcomes)
	if outcomes["rejected"]+outcomes["stored"] > 1000 && (outcomes["rejected"] == 0 || outcomes["stored"] < outcomes["rejected"]) {
		t.Error("the generator does not reach both outcomes often enough")
	}
}

// decodesAlike compares DecodeJSON with encoding/json.
func decodesAlike(of reflect.Type, text []byte) error {
	p, ours, theirs := plan.Of(of), reflect.New(of), reflect.New(of)
	input := bytes.Clone(text)
	complete, err := p.DecodeJSON(input, ours.UnsafePointer(), false)
	clear(input) // the decoded value must not point into the input
	want := json.Unmarshal(p.PlainIntegers(text), theirs.Interface())
	switch {
	case !utf8.Valid(text) && err == nil:
		return fmt.Errorf("%q is accepted, but is not UTF-8", text)
	case len(bytes.TrimSpace(text)) != len(text) || len(text) == 0 || !utf8.Valid(text):
		return nil // DecodeJSON has its own rules for these inputs
	case (err == nil) != (want == nil), err == nil && !reflect.DeepEqual(ours.Interface(), theirs.Interface()):
		return fmt.Errorf("%s is read as\n%+v, %v, but encoding/json reads\n%+v, %v", text, ours.Elem(), err, theirs.Elem(), want) //nolint:errorlint // either may be nil
	case err == nil && complete && p.Unknown(text) != nil:
		return errors.New(string(text) + " has unknown members, but was read completely")
	}
	return nil
}

// TestDecodingOfDamagedText compares DecodeJSON with encoding/json on input that is almost valid.
func TestDecodingOfDamagedText(t *testing.T) {
	t.Parallel()
	eachSeed(t, 3, func(r *rand.Rand) error {
		v := reflect.New(randomStruct(r, 2))
		newMutator(r.Uint64(), false).change(v.Elem(), 4)
		text, err := standardJSON(v)
		for i := 0; i < 30 && err == nil; i++ {
			from := r.IntN(len(text))
			patch := pick(r, "", " ", "0", "9", "-", ".", "e", ",", `"`, `\`, "]", "}", "f", "null", "\n", "\xff", `"F0":1,`, `"x":1,`, "99999999999999999999")
			damaged := string(text[:from]) + patch + string(text[min(len(text), from+r.IntN(3)):])
			if err := decodesAlike(v.Type().Elem(), []byte(damaged)); err != nil {
				return fmt.Errorf("%w\nin %v", err, v.Type())
			}
		}
		return nil
	})
}

// FuzzDecodeJSON compares DecodeJSON with encoding/json on arbitrary input, and checks that
// unknown members are preserved.
func FuzzDecodeJSON(f *testing.F) {
	type sample struct {
		mixed

		A int8
		B []float32
		C map[uint16]*chain
		D dated
		E json.RawMessage
		F [2]bool
	}
	f.Add([]byte(`{"H":"a\n","R":[],"A":-128,"B":[1e3],"C":{"7":{"Name":"é","X":1}},"D":"2030-01-01T00:00:00Z","E":[{}],"F":[true],"Y":{}}`))
	p := plan.Of(reflect.TypeFor[sample]())
	f.Fuzz(func(t *testing.T, text []byte) {
		if err := decodesAlike(reflect.TypeFor[sample](), text); err != nil {
			t.Fatal(err)
		}
		v := reflect.New(reflect.TypeFor[sample]())
		if _, err := p.DecodeJSON(text, v.UnsafePointer(), false); err != nil {
			return
		}
		p.Renamed(text)
		if encoded, err := p.AppendJSON(nil, v.UnsafePointer()); err == nil {
			if merged, left := p.Unknown(text).Merge(encoded, 0); !json.Valid(merged) || (left == nil) != (p.Unknown(merged) == nil) {
				t.Fatalf("%s is written as %s", text, merged)
			}
		}
	})
}

// TestCanonicalForms checks that two generated values have the same canonical form only if they
// have the same contents.
func TestCanonicalForms(t *testing.T) {
	t.Parallel()
	eachSeed(t, 3, func(r *rand.Rand) error {
		v, seen := reflect.New(randomStruct(r, 2)), make(map[string]string)
		p := plan.Of(v.Type().Elem())
		for range 10 {
			newMutator(r.Uint64(), false).change(v.Elem(), 4)
			if _, err := p.Check(v.UnsafePointer()); err != nil {
				v.Elem().SetZero()
				continue
			}
			form, _, err := p.AppendCanonical(nil, v.UnsafePointer())
			if other, ok := seen[string(form)]; err != nil || ok && other != contents(v) {
				return fmt.Errorf("%s is the form of %s and of %s: %w", form, other, contents(v), err)
			}
			seen[string(form)] = contents(v)
		}
		return nil
	})
}

// TestLargeMaps covers the maps that are too large to be searched linearly, and those that grow in a turn.
func TestLargeMaps(t *testing.T) {
	t.Parallel()
	m := make(map[int][]int)
	for i := range 5_000 {
		m[i] = []int{i}
	}
	v, want := reflect.ValueOf(&m), fmt.Sprint(m)
	s := newSnapshot(v.Type().Elem())
	for added, most := range map[int]int{0: 0, 1: 200, 5_000: 200 * 5_000} {
		if err := s.Save(v.UnsafePointer()); err != nil {
			t.Fatal(err)
		}
		for i := range added {
			m[-1-i] = nil
		}
		if growth, err := s.Check(v.UnsafePointer()); growth < added || growth > most || err != nil {
			t.Errorf("%d entries more: %d bytes, %v", added, growth, err)
		}
		m[7][0] = 8
		if err := s.Restore(v.UnsafePointer()); err != nil || fmt.Sprint(m) != want {
			t.Errorf("%d entries more: the map was not restored: %v", added, err)
		}
	}
}

// TestTurnsDoNotAllocate checks that no memory is allocated to take a snapshot, check a change or
// undo a change.
func TestTurnsDoNotAllocate(t *testing.T) {
	type state struct {
		Lines map[string]Left
		Log   []*Right
	}
	value := &state{map[string]Left{"a": {}, "b": {}}, []*Right{{R: []string{"x"}}, {}}}
	at, s := reflect.ValueOf(value).UnsafePointer(), newSnapshot(reflect.TypeFor[state]())
	allocations := testing.AllocsPerRun(100, func() {
		saved := s.Save(at)
		value.Lines["a"], value.Log[0].R[0] = Left{ID: 1}, "y"
		_, checked := s.Check(at)
		if err := cmp.Or(saved, checked, s.Restore(at)); err != nil {
			t.Fatal(err)
		}
	})
	if allocations > 0 {
		t.Errorf("%v allocations", allocations)
	}
}
