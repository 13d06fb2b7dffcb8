package plan_test

import (
	"reflect"
	"testing"

	"google.golang.org/protobuf/types/known/typepb"

	"github.com/quern-io/quern/internal/values/plan"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestGapInAMessageInsideAStruct(t *testing.T) {
	t.Parallel()
	p := plan.Of(reflect.TypeFor[struct{ Absent, Guard *quernv1.Guard }]())
	gap := p.FindGap([]byte(`{"Absent":null,"Guard":{"token":null}}`), nil, plan.Gap.IsNullNumber)
	if gap == nil || gap.Path != "Guard.token" {
		t.Errorf("the gap is %+v, want Guard.token", gap)
	}
}

func TestUnsetFieldOfALaterMessageIsNoRename(t *testing.T) {
	t.Parallel()
	p := plan.Of(reflect.TypeFor[*typepb.Option]()) // its field "value" is absent unless it is set
	for value, want := range map[string]bool{`"0"`: false, `"COLOR_UNSPECIFIED"`: false, `0`: false, `"10"`: true, `"RED"`: true} {
		if unknown, _ := p.Renamed([]byte(`{"name":"a","later":` + value + `}`)); (unknown != "") != want {
			t.Errorf("with the value %s, the renamed field is %q", value, unknown)
		}
	}
}
