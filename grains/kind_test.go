package grains_test

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// The account type has a value-receiver method in addition to its pointer-receiver methods.
type account struct{ Balance int64 } //nolint:recvcheck // the mistake that is tested

var deposit = grains.Write[int64, int64]("Account", "Deposit")

func (a *account) Deposit(_ *grains.Turn, cents int64) (int64, error) {
	a.Balance += cents
	return a.Balance, nil
}

func (a account) Lost(_ *grains.Turn, cents int64) (int64, error) {
	a.Balance += cents
	return a.Balance, nil
}

// echo is a generic handler that returns its request.
func echo[S, T, Q any](_ *S, _ T, in Q) (Q, error) { return in, nil }

// holding returns a kind with the state S.
func holding[S any]() *grains.Kind {
	return grains.New("Account", grains.OnWrite(deposit, echo[S, *grains.Turn, int64]))
}

type (
	cents    int64
	inner    struct{ City string }
	written  struct{ At string }
	embedded struct {
		inner `json:"where"`

		_ struct{}
	}
	recursive struct {
		Name string
		Next []*recursive
	}
)

func (written) MarshalJSON() ([]byte, error) { return []byte(`"once"`), nil }

// TestStatesThatWouldLose checks that a state type is rejected if JSON would lose data, and that
// the error names the field.
func TestStatesThatWouldLose(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		kind *grains.Kind
		want string // empty for a valid state
	}{
		"unexported":       {holding[struct{ balance int64 }](), `.balance is not exported and would be lost; export it, or tag it json:"-"`},
		"named":            {holding[withUnexported](), `the state of Account: withUnexported.balance is not exported and would be lost`},
		"func":             {holding[struct{ F func() }](), `.F is a func, which cannot be encoded as JSON`},
		"chan":             {holding[struct{ C []chan int }](), `.C is a chan, which cannot be encoded as JSON`},
		"any":              {holding[struct{ V map[string]any }](), `.V is an interface, which cannot be decoded from JSON; use a concrete type`},
		"nested":           {holding[struct{ A []struct{ city string } }](), `.A.city is not exported`},
		"map by struct":    {holding[struct{ M map[inner]int }](), `.M is a map with grains_test.inner keys, which cannot be encoded as JSON; use string or integer keys`},
		"complex":          {holding[struct{ Z complex128 }](), `.Z is a complex128, which cannot be encoded as JSON`},
		"message within":   {holding[struct{ M *storev1.MapState }](), `.M is a protobuf message inside a plain Go type`},
		"pointer":          {holding[*account](), `*grains_test.account is a pointer type, so changes to the state would be lost; use grains_test.account`},
		"embedded number":  {holding[struct{ cents }](), `.cents is not exported and would be lost`},
		"embedded pointer": {holding[struct{ *inner }](), `.inner is an embedded pointer to an unexported type, which cannot be decoded from JSON`},
		"one name twice": {holding[struct {
			Name  string
			Title string `json:"Name"`
		}](), `.Name (Name) and would be lost; give it a unique name`},
		"written alone": {holding[struct{ W written }](), `.W has a custom marshaler but no unmarshaler; add an UnmarshalJSON method to written`},

		"time": {kind: holding[struct{ At time.Time }]()},
		"untold": {kind: holding[struct {
			Balance int64
			cache   map[string]int `json:"-"`
		}]()},
		"embedded":  {kind: holding[embedded]()},
		"recursive": {kind: holding[recursive]()},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{tt.kind})
			switch {
			case tt.want == "" && err != nil:
				t.Errorf("refused: %v", err)
			case tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)):
				t.Errorf("got %v\nwant %s", err, tt.want)
			}
		})
	}
}

type withUnexported struct{ balance int64 } //nolint:unused // for JSON

// TestDeclarations checks that inconsistent or conflicting kinds are rejected, with an error that
// begins with the file and line.
func TestDeclarations(t *testing.T) {
	t.Parallel()
	good := func() *grains.Kind { return grains.New("Account", grains.OnWrite(deposit, (*account).Deposit)) }
	for name, tt := range map[string]struct {
		kinds []*grains.Kind
		want  string
	}{
		"two of a name": {[]*grains.Kind{good(), good()}, `duplicate kind name Account, also declared at grains/kind_test\.go:\d+$`},
		"two of an old name": {
			[]*grains.Kind{good(), grains.New("Konto", grains.OnWrite(grains.Write[int64, int64]("Konto", "Deposit"), (*account).Deposit)).StoredAs("Account")},
			`duplicate kind name Account, also declared at grains/kind_test\.go:\d+$`,
		},
		"a built-in's name": {
			[]*grains.Kind{grains.New("counter", grains.OnWrite(grains.Write[int64, int64]("counter", "Deposit"), (*account).Deposit))},
			`kind name "counter" is reserved for built-in kinds; add an upper-case letter or a dot`,
		},
		"no name":             {[]*grains.Kind{grains.New("", grains.OnWrite(grains.Write[int64, int64]("", "Deposit"), (*account).Deposit))}, `kind name "" is empty`},
		"a name with a blank": {[]*grains.Kind{grains.New("My Account", grains.OnWrite(grains.Write[int64, int64]("My Account", "Deposit"), (*account).Deposit))}, `kind name "My Account" must contain only letters`},
		"a method's name": {
			[]*grains.Kind{grains.New("Account", grains.OnWrite(grains.Write[int64, int64]("Account", "pay in"), (*account).Deposit))},
			`method name "pay in" must contain only letters, digits and underscores`,
		},
		"another kind's method": {
			[]*grains.Kind{grains.New("Cart", grains.OnWrite(deposit, (*account).Deposit))},
			`Cart handles Account/Deposit, which was declared at grains/kind_test\.go:\d+ for another kind`,
		},
		"value receiver": {[]*grains.Kind{grains.New("Account", grains.OnWrite(deposit, (*account).Lost))}, `Account/Deposit: account\.Lost has a value receiver, so its changes would be lost; declare it on \*account`},
		"two handlers": {
			[]*grains.Kind{grains.New("Account", grains.OnWrite(deposit, (*account).Deposit), grains.OnWrite(deposit, (*account).Deposit))},
			`Account has two handlers for Deposit`,
		},
		"no handler":    {[]*grains.Kind{grains.New[account]("Account")}, `Account has no handlers`},
		"a nil handler": {[]*grains.Kind{grains.New("Account", grains.OnWrite(deposit, noHandler))}, `Account/Deposit: the handler is nil`},
		"an empty part": {[]*grains.Kind{grains.New("Account", grains.Part[account]{})}, `a Part of Account is uninitialized`},
		"two upgrades": {
			[]*grains.Kind{grains.New("Account", grains.OnWrite(deposit, (*account).Deposit), fromCents(1), fromCents(1))},
			`Account has two Upgrades from version 1`,
		},
		"an upgrade from nothing": {
			[]*grains.Kind{grains.New("Account", grains.OnWrite(deposit, (*account).Deposit), fromCents(0))},
			`an Upgrade of Account converts from version 0, but versions begin at 1`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := hidden.Of[grains.Kind]().Engines(tt.kinds)
			if err == nil || !regexp.MustCompile(`(?m)^grains/kind_test\.go:\d+: `+tt.want).MatchString(err.Error()) {
				t.Errorf("got %v\nwant %s", err, tt.want)
			}
		})
	}
	if _, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{good(), nil}); err == nil || err.Error() != "kinds[1] is nil" {
		t.Errorf("a nil kind: %v", err)
	}
}

func fromCents(version int) grains.Part[account] {
	return grains.Upgrade(version, func(old *account, a *account) error { *a = *old; return nil })
}

// TestAllMistakesAtOnce checks that all validation errors of a declaration are reported, not only
// the first.
func TestAllMistakesAtOnce(t *testing.T) {
	t.Parallel()
	_, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{holding[struct{ a, b int }](), grains.New[account]("Cart")})
	for _, want := range []string{".a is not", ".b is not", "Cart has no handlers"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not say %q", err, want)
		}
	}
}

var noHandler func(*account, *grains.Turn, int64) (int64, error)
