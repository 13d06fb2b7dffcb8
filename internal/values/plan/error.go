package plan

import (
	"fmt"
	"slices"
	"strings"
)

// maxDepth limits the nesting of objects and arrays. encoding/json and package proto accept 10,000
// levels, and exports and replies wrap a state in a few extra levels.
const maxDepth = 9_900

// Error describes a part of a value that cannot be stored. The error's text completes a sentence
// that starts with "the state has".
type Error struct {
	What string
	// fields is the path to the offending part, with the innermost field first.
	fields []string
}

// Error implements error.
func (e *Error) Error() string {
	if len(e.fields) == 0 {
		return e.What
	}
	path := slices.Clone(e.fields)
	slices.Reverse(path)
	return e.What + " in " + strings.Join(path, ".")
}

// within adds the name of a field to the path of an error. Only the innermost names are
// kept.
func within(name string, err error) error {
	const longestPath = 8
	if e, ok := err.(*Error); ok && len(e.fields) < longestPath { //nolint:errorlint // this package does not wrap it
		e.fields = append(e.fields, name)
	}
	return err
}

func notUTF8() error   { return &Error{What: "text that is not UTF-8"} }
func notFinite() error { return &Error{What: "a number that is infinite or NaN"} }

func badTime() error {
	return &Error{What: "a time outside the years 0 to 9999, or with an offset of 24 hours or more"}
}

func tooDeep() error {
	return &Error{What: fmt.Sprintf("a cycle, or more than %d levels of nesting", maxDepth)}
}

func lostValue(field string) error {
	return within(field, &Error{What: "a value that JSON would lose"})
}

func unsupported(n *node) error {
	return &Error{What: fmt.Sprintf("a %v, which cannot be encoded as JSON", n.typ)}
}

// maxReferences limits the length of a chain of pointers, slices and maps. One level of nesting
// usually has at most two such references, as in a slice of pointers.
const maxReferences = 2 * maxDepth
