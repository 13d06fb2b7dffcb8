package shape

import (
	"strings"
	"testing"

	"github.com/bufbuild/protocompile"
)

func kindWithProtoJSON(t *testing.T, body string) Kind {
	t.Helper()
	text := `syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto"; message M {` + body + "}"
	files := &protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(map[string]string{"m.proto": text})}
	compiled, err := (&protocompile.Compiler{Resolver: protocompile.WithStandardImports(files)}).Compile(t.Context(), "m.proto")
	if err != nil {
		t.Fatal(err)
	}
	stored := make(Type)
	stored.AddProtoJSON(Root, compiled[0].Messages().Get(0))
	return Kind{Name: "K", Detailed: true, Values: []Value{{Place: Inner, Name: "v", Versions: map[uint32]Type{1: stored}}}}
}

func TestChangesOfMessagesInJSON(t *testing.T) {
	t.Parallel()
	const choice = "E e = 1; enum E { A = 0; B = 1; }"
	for _, c := range []struct{ old, now, dropped, want string }{
		{old: "int32 a = 1; M m = 2;", now: "int64 a = 1; M m = 2; string b = 3;"},
		{old: "int32 user_id = 1;", now: "int32 userid = 1;", want: `[json_name = "userId"]`},
		{old: "int32 user_id = 1;", now: `int32 user = 1 [json_name = "userId"];`},
		{old: "int32 a = 1;", want: `Drops("v.value.a#1")`},
		{old: "int32 a = 1;", dropped: "v.value.a#1"},
		{old: "int32 a = 1;", now: "int32 a = 2;", want: "read as a#2"},
		{old: "string a = 1;", now: "bytes a = 1;", want: "read as base64"},
		{old: "int32 a = 1; int32 b = 2;", now: "oneof o { int32 a = 1; int32 b = 2; }", want: "oneof"},
		{old: "map<string, int64> a = 1;", now: "map<string, int32> a = 1;", want: "read as int32"},
		{old: "map<string, bool> a = 1;", now: "repeated P a = 1; message P { string key = 1; bool value = 2; }", want: "read as list"},
		{old: "google.protobuf.Timestamp a = 1;", now: "google.protobuf.Duration a = 1;", want: "read as google.protobuf.Duration"},
		{old: choice, now: "E e = 1; enum E { A = 0; B = 1; C = 2; }"},
		{old: choice, now: "E e = 1; enum E { A = 0; C = 1; }", want: "alias"},
		{old: choice, now: "E e = 1; enum E { option allow_alias = true; A = 0; B = 1; C = 1; }"},
		{old: choice, now: "int32 e = 1;", want: "read as int32"},
	} {
		now := kindWithProtoJSON(t, c.now)
		now.Dropped = []string{c.dropped}
		err := History{kindWithProtoJSON(t, c.old)}.Check(now, func(*Value) bool { return true })
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("from {%s} to {%s}: %v, want %q", c.old, c.now, err, c.want)
		}
	}
}
