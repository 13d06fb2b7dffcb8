package grains_test

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// TestMessagesByValue checks that a protobuf request is rejected if it is passed by value, also
// inside a plain Go type.
func TestMessagesByValue(t *testing.T) {
	t.Parallel()

	for want, call := range map[string]func() error{
		"durationpb.Duration is a protobuf message, which must not be copied; use *durationpb.Duration": func() error {
			_, err := grains.Write[durationpb.Duration, int]("Test", "Value").Call(t.Context(), nil, "k", durationpb.Duration{})
			return err
		},
		"[]durationpb.Duration has a protobuf message as a durationpb.Duration; use *durationpb.Duration": func() error {
			_, err := grains.Write[[]durationpb.Duration, int]("Test", "List").Call(t.Context(), nil, "k", nil)
			return err
		},
	} {
		if err := call(); !errors.Is(err, failure.InvalidField) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v; want %s", err, want)
		}
	}
}

// early is a message whose package is still being initialized, so it has no descriptor yet.
type early struct{ proto.Message }

func (*early) ProtoReflect() protoreflect.Message { panic("too early") }

// TestDeclaredBesideMessages declares a kind before its messages have descriptors, as a
// package-level variable in the messages' own package does.
func TestDeclaredBesideMessages(t *testing.T) {
	t.Parallel()

	write, read := grains.Write[*early, *early]("Early", "Write"), grains.Read[*early, *early]("Early", "Read")
	grains.New("Early", grains.OnWrite(write, echo[early, *grains.Turn, *early]), grains.OnRead(read, echo[early, *grains.View, *early]),
		grains.Upgrade(1, func(*early, *early) error { return nil }))
}
