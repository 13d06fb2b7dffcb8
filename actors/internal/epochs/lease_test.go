package epochs

import (
	"testing"
	"time"
)

func TestValid(t *testing.T) {
	t.Parallel()
	rules := LeaseRules{Clock: func() time.Duration { return 10 }}
	for name, test := range map[string]struct {
		change func(*LeaseTerm)
		want   bool
	}{
		"at its end":             {func(*LeaseTerm) {}, false},
		"extended":               {func(t *LeaseTerm) { t.Extend(11) }, true},
		"a late, earlier end":    {func(t *LeaseTerm) { t.Extend(11); t.Extend(5) }, true},
		"lapsed":                 {func(t *LeaseTerm) { t.Extend(11); t.Lapse() }, false},
		"lapsed, then extended":  {func(t *LeaseTerm) { t.Lapse(); t.Extend(11) }, true},
		"revoked, then extended": {func(t *LeaseTerm) { t.Revoke(); t.Extend(11) }, false},
		"revoked, then lapsed":   {func(t *LeaseTerm) { t.Revoke(); t.Lapse(); t.Extend(11) }, false},
	} {
		term := NewLeaseTerm(1, 10)
		test.change(term)
		if rules.Valid(term) != test.want || rules.Covers(term, 10) != test.want {
			t.Errorf("%s: want %t", name, test.want)
		}
	}
}

func TestExtensionEndsAnExpiry(t *testing.T) {
	t.Parallel()
	term := NewLeaseTerm(1, 10)
	if term.NoteExpiry(9) || term.Expired() {
		t.Error("expired before its end")
	}
	if !term.NoteExpiry(10) || term.NoteExpiry(11) || !term.Expired() {
		t.Error("the expiry was not noted exactly once")
	}
	term.Extend(20)
	if term.Expired() {
		t.Error("expired after an extension")
	}
}
