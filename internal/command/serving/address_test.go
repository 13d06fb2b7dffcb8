package serving

import (
	"strings"
	"testing"
)

func TestAdvertisingALoopbackListener(t *testing.T) {
	clearEnv(t)
	for flags, want := range map[string]bool{
		"--advertise 10.0.0.5:7411":                       true,
		"--advertise fd00::5:7411 --listen [::1]:7411":    true,
		"--advertise n1.example:7411":                     true,
		"--advertise 10.0.0.5:7411 --listen 0.0.0.0:7411": false,
		"--advertise 10.0.0.5:7411 --listen :7411":        false,
		"--advertise localhost:7411":                      false,
		"":                                                false,
	} {
		got := newFake().try(t, strings.Fields("--store memory "+flags)...)
		if warned := strings.Contains(got.stderr, "cannot reach --advertise"); got.code != 0 || warned != want {
			t.Errorf("%q: want a warning: %t, got %v", flags, want, got)
		}
	}
}

// TestIPv6WithoutBrackets passes addresses as Kubernetes composes them from $(POD_IP):PORT.
func TestIPv6WithoutBrackets(t *testing.T) {
	clearEnv(t)
	for given, want := range map[string]string{
		"fd00:10:244::5:7411":       "[fd00:10:244::5]:7411",
		"fd00:1:2:3:4:5:6:7:7411":   "[fd00:1:2:3:4:5:6:7]:7411",
		"[fd00::5]:7411":            "[fd00::5]:7411",
		"10.0.0.5:7411":             "10.0.0.5:7411",
		"quern-0.quern.example:741": "quern-0.quern.example:741",
	} {
		for _, scheme := range []string{"", "https://"} {
			f := newFake()
			got := f.try(t, "--store", "memory", "--cluster", "c", "--listen", given, "--http", given, "--advertise", given, "--consul", scheme+given)
			if c := f.cfg; got.code != 0 || c.Listen != want || c.HTTP != want || c.Advertise != want || c.Consul != scheme+want {
				t.Errorf("%s%s: %+v\n%v", scheme, given, c, got)
			}
		}
	}
	for _, portless := range []string{"fd00::5", "::1", "fd00::5:beef", "fd00:1:2:3:4:5:6:7"} {
		if got := newFake().try(t, "--store", "memory", "--advertise", portless); got.code != exitUsage {
			t.Errorf("%s: %v", portless, got)
		}
	}
}
