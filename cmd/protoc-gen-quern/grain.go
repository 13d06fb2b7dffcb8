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
	methods []*method // the unary rpcs
	state   protogen.GoIdent
	owners  map[string]protoreflect.FullName // see source.owners
}

// source holds the input from protoc and the parameters.
type source struct {
	*protogen.Plugin
	skip        []string
	onlyOptions bool                       // the parameter marks=options
	markOptions []protoreflect.FieldNumber // see findMarkOptions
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
		methods, err := s.methods(service)
		all = append(all, grain{service, methods, state, owners})
		wrong = append(wrong, checkNames(service, owners)...)
		wrong = append(wrong, err)
	}
	wrong = append(wrong, s.checkComments(file)...)
	return all, errors.Join(wrong...)
}

func (s *source) services(file *protogen.File) []*protogen.Service {
	return slices.DeleteFunc(slices.Clone(file.Services), func(service *protogen.Service) bool { return s.skips(service.Desc) })
}

// skips reports whether the parameter skip excludes a service, or the package of a file.
func (s *source) skips(d protoreflect.Descriptor) bool {
	return slices.ContainsFunc(s.skip, func(skip string) bool { return strings.HasPrefix(string(d.FullName())+".", skip+".") })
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

// methods returns the unary rpcs of a service, and the validation errors of all its rpcs.
func (s *source) methods(service *protogen.Service) (unary []*method, _ error) {
	var streams []*method
	var wrong []error
	taken := make(map[string]protoreflect.Name)
	for _, rpc := range service.Methods {
		m, err := s.method(rpc)
		wrong = append(wrong, err)
		if m.streams() {
			streams = append(streams, m)
			continue
		}
		name := handleMethod(m)
		if other, ok := taken[name]; ok {
			wrong = append(wrong, m.refuse("gets the Go name %s, which %s also gets: rename one of them", name, other))
		}
		taken[name] = m.Desc.Name()
		unary = append(unary, m)
	}
	for _, m := range streams {
		wrong = append(wrong, checkWatch(m, unary))
	}
	return unary, errors.Join(wrong...)
}

// checkWatch returns an error unless a streaming rpc watches a read. Such an rpc needs no code, because a node finds
// it in the service's descriptor.
func checkWatch(m *method, unary []*method) error {
	i := slices.IndexFunc(unary, func(read *method) bool { return "Watch"+read.Desc.Name() == m.Desc.Name() })
	if i < 0 || m.Desc.IsStreamingClient() {
		return m.refuse("is a streaming rpc, but a grain can stream only the replies of a read, as WatchGet does for Get: " +
			"declare it in that way, or move it to a service that is not a grain")
	}
	switch read := unary[i]; {
	case !read.reads():
		return m.refuse("watches %s, which is a write: give that the option idempotency_level = NO_SIDE_EFFECTS", read.Desc.Name())
	case read.internal:
		return m.refuse("watches %s, which is internal, so no client could call it: remove it", read.Desc.Name())
	case read.Input != m.Input || read.Output != m.Output:
		return m.refuse("watches %s, so it must take %s and return a stream of %s", read.Desc.Name(), read.Input.Desc.Name(), read.Output.Desc.Name())
	default:
		return nil
	}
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
	return refuseAt(d.ParentFile(), d.ParentFile().SourceLocations().ByDescriptor(d), format, args...)
}

func refuseAt(file protoreflect.FileDescriptor, at protoreflect.SourceLocation, format string, args ...any) error {
	return fmt.Errorf("%s:%d:%d: %s", file.Path(), at.StartLine+1, at.StartColumn+1, fmt.Sprintf(format, args...))
}
