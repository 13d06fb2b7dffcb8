package main

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/bufbuild/protocompile"
	"github.com/bufbuild/protocompile/protoutil"
	gengo "google.golang.org/protobuf/cmd/protoc-gen-go/internal_gengo"
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/pluginpb"
)

var rewrite = flag.Bool("rewrite", false, "write what the generator makes into the files that it is compared with")

// TestGolden compares the generator's output with the packages in testdata. TestKinds runs the
// code in those packages.
func TestGolden(t *testing.T) {
	t.Parallel()

	protos := &protocompile.SourceResolver{ImportPaths: []string{"testdata"}}
	for _, name := range []string{"shopv1/shop", "ledgerv1/ledger", "meterv1/meter"} {
		request := compile(t, "paths=source_relative,skip=shop.v1.Reports", protos, name+".proto")
		code := generated(t, request)[name+"_quern.pb.go"]
		golden := filepath.Join("testdata", name+"_quern.pb.go")
		if *rewrite {
			write(t, golden, code)
			request.Parameter = new("paths=source_relative")
			write(t, filepath.Join("testdata", name+".pb.go"), messages(t, request))
		}
		want, err := os.ReadFile(golden)
		if err != nil {
			t.Fatal(err)
		}
		if code != string(want) {
			t.Errorf("%s is not what the generator writes; go test ./cmd/protoc-gen-quern -rewrite writes it", golden)
		}
	}
}

// sources returns a resolver for the given proto files.
func sources(files map[string]string) *protocompile.SourceResolver {
	return &protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(files)}
}

// compile turns proto files into the request that protoc and buf pass to a plugin.
func compile(t *testing.T, parameter string, files *protocompile.SourceResolver, names ...string) *pluginpb.CodeGeneratorRequest {
	t.Helper()
	compiler := protocompile.Compiler{
		Resolver:       protocompile.WithStandardImports(files),
		SourceInfoMode: protocompile.SourceInfoStandard,
	}
	compiled, err := compiler.Compile(t.Context(), names...)
	if err != nil {
		t.Fatal(err)
	}
	request := &pluginpb.CodeGeneratorRequest{FileToGenerate: names, Parameter: &parameter}
	seen := make(map[string]bool)
	var add func(protoreflect.FileDescriptor)
	add = func(f protoreflect.FileDescriptor) {
		if seen[f.Path()] {
			return
		}
		seen[f.Path()] = true
		for i := range f.Imports().Len() {
			add(f.Imports().Get(i).FileDescriptor)
		}
		request.ProtoFile = append(request.ProtoFile, protoutil.ProtoFromFileDescriptor(f))
	}
	for _, f := range compiled {
		add(f)
	}
	return request
}

// respondTo runs the plugin as protoc does.
func respondTo(t *testing.T, request *pluginpb.CodeGeneratorRequest) *pluginpb.CodeGeneratorResponse {
	t.Helper()
	in, err := proto.Marshal(request)
	if err != nil {
		t.Fatal(err)
	}
	var out, errs bytes.Buffer
	if code := run(nil, bytes.NewReader(in), &out, &errs); code != 0 {
		t.Fatalf("exit code %d: %s", code, errs.String())
	}
	response := new(pluginpb.CodeGeneratorResponse)
	if err := proto.Unmarshal(out.Bytes(), response); err != nil {
		t.Fatal(err)
	}
	return response
}

// generated returns the files that the plugin writes, by name.
func generated(t *testing.T, request *pluginpb.CodeGeneratorRequest) map[string]string {
	t.Helper()
	response := respondTo(t, request)
	if response.GetError() != "" {
		t.Fatal(response.GetError())
	}
	files := make(map[string]string)
	for _, f := range response.GetFile() {
		files[f.GetName()] = f.GetContent()
	}
	return files
}

// messages returns the output of protoc-gen-go.
func messages(t *testing.T, request *pluginpb.CodeGeneratorRequest) string {
	t.Helper()
	plugin, err := protogen.Options{}.New(request)
	if err != nil {
		t.Fatal(err)
	}
	code, err := gengo.GenerateFile(plugin, plugin.FilesByPath[request.GetFileToGenerate()[0]]).Content()
	if err != nil {
		t.Fatal(err)
	}
	return string(code)
}

func write(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
}
