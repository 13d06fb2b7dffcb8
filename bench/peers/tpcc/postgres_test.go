//go:build system

package tpcc

import (
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestBothDoTheSameWork gives Quern and PostgreSQL the same inputs, and compares all replies and rows.
// It then checks PostgreSQL under concurrent terminals.
func TestBothDoTheSameWork(t *testing.T) {
	postgres, err := CreatePostgres(t.Context(), testservice.Postgres(t, "fsync=off").URL(), 8)
	must(t, err)
	defer postgres.Close()
	ours, theirs := start(t, openQuern(t, false)), start(t, postgres)
	step := func(r *Run, i int) any {
		chance := rand.New(rand.NewPCG(2, uint64(i)))
		reply, err := r.Step(t.Context(), i%r.population.Terminals(), chance, time.UnixMilli(loadDate+1+int64(i)))
		must(t, err)
		return reply
	}
	replyTypes, refused := make(map[reflect.Type]bool), false
	for i := range 1000 {
		got, want := step(ours, i), step(theirs, i)
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("in step %d, Quern replies\n%+v\nand PostgreSQL\n%+v", i, got, want)
		}
		replyTypes[reflect.TypeOf(got)] = true
		refused = refused || reflect.DeepEqual(got, Confirmation{})
	}
	if len(replyTypes) != 5 || !refused {
		t.Errorf("the steps lack a case: they had the replies %v, and a refused order: %t", replyTypes, refused)
	}
	if !reflect.DeepEqual(rowsOf(t, ours), rowsOf(t, theirs)) {
		t.Error("the rows differ")
	}
	runTerminals(t, theirs)
}
