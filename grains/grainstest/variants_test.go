package grainstest_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/quern-io/quern/grains"
)

// This file has the types between which TestRandomHistories changes.

// facts holds the meaning of stored values, independently of their types.
type facts map[string]any

// A variant is one way to declare a table. It stores the same meaning as the table's other variants, as far as
// its types have room for it.
type variant struct {
	name  string
	table grains.Collection
	drops []string
	put   func(*grains.Turn)
	read  func(*grains.View) facts
}

var withoutPackages = strings.NewReplacer("github.com/quern-io/quern/grains/", "", "grainstest_test.", "")

func keyedVariant[K comparable, V any](of grains.Name, name string, key K, value V, meaning func(K, V) facts) variant {
	table := grains.NewTable[K, V](of, name)
	return variant{
		name:  withoutPackages.Replace(fmt.Sprintf("%s[%T]%T", name, key, value)),
		table: table,
		put:   func(t *grains.Turn) { table.Put(t, key, value) },
		read: func(v *grains.View) facts {
			for key, value := range table.All(v) {
				return meaning(key, value)
			}
			return nil
		},
	}
}

func valueVariant[V any](of grains.Name, name string, value V, meaning func(V) facts) variant {
	return keyedVariant(of, name, "key", value, func(_ string, v V) facts { return meaning(v) })
}

type (
	debtorFirst   struct{ Debtor, Creditor string }
	creditorFirst struct{ Creditor, Debtor string }
	ownerFirst    struct{ Owner, Creditor string }
	lenderFirst   struct{ Lender, Borrower string }
)

func debtVariants(of grains.Name) []variant {
	debt := func(debtor, creditor string) facts { return facts{"debtor": debtor, "creditor": creditor} }
	return []variant{
		keyedVariant(of, "debts", debtorFirst{"ann", "bob"}, 1, func(k debtorFirst, _ int) facts { return debt(k.Debtor, k.Creditor) }),
		keyedVariant(of, "debts", creditorFirst{"bob", "ann"}, 1, func(k creditorFirst, _ int) facts { return debt(k.Debtor, k.Creditor) }),
		keyedVariant(of, "debts", ownerFirst{"ann", "bob"}, 1, func(k ownerFirst, _ int) facts { return debt(k.Owner, k.Creditor) }),
		keyedVariant(of, "debts", lenderFirst{"bob", "ann"}, 1, func(k lenderFirst, _ int) facts { return debt(k.Borrower, k.Lender) }),
	}
}

func serialVariant[K int32 | int64 | uint64](of grains.Name, name string, key K) variant {
	return keyedVariant(of, name, key, 1, func(k K, _ int) facts { return facts{"serial": int64(k)} })
}

func serialVariants(of grains.Name) []variant {
	return []variant{
		serialVariant[int32](of, "serials", 1<<30),
		serialVariant[int64](of, "serials", 1<<40),
		serialVariant[uint64](of, "serials", 1<<40),
		serialVariant[int64](of, "numbers", 1<<40),
	}
}

// A namer is a type that stands for a list of names.
type namer interface{ names() []string }

type (
	lowHigh    struct{}
	lowHighTop struct{}
	lowTall    struct{}
)

func (lowHigh) names() []string    { return []string{"low", "high"} }
func (lowHighTop) names() []string { return []string{"low", "high", "top"} }
func (lowTall) names() []string    { return []string{"low", "tall"} }

func namesOf[N namer]() []string { return (*new(N)).names() }

// strictLevel is stored as one of the names, and rejects any other.
type strictLevel[N namer] int

func (l *strictLevel[N]) MarshalText() ([]byte, error) { return []byte(namesOf[N]()[*l]), nil }

func (l *strictLevel[N]) UnmarshalText(text []byte) error {
	*l = strictLevel[N](slices.Index(namesOf[N](), string(text)))
	if *l < 0 {
		return fmt.Errorf("unknown level %s", text)
	}
	return nil
}

// lenientLevel takes an unknown name for the first.
type lenientLevel[N namer] int

func (l *lenientLevel[N]) MarshalText() ([]byte, error) { return []byte(namesOf[N]()[*l]), nil }

func (l *lenientLevel[N]) UnmarshalText(text []byte) error {
	*l = lenientLevel[N](max(0, slices.Index(namesOf[N](), string(text))))
	return nil
}

type leveled[L ~int] struct{ Level L }

func levelVariant[L ~int](of grains.Name) variant {
	return valueVariant(of, "levels", leveled[L]{1}, func(l leveled[L]) facts { return facts{"level": int(l.Level)} })
}

func levelVariants(of grains.Name) []variant {
	return []variant{
		levelVariant[int](of),
		levelVariant[strictLevel[lowHigh]](of),
		levelVariant[strictLevel[lowHighTop]](of),
		levelVariant[strictLevel[lowTall]](of),
		levelVariant[lenientLevel[lowTall]](of),
	}
}

type (
	inCity struct{ City string }
	inTown struct{ Town string }

	optional[T any] struct{ value *T }

	// normalized only decodes itself.
	normalized[T any] struct{ Address T }

	// handWritten stores its text under the last of the names, which no Go type shows.
	handWritten[N namer] struct{ text string }
)

func (o *optional[T]) MarshalJSON() ([]byte, error) { return json.Marshal(o.value) }
func (o *optional[T]) UnmarshalJSON(b []byte) error { return json.Unmarshal(b, &o.value) }

func (n *normalized[T]) UnmarshalJSON(b []byte) error {
	return json.Unmarshal(b, (*struct{ Address T })(n))
}

func (h *handWritten[N]) member() string { return namesOf[N]()[len(namesOf[N]())-1] }

func (h *handWritten[N]) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]string{h.member(): h.text})
}

func (h *handWritten[N]) UnmarshalJSON(b []byte) error {
	var members map[string]string
	err := json.Unmarshal(b, &members)
	h.text = members[h.member()]
	return err
}

func addressVariants(of grains.Name) []variant {
	city := func(name string) facts { return facts{"city": name} }
	return []variant{
		valueVariant(of, "addresses", inCity{"Oslo"}, func(a inCity) facts { return city(a.City) }),
		valueVariant(of, "addresses", optional[inCity]{&inCity{"Oslo"}}, func(o optional[inCity]) facts { return city(o.value.City) }),
		valueVariant(of, "addresses", optional[inTown]{&inTown{"Oslo"}}, func(o optional[inTown]) facts { return city(o.value.Town) }),
		valueVariant(of, "addresses", normalized[inCity]{inCity{"Oslo"}}, func(n normalized[inCity]) facts { return city(n.Address.City) }),
		valueVariant(of, "addresses", normalized[inTown]{inTown{"Oslo"}}, func(n normalized[inTown]) facts { return city(n.Address.Town) }),
		valueVariant(of, "addresses", handWritten[lowHigh]{"Oslo"}, func(h handWritten[lowHigh]) facts { return city(h.text) }),
		valueVariant(of, "addresses", handWritten[lowTall]{"Oslo"}, func(h handWritten[lowTall]) facts { return city(h.text) }),
	}
}

type (
	unverified struct{ Email string }
	verified   struct {
		Email    string
		Verified bool
	}
	verifiedAdult struct {
		verified

		Adult bool
	}
)

func userVariants(of grains.Name) []variant {
	plain := valueVariant(of, "users", unverified{"a"}, func(u unverified) facts { return facts{"email": u.Email} })
	plain.drops = []string{"users.Verified", "users.Adult"}
	return []variant{
		plain,
		valueVariant(of, "users", verified{"a", true}, func(u verified) facts {
			return facts{"email": u.Email, "verified": u.Verified}
		}),
		valueVariant(of, "users", verifiedAdult{verified{"a", true}, true}, func(u verifiedAdult) facts {
			return facts{"email": u.Email, "verified": u.Verified, "adult": u.Adult}
		}),
	}
}

type (
	twoStatuses      struct{}
	appendedStatus   struct{}
	insertedStatus   struct{}
	replacedStatuses struct{}
)

func (twoStatuses) names() []string      { return []string{"OPEN", "PAID"} }
func (appendedStatus) names() []string   { return []string{"OPEN", "PAID", "CANCELED"} }
func (insertedStatus) names() []string   { return []string{"OPEN", "CANCELED", "PAID"} }
func (replacedStatuses) names() []string { return []string{"OPEN", "REFUNDED"} }

// order is the protobuf message test.Order. Its only field is an enum with the names.
type order[N namer] struct{ message *dynamicpb.Message }

var orderDescriptors sync.Map

func (o *order[N]) ProtoReflect() protoreflect.Message {
	if o == nil {
		return dynamicpb.NewMessageType(orderDescriptor(namesOf[N]())).Zero()
	}
	if o.message == nil {
		o.message = dynamicpb.NewMessage(orderDescriptor(namesOf[N]()))
	}
	return o.message
}

func orderDescriptor(statuses []string) protoreflect.MessageDescriptor {
	enum := &descriptorpb.EnumDescriptorProto{Name: new("Status")}
	for i, name := range statuses {
		enum.Value = append(enum.Value, &descriptorpb.EnumValueDescriptorProto{Name: &name, Number: new(int32(i))})
	}
	status := &descriptorpb.FieldDescriptorProto{
		Name: new("status"), Number: proto.Int32(1), Type: descriptorpb.FieldDescriptorProto_TYPE_ENUM.Enum(), TypeName: new(".test.Status"),
	}
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name: new("order.proto"), Package: new("test"), Syntax: new("proto3"),
		EnumType:    []*descriptorpb.EnumDescriptorProto{enum},
		MessageType: []*descriptorpb.DescriptorProto{{Name: new("Order"), Field: []*descriptorpb.FieldDescriptorProto{status}}},
	}, nil)
	if err != nil {
		panic(err)
	}
	first, _ := orderDescriptors.LoadOrStore(strings.Join(statuses, ","), file.Messages().Get(0))
	return first.(protoreflect.MessageDescriptor)
}

func orderVariant[N namer](of grains.Name) variant {
	statuses := namesOf[N]()
	field := orderDescriptor(statuses).Fields().Get(0)
	stored := new(order[N])
	stored.ProtoReflect().Set(field, protoreflect.ValueOfEnum(1))
	return valueVariant(of, "orders", stored, func(o *order[N]) facts {
		return facts{"status": statuses[o.ProtoReflect().Get(field).Enum()]}
	})
}

func orderVariants(of grains.Name) []variant {
	return []variant{
		orderVariant[twoStatuses](of),
		orderVariant[appendedStatus](of),
		orderVariant[insertedStatus](of),
		orderVariant[replacedStatuses](of),
	}
}

// tableVariants returns the variants of each table of a kind.
func tableVariants(of grains.Name) [][]variant {
	return [][]variant{debtVariants(of), serialVariants(of), levelVariants(of), addressVariants(of), userVariants(of), orderVariants(of)}
}
