package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A compiler drops the comments that belong to no declaration, such as one after a closing brace. It does not say where
// its input is, so this file looks for that near the working directory. The generated code never depends on the result.

var markInSource = regexp.MustCompile(`/[/*][\s/*]*((?i:quern)\s*:\s*\pL+)`)

// checkDropped reports the marks in the text of a service that have not reached the plugin.
func checkDropped(service *protogen.Service) (wrong []error) {
	file := service.Desc.ParentFile()
	at := file.SourceLocations().ByDescriptor(service.Desc)
	for i, line := range linesOf(service, at) {
		found, number := markInSource.FindStringSubmatch(line), at.StartLine+i
		if found == nil {
			continue
		}
		arrived := slices.ContainsFunc(service.Methods, func(m *protogen.Method) bool {
			rpc := file.SourceLocations().ByDescriptor(m.Desc)
			first := rpc.StartLine - len(slices.Collect(strings.Lines(rpc.LeadingComments))) - 1 // "*/" may have a line of its own
			return first <= number && number <= rpc.StartLine && strings.Contains(rpc.LeadingComments, found[1])
		})
		code, _, _ := strings.Cut(line, found[0])
		if !arrived || strings.Contains(code, "}") {
			wrong = append(wrong, refuseComment(file, protoreflect.SourceLocation{StartLine: number}, found[1]))
		}
	}
	return wrong
}

// linesOf returns the lines of a service, or nil if no file with its path has the service at that location.
func linesOf(service *protogen.Service, at protoreflect.SourceLocation) []string {
	for _, root := range []string{".", "*", "*/*"} {
		names, _ := filepath.Glob(filepath.Join(root, service.Location.SourceFile)) // a malformed pattern finds nothing
		for _, name := range names {
			text, err := os.ReadFile(name)
			lines := strings.Split(string(text), "\n")
			if err == nil && at.EndLine < len(lines) && strings.Contains(lines[at.StartLine], "service "+string(service.Desc.Name())) {
				return lines[at.StartLine : at.EndLine+1]
			}
		}
	}
	return nil
}
