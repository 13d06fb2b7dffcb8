package serving

import "testing"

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
