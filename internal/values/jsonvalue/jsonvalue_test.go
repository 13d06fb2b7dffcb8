package jsonvalue

import (
	"bytes"
	"cmp"
	"testing"
)

func TestInteger(t *testing.T) {
	t.Parallel()
	for number, want := range map[string]string{ // an empty value means that the number stays as it is
		"3.0": "3", "1e3": "1000", "1E+3": "1000", "-2.50e1": "-25", "300e-2": "3", "0.03e2": "3", "-0.0": "0", "0e99": "0",
		"9007199254740991.0": "9007199254740991", "9007199254740992.0": "", "-1.2345678901234568e18": "", "1e18": "",
		"3.5": "", "3.0000000000000001": "", "1e-400": "", "1e999999999": "",
	} {
		if got := Integer(number); got != cmp.Or(want, number) {
			t.Errorf("%s: got %s", number, got)
		}
	}
}

func TestCanonical(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		a, b string
		same bool
	}{
		{`{"a":[{"x":0.50,"y":"é/"}],"b":100}`, `{"b":1e2, "a":[{"y":"\u00e9\/","x":5e-1}]}`, true},
		{`9007199254740993`, `9007199254740992`, false},
		{`[1,2]`, `[2,1]`, false},
		{`1`, `-1`, false},
		{`"1"`, `"1.0"`, false},
	} {
		if same := bytes.Equal(Canonical([]byte(test.a)), Canonical([]byte(test.b))); same != test.same {
			t.Errorf("%s and %s: got %t, want %t", test.a, test.b, same, test.same)
		}
	}
}
