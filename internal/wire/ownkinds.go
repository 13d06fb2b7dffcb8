package wire

import (
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
)

// OwnKind splits a procedure into kind and method, and reports whether it could belong to a
// user-defined kind. The name of such a kind contains a dot or an upper-case letter.
func OwnKind(procedure string) (kind, method string, ok bool) {
	kind, method, ok = strings.Cut(strings.TrimPrefix(procedure, "/"), "/")
	ok = ok && kind != "" && method != "" && !strings.Contains(method, "/") &&
		!strings.HasPrefix(kind, "quern.") && !strings.HasPrefix(kind, "grpc.") &&
		(strings.Contains(kind, ".") || strings.ToLower(kind) != kind)
	return kind, method, ok
}

var errNoGrain = failure.New(failure.InvalidKey,
	"missing grain key: set the header or gRPC metadata %s, or add ?key= to the URL; a batch over HTTP needs the content type %s", HeaderKey, BatchType)

// OnlyKey returns the single grain key in the given lists. It fails if the client has sent no
// key or several keys.
func OnlyKey(lists ...[]string) (string, *failure.Error) {
	found := slices.Concat(lists...)
	switch len(found) {
	case 0:
		return "", errNoGrain
	case 1:
		return found[0], nil
	default:
		return "", failure.New(failure.InvalidKey, "the call has %d grain keys, including %q and %q; it must have only one", len(found), found[0], found[1])
	}
}
