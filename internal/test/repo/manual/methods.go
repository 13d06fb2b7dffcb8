package manual

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/bufbuild/protocompile"
)

// methodTable returns a table of the services that can be called over HTTP, with the names of their methods.
func methodTable(s *source) (string, error) {
	compiler := protocompile.Compiler{
		Resolver: protocompile.WithStandardImports(&protocompile.SourceResolver{
			ImportPaths: []string{filepath.Join(s.root, "proto")},
		}),
	}
	rows := [][]string{{"service", "methods"}}
	for _, name := range []string{"counter", "map", "lock", "transaction", "kind", "message", "cluster", "maintenance", "history"} {
		compiled, err := compiler.Compile(context.Background(), "quern/v1/"+name+".proto")
		if err != nil {
			return "", fmt.Errorf("compile the proto files: %w", err)
		}
		service := compiled[0].Services().Get(0)
		var methods []string
		for i := range service.Methods().Len() {
			methods = append(methods, code(string(service.Methods().Get(i).Name())))
		}
		rows = append(rows, []string{code(string(service.Name())), strings.Join(methods, ", ")})
	}
	return table(rows...), nil
}
