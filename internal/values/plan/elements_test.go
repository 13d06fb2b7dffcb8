package plan_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/values/plan"
)

// seatsOf returns an array with an object for each word. A word's letter is known, and its digit is unknown.
func seatsOf(words string) string {
	var objects []string
	for word := range strings.FieldsSeq(words) {
		object := fmt.Sprintf(`{"V":%q`, word[:1])
		if len(word) > 1 {
			object += `,"Old":` + word[1:]
		}
		objects = append(objects, object+"}")
	}
	return "[" + strings.Join(objects, ",") + "]"
}

func TestUnknownMembersStayWithTheirElements(t *testing.T) {
	t.Parallel()
	p := plan.Of(reflect.TypeFor[[]struct{ V string }]())
	for name, test := range map[string]struct{ before, after string }{
		"unchanged":                       {"f f f1", "f f f1"},
		"one is changed":                  {"f1 f2 f f3", "t f2 f f3"},
		"one becomes like the others":     {"t1 f2 f3", "f f2 f3"},
		"one is freed, and another taken": {"t1 f2 f3 f4", "f f2 f3 t"},
		"a swap":                          {"a1 f2 f3 b4", "b4 f2 f3 a1"},
		"a sort":                          {"c1 a2 b3", "a2 b3 c1"},
		"a queue advances":                {"f1 f2 f3 a4", "f f a4 b"},
		"an insertion at the front":       {"f f1", "a f f1"},
		"an insertion at the back":        {"f f1", "f f1 a"},
		"an insertion among equal ones":   {"f1 f2 f3", "f1 a f2 f3"},
		"a removal among equal ones":      {"f1 a2 f3", "f1 f3"},
		"one of a run is removed":         {"f1 a2 f3 f4 b5", "f1 a2 f b5"},
		"a run grows":                     {"f1 f2", "f f f"},
		"a run shrinks beside a change":   {"f1 f2 f3 a4", "f f b"},
		"a pattern shrinks":               {"a1 b2 a3 b4", "a b"},
		"a removal among identical ones":  {"f1 f1 f1", "f1 f1"},
		"a copy":                          {"a1 b2", "a a b2"},
		"all are removed":                 {"a1", ""},
	} {
		known := strings.NewReplacer("1", "", "2", "", "3", "", "4", "", "5", "").Replace(test.after)
		unknown := p.Unknown([]byte(seatsOf(test.before)))
		for range 2 { // a write that changes nothing follows
			var got []byte
			got, unknown = unknown.Merge([]byte(seatsOf(known)), 0)
			if want := seatsOf(test.after); string(got) != want {
				t.Errorf("%s:\ngot  %s\nwant %s", name, got, want)
			}
		}
	}
}
