package arch

import (
	"go/types"
	"maps"
	"slices"
	"strings"
	"testing"
)

// drivers are the prefixes of the files that take calls through their turns.
var drivers = []string{"call", "commands", "operation", "shard", "turn", "work"}

// driverUses is the number of the features' functions that the drivers use. It may only fall. A new
// feature reaches the turn through a work, the effects or the lifecycle.
const driverUses = 45

// checkDrivers counts the functions of features that the drivers name.
func checkDrivers(t *testing.T, p *actorsPackage) {
	t.Helper()
	features := p.features(t)
	names := make(map[string]bool)
	for id, used := range p.info.Uses {
		_, isFunc := used.(*types.Func)
		if isFunc && used.Pkg() == p.pkg && slices.Contains(drivers, p.prefix(id.Pos())) && p.belongsTo(features, used) {
			names[nameOf(used)] = true
		}
	}
	for id, name := range p.foreignMethods(features) {
		constructs := strings.HasSuffix(name, ".Init") || name == "polls.Table"
		if slices.Contains(drivers, p.prefix(id.Pos())) && !constructs {
			names[name] = true
		}
	}
	if len(names) > driverUses {
		t.Errorf("the drivers use too many functions of features: %d, limit %d:\n%s",
			len(names), driverUses, strings.Join(slices.Sorted(maps.Keys(names)), " "))
	}
}
