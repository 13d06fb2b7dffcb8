//nolint:staticcheck // Released programs may still use the deprecated names.
package handles_test

import (
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestAddsWithValuesArePuts(t *testing.T) {
	t.Parallel()
	a := &handles.Adds{Text: []byte("key=value;")}
	if got := a.Method(); got != handles.CounterAddMany {
		t.Errorf("without values, the method is %s", got.Name)
	}
	a.Values = []keyspace.Span{{From: 4, To: 9}}
	if got := a.Method(); got != handles.MapPut {
		t.Errorf("with values, the method is %s", got.Name)
	}
	if got := string(a.Values[0].Of(a.Text)); got != "value" {
		t.Errorf("the value is %q", got)
	}
}

func TestDoubtKeepsOnlyStoredFailures(t *testing.T) {
	t.Parallel()
	stored := &quernv1.AddManyFailure{Reason: "LIMIT"}
	other := &quernv1.AddManyFailure{Reason: "OVERLOADED"}
	handles.Doubt([]*quernv1.AddManyFailure{stored, other}, func(r failure.Reason) bool { return r == failure.Limit })
	if stored.GetUnknown() || stored.GetReason() != "LIMIT" {
		t.Errorf("the stored failure became %v", stored)
	}
	if !other.GetUnknown() || other.GetReason() != "OUTCOME_UNKNOWN" {
		t.Errorf("the other failure became %v", other)
	}
}
