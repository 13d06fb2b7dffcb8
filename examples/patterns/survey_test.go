package main

import (
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
)

func TestSurvey(t *testing.T) {
	ctx, w := t.Context(), grainstest.New(t, NewSurveyKind(), NewVoterKind(), NewCourierKind())
	must(t, CourierAt(w, "web").Persuade(ctx, "7"))
	w.Settle()
	must(t, SurveyAt(w, "lunch").Open(ctx, 1200))
	w.Crash()
	w.Settle()
	want := Survey{Voters: 1200, Asked: 1200, Yes: 1, No: 1199}
	if got, err := SurveyAt(w, "lunch").Result(ctx); got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}
