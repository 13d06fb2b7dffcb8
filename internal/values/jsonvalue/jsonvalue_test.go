package jsonvalue

import (
	"bytes"
	"cmp"
	"testing"
)

var spellings = map[string]string{ // an empty value means that the text stays as it is
	`[3.0,1e3,1E+3,-2.50e1,300e-2,0.03e2,-0.0,0e99]`:   `[3,1000,1000,-25,3,3,0,0]`,
	`{"3.0":"\"3.0\\", "b": 3.0, "c":true}`:            `{"3.0":"\"3.0\\", "b": 3, "c":true}`,
	`[9007199254740991.0,9007199254740993]`:            `[9007199254740991,9007199254740993]`,
	`[9007199254740992.0,-1.2345678901234568e18,1e18]`: "",
	`[3.5,3.0000000000000001,1e-400,1e999999999]`:      "",
	`[3.0`: "",
}

func TestIntegers(t *testing.T) {
	t.Parallel()
	for text, want := range spellings {
		if got, changed := Integers([]byte(text)); string(got) != cmp.Or(want, text) || changed != (want != "") {
			t.Errorf("%s: got %s, %t", text, got, changed)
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

func FuzzIntegers(f *testing.F) {
	for text := range spellings {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		if plain, _ := Integers(text); !bytes.Equal(Canonical(plain), Canonical(text)) {
			t.Errorf("%s has become another value, %s", text, plain)
		}
	})
}
