package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A grain is a service together with its state message.
type grain struct {
	*protogen.Service
	state  protogen.GoIdent
	owners map[string]protoreflect.FullName // see source.owners
}

// source holds the input from protoc and the list of services to skip.
type source struct {
	*protogen.Plugin
	skip []string
}

// grains returns the grains of a file, and all of their validation errors.
func (s *source) grains(file *protogen.File) ([]grain, error) {
	var all []grain
	var wrong []error
	owners := s.owners(file)
	for _, service := range s.services(file) {
		state, err := s.state(service)
		if err != nil {
			wrong = append(wrong, err)
		}
		all = append(all, grain{service, state, owners})
		wrong = append(wrong, checkNames(service, owners)...)
		wrong = append(wrong, checkMethods(service)...)
	}
	return all, errors.Join(wrong...)
}

func (s *source) services(file *protogen.File) []*protogen.Service {
	return slices.DeleteFunc(slices.Clone(file.Services), func(service *protogen.Service) bool {
		name := string(service.Desc.FullName())
		return slices.ContainsFunc(s.skip, func(skip string) bool {
			return name == skip || strings.HasPrefix(name, skip+".")
		})
	})
}

// state finds a service's state message, which may be declared in another file.
func (s *source) state(service *protogen.Service) (protogen.GoIdent, error) {
	name := service.Desc.FullName() + "State"
	for _, f := range s.Files {
		for _, m := range f.Messages {
			if m.Desc.FullName() == name {
				return m.GoIdent, nil
			}
		}
	}
	return protogen.GoIdent{}, refuse(service.Desc,
		"%s has no state: declare a message %s here or in an imported file, or, if the service is not a grain, exclude it with the parameter skip=%s",
		service.Desc.Name(), name.Name(), service.Desc.FullName())
}

func checkMethods(service *protogen.Service) []error {
	var wrong []error
	taken := make(map[string]protoreflect.Name)
	for _, m := range service.Methods {
		if m.Desc.IsStreamingClient() || m.Desc.IsStreamingServer() {
			wrong = append(wrong, refuse(m.Desc,
				"%s.%s is a streaming rpc, but grains support only unary calls: move it to a service that is not a grain",
				service.Desc.Name(), m.Desc.Name()))
		}
		if marked(m, slowMark) && reads(m) {
			wrong = append(wrong, refuse(m.Desc, "%s.%s has %s and NO_SIDE_EFFECTS, but only a write can have a slow handler: remove one of the two",
				service.Desc.Name(), m.Desc.Name(), slowMark))
		}
		if !marked(m, internalMark) && strings.Contains(string(m.Comments.Leading+m.Comments.Trailing), internalMark) {
			wrong = append(wrong, refuse(m.Desc, "%s.%s would be public, because %s is not on a line of its own in the comment above the rpc: move it there",
				service.Desc.Name(), m.Desc.Name(), internalMark))
		}
		name := handleMethod(m)
		if other, ok := taken[name]; ok {
			wrong = append(wrong, refuse(m.Desc, "%s.%s gets the Go name %s, which %s also gets: rename one of them",
				service.Desc.Name(), m.Desc.Name(), name, other))
		}
		taken[name] = m.Desc.Name()
	}
	return wrong
}

// checkNames rejects a grain whose generated names already exist in the grain's Go package. The
// generator does not fall back to other names, because the chosen names could then change whenever
// a message is added.
func checkNames(service *protogen.Service, owners map[string]protoreflect.FullName) []error {
	var wrong []error
	for _, name := range declared(service) {
		if owner := owners[name]; owner != service.Desc.FullName() {
			wrong = append(wrong, refuse(service.Desc, "the code for %s declares the Go name %s, which the code for %s also declares: rename one of them",
				service.Desc.Name(), name, owner))
		}
	}
	return wrong
}

// owners maps each name in the given file's Go package to the protobuf element that declares the
// name.
func (s *source) owners(file *protogen.File) map[string]protoreflect.FullName {
	owners := make(map[string]protoreflect.FullName)
	var services []*protogen.Service
	for _, f := range s.Files {
		if f.GoImportPath == file.GoImportPath {
			addTypes(owners, f.Messages, f.Enums)
			services = append(services, s.services(f)...)
		}
	}
	claim := func(service *protogen.Service, names ...string) {
		for _, name := range names {
			if owners[name] == "" {
				owners[name] = service.Desc.FullName()
			}
		}
	}
	for _, service := range services {
		claim(service, declared(service)...)
	}
	// These handles can be left out, so they get only the names that remain.
	for _, service := range services {
		sendTo, sender := senderNames(service)
		in, txn := txnNames(service)
		claim(service, sendTo, sender, in, txn)
	}
	return owners
}

// declared returns the Go names that are always generated for a grain.
func declared(service *protogen.Service) []string {
	n := service.GoName
	return []string{n + "Kind", n + "Grain", n + "Methods", "New" + n + "Kind", n + "Handle", n + "At"}
}

// addTypes adds the names that protoc-gen-go declares: types, enum values, and the wrapper types
// of oneof fields.
func addTypes(owners map[string]protoreflect.FullName, messages []*protogen.Message, enums []*protogen.Enum) {
	for _, e := range enums {
		owners[e.GoIdent.GoName] = e.Desc.FullName()
		for _, v := range e.Values {
			owners[v.GoIdent.GoName] = v.Desc.FullName()
		}
	}
	for _, m := range messages {
		owners[m.GoIdent.GoName] = m.Desc.FullName()
		for _, f := range m.Fields {
			if f.Oneof != nil {
				owners[f.GoIdent.GoName] = f.Desc.FullName()
			}
		}
		addTypes(owners, m.Messages, m.Enums)
	}
}

// refuse returns an error that starts with the position of d, in protoc's format.
func refuse(d protoreflect.Descriptor, format string, args ...any) error {
	at := d.ParentFile().SourceLocations().ByDescriptor(d)
	return fmt.Errorf("%s:%d:%d: %s", d.ParentFile().Path(), at.StartLine+1, at.StartColumn+1, fmt.Sprintf(format, args...))
}
