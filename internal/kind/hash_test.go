package kind

import "testing"

func TestHashesWithAnAnyMatchAcrossReleases(t *testing.T) {
	for _, earlier := range []Hash{{Released: 1}, {Released: 1, Exact: 2}} {
		current := earlier
		current.Normal = 3
		if !earlier.Matches(current) || !current.Stored().Matches(earlier) {
			t.Errorf("%+v does not match after an upgrade or a rollback", current)
		}
	}
}
