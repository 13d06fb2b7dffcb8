package invoke

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// ClearTokens sets to 0 the fencing tokens that say who makes a request: the tokens of its guards and of its
// conditions on locks. The rest of the request says what it does. ClearTokens reports whether there was such a token.
func ClearTokens(request proto.Message) (cleared bool) {
	if q, ok := request.(interface{ GetGuard() *quernv1.Guard }); ok && q.GetGuard() != nil {
		q.GetGuard().Token = 0
		cleared = true
	}
	switch q := request.(type) {
	case *quernv1.CounterServiceGetRequest: // the guard of a read depends on the user's rights, so none of it counts
		q.Guard = nil
	case *quernv1.MapServiceGetRequest:
		q.Guard = nil
	case *quernv1.LockCondition:
		if q != nil {
			q.Token = 0
			cleared = true
		}
	case *quernv1.TransactionServiceCommitRequest:
		for _, condition := range q.GetConditions() {
			cleared = ClearTokens(condition.GetLock()) || cleared
		}
		for _, operation := range q.GetOperations() {
			operation.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
				if field.Message() != nil {
					cleared = ClearTokens(v.Message().Interface()) || cleared
				}
				return true
			})
		}
	}
	return cleared
}
