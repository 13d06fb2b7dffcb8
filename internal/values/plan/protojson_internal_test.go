package plan

import (
	"bytes"
	"encoding/json"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"
)

// Whether protojson inserts spaces depends on the binary, so other tests may not reach removeSpaces.
func TestRemoveSpaces(t *testing.T) {
	for _, text := range []string{
		``, `1`, `{"a":[1,2]}`, `"a, b"`, `[1, 2, {"a":"b, c", "d e":[true, null]}]`, `["\\", "\", ", "\\\" ", " ", ""]`, ` [  1 ] `,
	} {
		var want bytes.Buffer
		_ = json.Compact(&want, []byte(text))
		b := []byte(text)
		if got := string(b[:removeSpaces(b)]); got != want.String() {
			t.Errorf("got %s; want %s", got, &want)
		}
	}
}

func TestOnlyRecursiveMessagesAreSearchedForCycles(t *testing.T) {
	for m, want := range map[proto.Message]bool{
		new(descriptorpb.SourceCodeInfo_Location): false,
		new(descriptorpb.GeneratedCodeInfo):       false,
		new(descriptorpb.FileDescriptorProto):     true,
		new(descriptorpb.FeatureSet):              true,
		new(structpb.ListValue):                   true,
		new(anypb.Any):                            true,
	} {
		if levels := maxLevels(m.ProtoReflect().Descriptor()); (levels > maxDepth) != want {
			t.Errorf("%T has up to %d levels", m, levels)
		}
	}
}
