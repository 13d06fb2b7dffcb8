//go:build system

package deploy

import (
	"encoding/json"
	"strings"
	"testing"
)

// checkDashboard checks that every query in deploy/grafana.json returns data.
func checkDashboard(t *testing.T, p *prometheus) {
	t.Helper()
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal([]byte(read(t, "../../../../deploy/grafana.json")), &dashboard); err != nil {
		t.Fatal(err)
	}
	variables := strings.NewReplacer("$job", ".*", "$instance", ".*", "$__rate_interval", "1m", " or vector(0)", "", " or vector(1e12)", "")
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			if !p.has(t, variables.Replace(target.Expr)) {
				t.Errorf("%s: nothing is found for %s", panel.Title, target.Expr)
			}
		}
	}
}
