package main

import (
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// This file finds the marks in comments and options. A mark that is overlooked can make an rpc public, so
// whatever only resembles a mark is an error.

const (
	markPrefix = "quern:"
	// markOption is the name of an extension of MethodOptions. Programs declare it themselves, so that their clients
	// need no file of Quern, and no other extension has its number.
	markOption = "quern_mark"
)

var (
	markLine = regexp.MustCompile(`^` + markPrefix + `(\pL.*)`)
	// misplaced matches a mark in a comment where it has no meaning.
	misplaced = regexp.MustCompile(`(?i)^\W*quern:\pL|\bquern\s*:+\s*(internal|slow|query|repeatable|refuses|with)\b`)
	// mistyped matches a line in a service that was probably meant as a mark.
	mistyped = regexp.MustCompile(`(?i)` + strings.Join([]string{
		`^\W*quern\s*:\D`, // with spaces
		`\bquern:+\pL`,    // within other text
		`^\W*quern[\W_]+(internal|private|slow|query|repeatable|refuses (?-i:[A-Z_ ]+)|with \w+\(.*)\W*$`, // with another separator
		`^\W*(go|grains?|\w?q\w{0,5}|\w{0,3}ern):\s*(internal|slow|query|repeatable|refuses|with)\b`,      // with another prefix
		`^\W*quern[\W_]+internal\s*[:;,(-]`, // with another separator and a remark
		`^\W*(quern)?internal[\s*/]*$`,
	}, "|"))
)

// cutMarks splits a comment into its text and its marks, which lose their prefix.
func cutMarks(comment string) (text string, marks []string) {
	var rest strings.Builder
	for line := range strings.Lines(comment) {
		if found := markLine.FindStringSubmatch(strings.TrimSpace(line)); found != nil {
			marks = append(marks, found[1])
		} else {
			rest.WriteString(line)
		}
	}
	return rest.String(), marks
}

// checkComments reports the comments of a file that would be ignored although they look like marks.
func (s *source) checkComments(file *protogen.File) (wrong []error) {
	if s.skips(file.Desc) {
		return nil
	}
	locations := file.Desc.SourceLocations()
	if locations.Len() == 0 && len(s.services(file)) > 0 && !s.onlyOptions {
		return []error{refuse(file.Desc, "the file has lost its comments, so an rpc with quern:internal would be public: "+
			"build its descriptors with source information, or write each mark as the option (%s) and pass the parameter marks=options", markOption)}
	}
	const serviceField, methodField = 6, 2 // of FileDescriptorProto and ServiceDescriptorProto
	for i := range locations.Len() {
		at := locations.Get(i)
		inService := len(at.Path) >= 2 && at.Path[0] == serviceField
		if inService && s.skips(file.Services[at.Path[1]].Desc) {
			continue
		}
		if inService && len(at.Path) == 4 && at.Path[2] == methodField {
			at.LeadingComments, _ = cutMarks(at.LeadingComments)
		}
		comments := slices.Concat(at.LeadingDetachedComments, []string{at.LeadingComments, at.TrailingComments})
		for line := range strings.Lines(strings.Join(comments, "\n")) {
			if text := strings.TrimSpace(line); misplaced.MatchString(text) || (inService && mistyped.MatchString(text)) {
				wrong = append(wrong, refuseComment(file.Desc, at, text))
			}
		}
	}
	if len(wrong) > 0 {
		return wrong
	}
	for _, service := range s.services(file) {
		wrong = append(wrong, checkDropped(service)...)
	}
	return wrong
}

func refuseComment(file protoreflect.FileDescriptor, at protoreflect.SourceLocation, text string) error {
	return refuseAt(file, at, "the comment %q would have no effect: "+
		"write a mark like quern:internal, on a line of its own directly above an rpc, or reword the comment", text)
}

// findMarkOptions notes the number of each declaration of markOption, and reports the options that only resemble it.
func (s *source) findMarkOptions() (wrong []error) {
	for _, file := range s.Files {
		for _, x := range extensionsIn(file.Extensions, file.Messages) {
			extended := x.Extendee.Desc.FullName()
			if extended.Parent() != "google.protobuf" || !strings.HasPrefix(strings.ToLower(string(x.Desc.Name())), "quern") {
				continue
			}
			options, _ := x.Desc.Options().(*descriptorpb.FieldOptions)
			isStripped := options.GetRetention() == descriptorpb.FieldOptions_RETENTION_SOURCE
			if x.Desc.Name() != markOption || extended.Name() != "MethodOptions" || x.Desc.Kind() != protoreflect.StringKind || isStripped {
				wrong = append(wrong, refuse(x.Desc, "the option %s would have no effect: declare it as extend google.protobuf.MethodOptions { repeated string %s = %d; }",
					x.Desc.Name(), markOption, x.Desc.Number()))
				continue
			}
			s.markOptions = append(s.markOptions, x.Desc.Number())
		}
	}
	return wrong
}

// extensionsIn returns the given extensions, and those that are declared inside the messages.
func extensionsIn(extensions []*protogen.Extension, messages []*protogen.Message) []*protogen.Extension {
	for _, m := range messages {
		extensions = slices.Concat(extensions, extensionsIn(m.Extensions, m.Messages))
	}
	return extensions
}

// optionMarks returns the values of markOption for an rpc. Their prefix is optional.
func (s *source) optionMarks(m *method) (marks []string, _ error) {
	b, err := proto.Marshal(methodOptions(m))
	if err != nil {
		return nil, m.refuse("has invalid options: %v", err)
	}
	for len(b) > 0 {
		number, wire, size := protowire.ConsumeField(b)
		if size < 0 {
			return nil, m.refuse("has invalid options: %v", protowire.ParseError(size))
		}
		if wire == protowire.BytesType && slices.Contains(s.markOptions, number) {
			mark, _ := protowire.ConsumeString(b[protowire.SizeTag(number):])
			marks = append(marks, strings.TrimPrefix(mark, markPrefix))
		}
		b = b[size:]
	}
	return marks, nil
}
