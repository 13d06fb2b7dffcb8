package health

import (
	"regexp"
	"testing"

	"github.com/quern-io/quern/cluster/controller"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestFrequentHolds(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Facts)
		want   string
	}{
		"many grains":      {func(*Facts) {}, `8 grains on average, above all Account/bob; .*tag.*--placement leader`},
		"one grain":        {func(f *Facts) { f.HoldLoad.Most.Rate = 0.9 }, `Account/bob for 90% .*home.*tag.*--placement leader`},
		"none stands out":  {func(f *Facts) { f.HoldLoad.Most.Key = "" }, `on average; `},
		"few holds":        {func(f *Facts) { f.HoldLoad.Grains = 1 }, `^$`},
		"many other calls": {func(f *Facts) { f.Activity.Operations = 100_000 }, `^$`},
		"all shards here":  {func(f *Facts) { f.Shards = 3 }, `tag[^-]*$`},
		"a single node":    {func(f *Facts) { f.View = nil }, `tag[^-]*$`},
		"the memory store": {func(f *Facts) { f.Store.Postgres = false }, `tag[^-]*$`},
	} {
		f := Facts{
			Activity: &quernv1.NodeActivity{Operations: 500, Median: 0.01},
			View:     &controller.View{Shards: make([]controller.Route, 3)},
			Store:    StoreFacts{Postgres: true},
			Shards:   1,
		}
		f.HoldLoad.Grains = 8
		f.HoldLoad.Most.Kind, f.HoldLoad.Most.Key = "Account", "bob"
		c.change(&f)
		var found findings
		f.findFrequentHolds(&found)
		got := ""
		for _, one := range found {
			got += one.GetWhat() + "; " + one.GetRemedy()
		}
		if !regexp.MustCompile(c.want).MatchString(got) {
			t.Errorf("%s: got %q, want %s", name, got, c.want)
		}
	}
}
