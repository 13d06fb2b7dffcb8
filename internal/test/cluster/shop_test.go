//go:build system || long

package cluster

import (
	"fmt"
	"os"
	"strconv"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/examples/bank/bankv1"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

// versionEnv is the environment variable that turns the test binary into a node of the shop. The
// variable's value is the version to run.
const versionEnv = "QUERN_TEST_CLUSTER_VERSION"

// These are the versions of the shop. Each version includes the changes of the earlier versions.
const (
	first      = 1 + iota
	withField  // adds a state field that counts the adds made by this and later versions
	withMethod // adds a method to carts
	withKind   // adds a kind
	withUpgrade
)

// These types are the state of a cart in the first version (oldCart) and in later versions (cart).
type (
	oldCart struct{ Things int64 }
	cart    struct{ Things, Newer, Notes int64 }
	// added is the reply to a write. The first version always sets Newer to 0.
	added struct{ Value, Newer int64 }
)

var (
	addThing = grains.Write[int64, added]("Cart", "Add")
	readCart = grains.Read[struct{}, cart]("Cart", "Read")
	addNote  = grains.Write[int64, added]("Cart", "Note")
	addOrder = grains.Write[int64, added]("Order", "Add")
)

func (c *oldCart) Add(_ *grains.Turn, n int64) (added, error) {
	c.Things += n
	return added{Value: c.Things}, nil
}

func (c *oldCart) Read(*grains.View, struct{}) (cart, error) { return cart{Things: c.Things}, nil }

func (c *cart) Add(_ *grains.Turn, n int64) (added, error) {
	c.Things += n
	c.Newer += n
	return added{c.Things, c.Newer}, nil
}

func (c *cart) Note(_ *grains.Turn, n int64) (added, error) {
	c.Notes += n
	return added{Value: c.Notes}, nil
}

func (c *cart) Read(*grains.View, struct{}) (cart, error) { return *c, nil }

// accounts implements a kind whose state is a protobuf message. Later versions store an
// additional field, which they encode by hand as an unknown field.
type accounts struct {
	bankv1.AccountGrain // the other methods are never called

	version int
}

const newerField = 99

func newer(m proto.Message) int64 {
	_, _, n := protowire.ConsumeTag(m.ProtoReflect().GetUnknown())
	if n < 0 {
		return 0
	}
	v, _ := protowire.ConsumeVarint(m.ProtoReflect().GetUnknown()[n:])
	return int64(v)
}

func setNewer(m proto.Message, n int64) {
	m.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, newerField, protowire.VarintType), uint64(n)))
}

func (a accounts) Deposit(s *bankv1.AccountState, t *grains.Turn, in *bankv1.DepositRequest) (*bankv1.Balance, error) {
	s.Cents += int64(in.GetCents())
	if a.version >= withField {
		setNewer(s, newer(s)+int64(in.GetCents()))
	}
	return a.Get(s, &t.View, nil)
}

func (a accounts) Get(s *bankv1.AccountState, _ *grains.View, _ *bankv1.GetRequest) (*bankv1.Balance, error) {
	b := &bankv1.Balance{Cents: s.GetCents()}
	if a.version >= withField {
		setNewer(b, newer(s))
	}
	return b, nil
}

// shopMain is the main function of a shop node.
func shopMain(v string) {
	version, err := strconv.Atoi(v)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	carts := grains.New("Cart", grains.OnWrite(addThing, (*oldCart).Add), grains.OnRead(readCart, (*oldCart).Read))
	if version >= withField {
		parts := []grains.Part[cart]{grains.OnWrite(addThing, (*cart).Add), grains.OnRead(readCart, (*cart).Read)}
		if version >= withMethod {
			parts = append(parts, grains.OnWrite(addNote, (*cart).Note))
		}
		if version >= withUpgrade {
			parts = append(parts, grains.Upgrade(1, func(old, c *cart) error { *c = *old; return nil }))
		}
		carts = grains.New("Cart", parts...)
	}
	kinds := []*grains.Kind{carts, bankv1.NewAccountKind(accounts{version: version})}
	if version >= withKind {
		kinds = append(kinds, grains.New("Order", grains.OnWrite(addOrder, (*cart).Add)))
	}
	serve.Main(kinds...)
}
