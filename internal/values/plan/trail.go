package plan

import (
	"reflect"
	"sync"
	"unsafe"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// A trail summarizes the chain of references that a walk has followed to reach the current value. A
// trail finds a cycle after a few rounds, in constant memory, as Brent's algorithm does: the trail
// remembers one reference of the chain, and replaces that reference at growing distances.
type trail struct {
	length int
	// next is the chain length at which the remembered reference is replaced. This length grows by
	// half each time instead of doubling. With doubling, a cycle of two or four references would
	// always be marked at the same position, and that position may be a map entry that is visited
	// in random order.
	next int
	mark reference
}

// reference identifies the memory that a pointer, a slice or a map refers to.
type reference struct {
	node   *node
	target unsafe.Pointer
	count  int // the number of elements, for a slice
}

// referenceAt returns the reference that the value at p holds.
func referenceAt(n *node, p unsafe.Pointer) reference {
	switch n.kind {
	case kindSlice:
		return reference{n, target(p), (*sliceHeader)(p).len}
	case kindOneof:
		return reference{n, (*oneofHeader)(p).wrapper, 0}
	default:
		return reference{n, target(p), 0}
	}
}

// follow adds a reference to the trail. The caller restores the earlier trail after it has
// finished with the reference's target.
func (t *trail) follow(r reference) error {
	t.length++
	if r == t.mark || t.length > maxReferences {
		return tooDeep()
	}
	if t.length > t.next {
		t.mark, t.next = r, t.length+t.length/2
	}
	return nil
}

var knownLevels sync.Map // maps protoreflect.MessageDescriptor to int

// maxLevels returns an upper bound on the depth of a message's JSON. It exceeds maxDepth if the message can nest without limit.
func maxLevels(of protoreflect.MessageDescriptor) int {
	known, ok := knownLevels.Load(of)
	if !ok {
		known, _ = knownLevels.LoadOrStore(of, countLevels(of, make(map[protoreflect.MessageDescriptor]int)))
	}
	levels, _ := known.(int)
	return levels
}

func countLevels(of protoreflect.MessageDescriptor, seen map[protoreflect.MessageDescriptor]int) int {
	const unlimited = maxDepth + 1
	if levels, ok := seen[of]; ok {
		return levels
	}
	if of.ExtensionRanges().Len() > 0 || of.FullName() == "google.protobuf.Any" {
		return unlimited
	}
	seen[of] = unlimited // if the message contains itself
	inner := 0
	for i := range of.Fields().Len() {
		if m := of.Fields().Get(i).Message(); m != nil {
			inner = max(inner, countLevels(m, seen))
		}
	}
	seen[of] = min(inner+2, unlimited) // for the object, and for a list
	return seen[of]
}

// checkNesting looks for a cycle in a message that is not transparent. Package proto does not look
// for cycles, and would overflow the stack.
func checkNesting(t trail, m protoreflect.Message) (err error) {
	r := reference{count: t.length + 1} // a placeholder that differs from every other reference of the chain
	if v := reflect.ValueOf(m.Interface()); v.Kind() == reflect.Pointer && !v.IsNil() {
		r = reference{target: v.UnsafePointer()}
	}
	if err := t.follow(r); err != nil {
		return err
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Message() == nil, f.IsMap() && f.MapValue().Message() == nil:
		case f.IsMap():
			v.Map().Range(func(_ protoreflect.MapKey, entry protoreflect.Value) bool {
				err = checkNesting(t, entry.Message())
				return err == nil
			})
		case f.IsList():
			for i := 0; i < v.List().Len() && err == nil; i++ {
				err = checkNesting(t, v.List().Get(i).Message())
			}
		default:
			err = checkNesting(t, v.Message())
		}
		return err == nil
	})
	return err
}
