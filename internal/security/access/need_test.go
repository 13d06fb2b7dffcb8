package access

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestEveryMethodSaysWhatItNeeds uses the protocol's descriptors to check that the table of
// required rights lists exactly the protocol's methods.
func TestEveryMethodSaysWhatItNeeds(t *testing.T) {
	t.Parallel()
	found := 0
	protoregistry.GlobalFiles.RangeFilesByPackage("quern.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				found++
				procedure := "/" + string(service.FullName()) + "/" + string(service.Methods().Get(j).Name())
				if n := NeedOf(procedure); n == nil || n.verb == undeclared {
					t.Errorf("%s does not say what it needs", procedure)
				}
			}
		}
		return true
	})
	if found != len(needs) || found < 30 {
		t.Errorf("the protocol has %d methods, the table %d", found, len(needs))
	}
}

func TestEachCallOfATransactionNeedsItsRight(t *testing.T) {
	t.Parallel()
	for readOnly, want := range map[bool]verb{true: read, false: write} {
		call := &quernv1.TransactionCall{Kind: "Account", Key: "ann", ReadOnly: readOnly}
		q := &quernv1.TransactionServiceCommitRequest{Operations: []*quernv1.TransactionOperation{{Operation: &quernv1.TransactionOperation_Call{Call: call}}}}
		if got, _ := transactionItem(q, 2); got != (right{verb: want, kind: "Account", key: "ann"}) {
			t.Errorf("%v needs %+v", call, got)
		}
	}
}

// TestEveryKeyIsLookedAt sets each request field that holds a key or names a lock, one field at a
// time. The test checks that the request then requires a right for that key or lock.
func TestEveryKeyIsLookedAt(t *testing.T) {
	t.Parallel()
	for procedure, n := range needs {
		service, method, _ := strings.Cut(procedure[1:], "/")
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
		if err != nil {
			t.Fatal(err)
		}
		in := d.(protoreflect.ServiceDescriptor).Methods().ByName(protoreflect.Name(method)).Input()
		if n.verb == anything || n.verb == operate {
			continue
		}
		of, err := protoregistry.GlobalTypes.FindMessageByName(in.FullName())
		if err != nil {
			t.Fatal(err)
		}
		eachKey(of, nil, func(path string, request proto.Message) {
			if path == "key" && (method == "Commit" || method == "Import") || n == Known || strings.HasPrefix(path, "callers.") {
				return // the key only selects a shard
			}
			if strings.HasSuffix(path, "collections.entries.key") {
				return // An entry is covered by the right for its grain's key.
			}
			if q, ok := request.(*quernv1.TransactionServiceCommitRequest); ok && path == "guard.lock" {
				q.Operations = []*quernv1.TransactionOperation{{Operation: &quernv1.TransactionOperation_MapPut{}}}
			}
			if strings.HasSuffix(path, "_get.guard.lock") || (n.verb == read && path == "guard.lock") {
				return // The guard of a read is dropped instead; see dropReadGuards.
			}
			for i := 0; ; i++ {
				r, more := n.at(request, i)
				if !more {
					t.Errorf("%s: nobody looks at %s", procedure, path)
					return
				}
				if r.key == "needle" && (r.verb == read || r.verb == write) {
					return
				}
			}
		})
	}
}

// eachKey calls f once for each key field, with a message that has "needle" in that field.
func eachKey(of protoreflect.MessageType, path []string, f func(path string, m proto.Message)) {
	fields := of.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		name := append(slices.Clip(path), string(field.Name()))
		full := strings.Join(name, ".")
		switch {
		case field.Kind() == protoreflect.StringKind && (field.Name() == "key" || field.Name() == "lock"):
			m := of.New()
			m.Set(field, protoreflect.ValueOfString("needle"))
			f(full, m.Interface())
		case field.Kind() == protoreflect.StringKind && field.Name() == "keys":
			m := of.New()
			m.Mutable(field).List().Append(protoreflect.ValueOfString("other"))
			m.Mutable(field).List().Append(protoreflect.ValueOfString("needle"))
			f(full, m.Interface())
		case field.Message() != nil && !field.IsMap() && field.Message().ParentFile().Package() == quernv1.File_quern_v1_guard_proto.Package():
			inner, err := protoregistry.GlobalTypes.FindMessageByName(field.Message().FullName())
			if err != nil {
				panic(err)
			}
			eachKey(inner, name, func(full string, part proto.Message) {
				m := of.New()
				if field.IsList() {
					m.Mutable(field).List().Append(protoreflect.ValueOfMessage(part.ProtoReflect()))
				} else {
					m.Set(field, protoreflect.ValueOfMessage(part.ProtoReflect()))
				}
				f(full, m.Interface())
			})
		}
	}
}
