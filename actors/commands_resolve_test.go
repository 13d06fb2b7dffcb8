package actors

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/grains/mapentry"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestBatchFields checks that a new field does not take calls out of batches unnoticed.
func TestBatchFields(t *testing.T) {
	t.Parallel()
	if n := new(quernv1.GrainCommand).ProtoReflect().Descriptor().Fields().Len(); n != 10 {
		t.Errorf("GrainCommand has %d fields; decide in procedure.find whether batches accept the new ones", n)
	}
	for _, name := range []string{"quern.v1.CounterService", "quern.v1.MapService", "quern.v1.LockService"} {
		found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
		service, ok := found.(protoreflect.ServiceDescriptor)
		if !ok {
			t.Fatal(name, err)
		}
		for i := range service.Methods().Len() {
			m := service.Methods().Get(i)
			p, fields := procedureOf(&handles.Method{Procedure: name + "/" + string(m.Name())}), m.Input().Fields()
			for i := 0; i < fields.Len() && fields.ByName("key") != nil; i++ {
				f := fields.Get(i)
				known := slices.Contains(p.arguments, f.Number()) || (f.Number() == 1 && f.Name() == "key") || (f.Number() == 2 && p.keyed)
				if want := f.Name() != "guard" && f.Name() != "callers"; known != want {
					t.Errorf("batches know %s: %t, want %t", f.FullName(), known, want)
				}
			}
		}
	}
}

// procedureOf looks up a method in a runtime that has the built-in kinds and a user's kind named K.
func procedureOf(m *handles.Method) *procedure {
	kinds, _ := catalog.New("", []Kind{counter.Kind{}, mapentry.Kind{}, namedKind("lock"), namedKind("K")})
	return new(commandRunner).procedure(&Runtime{
		kinds:   []kindInfo{{kind: counter.Kind{}}, {kind: mapentry.Kind{}}, {}, {userCode: true}},
		catalog: kinds,
	}, m)
}

// namedKind is a kind that has only a name.
type namedKind string

func (k namedKind) Name() string { return string(k) }
func (namedKind) New() State     { return Stateless{} }

func TestBoundMethodsAreLimited(t *testing.T) {
	t.Parallel()
	p := procedureOf(invoke.GrainWrite)
	for i := range maxNamed + 1 {
		names, _ := proto.Marshal(&quernv1.GrainCommand{Kind: "K", Method: strconv.Itoa(i)})
		if m := p.find(string(names), ""); m == nil || m != p.find(string(names), "") || len(p.named) > maxNamed {
			t.Fatalf("method %d is bound to %v, among %d methods", i, m, len(p.named))
		}
	}
}

// addRequests seeds a fuzz target with requests, and with each pair of them merged.
func addRequests(f *testing.F) {
	f.Helper()
	guard := &quernv1.Guard{Lock: "l", Token: 1}
	var all [][]byte
	for _, m := range []proto.Message{
		&quernv1.CounterServiceAddRequest{},
		&quernv1.CounterServiceAddRequest{Key: "a", IdempotencyKey: "i", Delta: new(int64(math.MinInt64)), Min: new(int64(-3)), Saturate: true},
		&quernv1.CounterServiceAddRequest{Key: "b", Delta: new(int64(300)), Max: new(int64(500))},
		&quernv1.CounterServiceAddRequest{Key: "c", Guard: guard},
		&quernv1.CounterServiceAddRequest{Key: "w", Ttl: durationpb.New(1e9)},
		&quernv1.MapServicePutRequest{Key: "d", Value: make([]byte, 200), IfAbsent: true, Ttl: durationpb.New(1e6)},
		&quernv1.MapServicePutRequest{Key: "e", IfVersion: new(uint64(0)), Ttl: durationpb.New(1e9)},
		&quernv1.LockServiceAcquireRequest{Key: "f", Wait: durationpb.New(1)},
		&quernv1.GrainCommand{Key: "g", IdempotencyKey: "j", Kind: "K", Method: "M", Request: []byte("1"), Encoding: 2, Strict: true},
		&quernv1.GrainCommand{Key: "g", Kind: "K", Method: "M"},
		&quernv1.GrainCommand{Key: "g", Kind: "K", Method: "MM"},
		&quernv1.GrainCommand{Key: "h", Kind: "K", Method: "M", Guard: guard},
	} {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		all = append(all, b)
		f.Add(b[:len(b)/2])
	}
	for _, first := range all {
		for _, second := range all {
			f.Add(append(bytes.Clone(first), second...))
		}
	}
}

// FuzzBoundCall checks that a batch either defers a request, or reads it as package proto does, and so as
// the check of the caller's rights did. All inputs share the bound methods, and must inherit nothing.
func FuzzBoundCall(f *testing.F) {
	addRequests(f)
	var all []*procedure
	for _, m := range []*handles.Method{invoke.GrainWrite, invoke.CounterAdd, invoke.CounterSet, invoke.MapPut, invoke.LockAcquire} {
		all = append(all, procedureOf(m))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, p := range all {
			var c boundCall
			m := c.parse(p, b)
			if m == nil {
				continue
			}
			want, reply := messagesOf(p.Procedure)
			invalid := proto.Unmarshal(b, want)
			if k := p.rt.kinds[m.kind].kind; k != nil && !runsAlike(t, k, m.code, c.body, want, reply, invalid) {
				continue
			}
			if invalid != nil {
				if p.Method != invoke.LockAcquire && !strings.Contains(invalid.Error(), "UTF-8") { // such names find no grain and no method
					t.Fatalf("%s accepts %x: %v", p.Name, b, invalid)
				}
				continue
			}
			o := &handles.Operation{Method: p.Method, Request: want}
			same := c.key == want.(interface{ GetKey() string }).GetKey() && GuardOf(o) == nil && !o.MayWait()
			if q, ok := want.(interface{ GetIdempotencyKey() string }); ok {
				same = same && c.id == q.GetIdempotencyKey()
			}
			if got := m.messages.command; got != nil {
				got.Key = c.key
				got.IdempotencyKey = c.id
				got.Request = c.body
				same = same && proto.Equal(got, want)
			}
			if !same {
				t.Fatalf("%x is read as %+v; want {%v}", b, c, want)
			}
		}
	})
}

// runsAlike compares two runs of a bound method with two runs of State.Apply, unless the request is
// invalid. It returns false if the bound method defers the request.
func runsAlike(t *testing.T, k Kind, code kind.Bound, body []byte, request, reply proto.Message, invalid error) bool {
	t.Helper()
	turn := TestTurn{Now: 1, Next: func() uint64 { return 1 << 32 }}.Turn()
	ours, theirs := k.New(), k.New()
	for range 2 {
		var encoded []byte
		input := bytes.Clone(body)
		changed, err := code.Apply(ours, turn, input, &encoded)
		if errors.Is(err, kind.ErrDeferred) {
			return false
		}
		clear(input)
		got := fmt.Sprintf("%v %x %v %v", ours, encoded, changed, err)
		proto.Reset(reply)
		changed, err = theirs.Apply(turn, request, reply)
		encoded, _ = proto.Marshal(reply)
		if want := fmt.Sprintf("%v %x %v %v", theirs, encoded, changed, err); got != want && invalid == nil {
			t.Fatalf("%T{%v}:\n got %s\nwant %s", request, request, got, want)
		}
	}
	return true
}
