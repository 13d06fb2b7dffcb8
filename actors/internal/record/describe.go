package record

import "fmt"

// Describe names the record with the given key for an operator. The key need not be well-formed.
func Describe(key []byte) string {
	if len(key) == 0 {
		return "the first record"
	}
	kind, rest, hasKind := CutName(key[1:])
	name, _, hasName := CutName(rest)
	of := func(what string, grain []byte) string {
		return fmt.Sprintf("%s of %q", what, string(kind)+"/"+string(grain))
	}
	switch table := key[0]; {
	case table == TableState && hasKind:
		return of("the state", rest)
	case table == TableGuard && hasKind:
		return of("the record of fencing tokens", rest)
	case table == TableHeads && hasKind:
		return of("the list of collections", rest)
	case table == TableDedup && hasName:
		return of("a kept result", name)
	case table == TableMail && hasName:
		return of("a message", name)
	case table == TableEntry && hasName:
		return of("an entry in a collection", name)
	case table == TableIndex && hasName:
		return fmt.Sprintf("an entry in the index %q of %q", name, kind)
	case table == TableFragment:
		return "some holders or waiters of a lock"
	case table == TableOutbox:
		return "some messages in transit"
	}
	if timer, err := ParseTimerKey(key); err == nil {
		return fmt.Sprintf("a timer of %q", timer.Kind+"/"+timer.Key)
	}
	return fmt.Sprintf("the internal record %q", key)
}
