package grains

import (
	"reflect"
	"unsafe"
)

// The compiler repeats generic code for each type argument, in every package that uses the type. This
// package therefore erases a program's types at its API. The exported generic functions are thin
// adapters, and all other code refers to states, requests, replies and values by their addresses,
// as package plan does.
//
// The address of a plain Go value points to that value. The address of a protobuf message is the
// message's own pointer, and may be nil. The functions load and place convert between values and
// addresses. These conversions are safe because each exported generic type mentions its type
// parameters in a blank field, so that a program cannot convert one instance of the type to another.

// load returns the value at an address, or the zero value if the address is nil. The coder must
// describe T.
func load[T any](c *coder, at unsafe.Pointer) (value T) {
	if c.message {
		*(*unsafe.Pointer)(unsafe.Pointer(&value)) = at
	} else if at != nil {
		value = *(*T)(at)
	}
	return value
}

// place returns an address for a value. It copies a plain value to room, or to new memory if room is
// nil. It does not copy a message. The coder must describe T.
func place[T any](c *coder, value T, room unsafe.Pointer) unsafe.Pointer {
	if c.message {
		return *(*unsafe.Pointer)(unsafe.Pointer(&value))
	}
	if room == nil {
		room = unsafe.Pointer(new(T))
	}
	*(*T)(room) = value
	return room
}

// typedState is the memory of a state whose value has the type S. The state needs no pointer to its
// value, because the value directly follows it.
type typedState[S any] struct {
	header state
	value  S
}

// value returns a pointer to the state's value. The size of a state is a multiple of every alignment,
// so a typedState has no padding before its value.
func (s *state) value() unsafe.Pointer { return unsafe.Add(unsafe.Pointer(s), unsafe.Sizeof(*s)) }

// stateType holds the operations that need to know the type S of a kind's states.
type stateType struct {
	goType reflect.Type
	// pointer returns a state's value as a *S.
	pointer func(*state) any
	// newState allocates a zero state. newShared and newRerun allocate it in one object with its owner.
	newState  func() *state
	newShared func() (*sharedState, *state)
	newRerun  func() (*rerun, *state)
}

func stateTypeOf[S any]() stateType {
	return stateType{
		goType:    reflect.TypeFor[S](),
		pointer:   func(s *state) any { return (*S)(s.value()) },
		newState:  func() *state { return &new(typedState[S]).header },
		newShared: withState[sharedState, S],
		newRerun:  withState[rerun, S],
	}
}

// withState returns a zero T and a zero state, and needs only one allocation for both.
func withState[T, S any]() (*T, *state) {
	both := new(struct {
		owner T
		state typedState[S]
	})
	return &both.owner, &both.state.header
}
