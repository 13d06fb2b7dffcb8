package cluster_test

import (
	"testing"

	"github.com/quern-io/quern/cluster"
)

func TestFeatures(t *testing.T) {
	f := cluster.NewFeatures("tasks", "", "feeds", "tasks")
	for got, want := range map[*cluster.Features]cluster.Features{
		&f:                          "feeds,tasks",
		new(f.With("feeds,tables")): "feeds,tables,tasks",
	} {
		if *got != want {
			t.Errorf("got %q, want %q", *got, want)
		}
	}
	for name, want := range map[string]bool{"feeds": true, "tasks": true, "feed": false, "feeds,tasks": false, "": false} {
		if f.Has(name) != want {
			t.Errorf("Has(%q) is %v", name, !want)
		}
	}
	for other, want := range map[cluster.Features]bool{"": true, "tasks": true, f: true, "feeds,tables": false} {
		if f.HasAll(other) != want {
			t.Errorf("HasAll(%q) is %v", other, !want)
		}
	}
	if parts := cluster.Features("aa,ab,ba"); parts.Has("a") || parts.Has("b") || !parts.With("b").Has("b") {
		t.Error("Has confuses a name with a part of another one")
	}
	if n := testing.AllocsPerRun(10, func() { f.HasAll(f) }); n != 0 {
		t.Errorf("HasAll allocates %v times", n)
	}
}
