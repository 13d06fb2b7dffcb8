package plan_test

import (
	"reflect"
	"testing"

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
