package manual

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// methodTable returns a table of the methods that can be called over HTTP. Each row lists the
// fields of the request. It also has the first sentence of the method's comment in the proto file,
// cut off at the first colon.
func methodTable(s *source) (string, error) {
	compiler := protocompile.Compiler{
		Resolver: protocompile.WithStandardImports(&protocompile.SourceResolver{
			ImportPaths: []string{filepath.Join(s.root, "proto")},
		}),
		SourceInfoMode: protocompile.SourceInfoStandard,
	}
	rows := [][]string{{"method", "request", ""}}
	for _, name := range []string{"counter", "map", "lock", "transaction", "kind", "message", "cluster", "maintenance", "history"} {
		compiled, err := compiler.Compile(context.Background(), "quern/v1/"+name+".proto")
		if err != nil {
			return "", fmt.Errorf("compile the proto files: %w", err)
		}
		service := compiled[0].Services().Get(0)
		for i := range service.Methods().Len() {
			method := service.Methods().Get(i)
			says := firstSentence(compiled[0].SourceLocations().ByDescriptor(method).LeadingComments)
			says, _, _ = strings.Cut(strings.TrimSuffix(says, "."), ": ")
			rows = append(rows, []string{
				code(string(service.Name()) + "/" + string(method.Name())), fieldsOf(method.Input()),
				strings.TrimPrefix(says, string(method.Name())+" "),
			})
		}
	}
	return table(rows...), nil
}

// fieldsOf lists the JSON names of a message's fields.
func fieldsOf(m protoreflect.MessageDescriptor) string {
	var names []string
	for i := range m.Fields().Len() {
		names = append(names, code(m.Fields().Get(i).JSONName()))
	}
	return strings.Join(names, " ")
}

func firstSentence(comment string) string {
	text := strings.Join(strings.Fields(comment), " ")
	if end := strings.Index(text, ". "); end >= 0 {
		return text[:end+1]
	}
	return text
}
