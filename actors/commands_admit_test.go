package actors

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestBatchFields checks that a new field does not take a method out of batches unnoticed.
func TestBatchFields(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"quern.v1.CounterService", "quern.v1.MapService", "quern.v1.LockService"} {
		found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
		service, ok := found.(protoreflect.ServiceDescriptor)
		if !ok {
			t.Fatal(name, err)
		}
		for i := range service.Methods().Len() {
			request, _ := messagesOf(name + "/" + string(service.Methods().Get(i).Name()))
			_, oneKey := request.(interface{ GetKey() string })
			if got := hasOnlyBatchFields(request); got != oneKey {
				t.Errorf("hasOnlyBatchFields(%T) = %t, want %t", request, got, oneKey)
			}
		}
	}
	if !hasOnlyBatchFields(new(quernv1.GrainCommand)) {
		t.Error("GrainCommand has a field that hasOnlyBatchFields does not list")
	}
}
