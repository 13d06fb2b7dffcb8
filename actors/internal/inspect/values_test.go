package inspect

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/actors/internal/record"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

func TestEveryTableWithValuesIsASource(t *testing.T) {
	t.Parallel()
	rd := &valueReader{kind: "Till"}
	var read []byte
	for _, src := range allSources {
		read = append(read, rd.keysOf(src).From[0])
	}
	slices.Sort(read)
	want := record.Tables(record.HasValues, 0)
	slices.Sort(want)
	if got := slices.Compact(read); !slices.Equal(got, want) {
		t.Errorf("the sources read the tables %q, want %q", got, want)
	}
}

// byteFields says, for each field of bytes in a hold or a message, which method of valueReader reads it, or why
// it has no value of a program. Each field with a value also needs a row in TestEveryPlaceOfAValueIsKnown.
var byteFields = map[string]string{
	"Effects.state":          "readState",
	"EntryChange.key":        "readEffects",
	"EntryChange.value":      "readEffects",
	"SentMessage.request":    "readEffects",
	"MessageRecord.request":  "readMessage",
	"TaskRecord.reply":       "readMessage",
	"Effects.guards":         "only the names and tokens of locks",
	"Effects.info":           "only the caller and the metadata",
	"SentMessage.info":       "only the caller and the metadata",
	"MessageRecord.info":     "only the caller and the metadata",
	"Listing.entries":        "they follow from the state",
	"MessageRecord.store_id": "an ID of the runtime",
	"TaskRecord.store_id":    "an ID of the runtime",
	"TaskRecord.runner":      "an ID of the runtime",
}

// TestEveryFieldThatCanHaveAValueIsKnown fails if a hold or a message gets a new field of bytes, at any depth.
func TestEveryFieldThatCanHaveAValueIsKnown(t *testing.T) {
	t.Parallel()
	found := make(map[string]bool)
	var visit func(protoreflect.MessageDescriptor)
	visit = func(m protoreflect.MessageDescriptor) {
		for i := range m.Fields().Len() {
			field := m.Fields().Get(i)
			if field.Kind() == protoreflect.BytesKind {
				found[string(m.Name()+"."+field.Name())] = true
			} else if field.Message() != nil {
				visit(field.Message())
			}
		}
	}
	for _, stored := range []proto.Message{new(storev1.Hold), new(storev1.MessageRecord), new(storev1.Decisions)} {
		visit(stored.ProtoReflect().Descriptor())
	}
	for name := range found {
		if byteFields[name] == "" {
			t.Errorf("%s may contain a value; let valueReader read it if so, and add it to byteFields", name)
		}
	}
	for name := range byteFields {
		if !found[name] {
			t.Errorf("%s does not exist", name)
		}
	}
}
