// Package generated supports the code that "quern generate" writes. Only generated files import it.
// Its API stays compatible, so that the files of earlier releases still compile.
package generated

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

var (
	writeTurns = []reflect.Type{reflect.TypeFor[*grains.Turn](), reflect.TypeFor[*grains.SlowTurn]()}
	otherTurns = []reflect.Type{reflect.TypeFor[*grains.View](), reflect.TypeFor[*grains.TaskTurn](), reflect.TypeFor[*grains.Query]()}
)

// Check finds the signs of a stale generated file that the compiler accepts. It returns an error if the
// struct S has an exported method that takes a turn and is not among the bound ones, or that writes to
// a copy of the state.
func Check[S any](bound ...string) error {
	state := reflect.TypeFor[S]()
	var problems []error
	for method := range reflect.TypeFor[*S]().Methods() {
		writes := takes(method, writeTurns)
		_, onValue := state.MethodByName(method.Name)
		switch isBound := slices.Contains(bound, method.Name); {
		case !isBound && (writes || takes(method, otherTurns)) && !embeds(state, method.Name):
			problems = append(problems, fmt.Errorf("the generated code lacks the method %s; run quern generate", method.Name))
		case isBound && writes && onValue:
			problems = append(problems, fmt.Errorf("%s has a value receiver, so its changes would be lost; declare it on *%s", method.Name, state.Name()))
		}
	}
	return errors.Join(problems...)
}

// CheckReply returns an error if A, the only result of a method, is an error type. The generator does not read
// every package, and a type can become an error later.
func CheckReply[A any](method string) error {
	if reflect.TypeFor[A]().Implements(reflect.TypeFor[error]()) {
		return fmt.Errorf("%s returns an error as its reply, which would not undo its changes; give the result the type error", method)
	}
	return nil
}

// CheckGuards returns the invoker of a handle whose guard, which may be nil, is being replaced. If the
// guards belong to two locks, its calls fail.
func CheckGuards(to handles.Invoker, old *handles.Guard, g handles.Guard) handles.Invoker {
	if old == nil || old.Lock == g.Lock {
		return to
	}
	return twoGuards{old.Lock, g.Lock}
}

type twoGuards [2]string

// Invoke implements handles.Invoker.
func (locks twoGuards) Invoke(context.Context, *handles.Operation) error {
	return failure.New(failure.InvalidField, "the call is Guarded by both %q and %q, but a call has only one guard", locks[0], locks[1])
}

func takes(method reflect.Method, turns []reflect.Type) bool {
	for parameter := range method.Type.Ins() {
		if slices.Contains(turns, parameter) {
			return true
		}
	}
	return false
}

// embeds reports whether an embedded field has a method with the given name. Such a method is not a handler.
func embeds(state reflect.Type, name string) bool {
	if state.Kind() != reflect.Struct {
		return false
	}
	for field := range state.Fields() {
		_, onValue := field.Type.MethodByName(name)
		_, onPointer := reflect.PointerTo(field.Type).MethodByName(name)
		if field.Anonymous && (onValue || onPointer) {
			return true
		}
	}
	return false
}
