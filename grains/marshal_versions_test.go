package grains_test

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

func TestCodecVersions(t *testing.T) {
	t.Parallel()
	var first grains.Codec[int]
	second := first.Upgrade(grains.UpgradeValue(1, func(old int) (int, error) { return 100 * old, nil }))
	third := second.Upgrade(grains.UpgradeValue(2, func(old int) (int, error) { return -old, nil }))
	for stored, want := range map[string]int{``: 0, `7`: 700, `["$version",2,7]`: -7, `["$version",3,7]`: 7} {
		if got, err := third.Unmarshal([]byte(stored)); got != want || err != nil {
			t.Errorf("%s is read as %d, %v; want %d", stored, got, err, want)
		}
	}
	latest, _ := third.Marshal(7)
	for _, earlier := range []grains.Codec[int]{first, second} {
		if _, err := earlier.Unmarshal(latest); !errors.Is(err, failure.StateTooNew) {
			t.Errorf("version %d reads %s with %v", earlier.Version(), latest, err)
		}
	}
	for _, broken := range []string{`["$version",`, `["$version",x,7]`, `["$version",0,7]`, `["$version",3,7`} {
		if err := third.Check([]byte(broken)); err == nil {
			t.Errorf("%s is accepted", broken)
		}
	}
	var raw grains.Codec[json.RawMessage]
	encoded, _ := raw.Marshal(latest)
	if got, err := raw.Unmarshal(encoded); string(got) != string(latest) {
		t.Errorf("a value that looks like a version is read as %s, %v", got, err)
	}
}
