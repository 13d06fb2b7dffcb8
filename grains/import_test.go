package grains_test

import (
	"bytes"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func engineOf(t *testing.T, k *grains.Kind) kind.Kind {
	t.Helper()
	engines, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{k})
	if err != nil {
		t.Fatal(err)
	}
	return engines[0]
}

func encoded(t *testing.T, m proto.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// grain is a state with its undo log.
type grain struct{ kind.Undoer }

func newGrain(t *testing.T, k kind.Kind) grain {
	t.Helper()
	s, ok := k.New().(kind.Undoer)
	if !ok {
		t.Fatal("it cannot undo")
	}
	s.Begin(k.New())
	return grain{s}
}

// imported imports a record into a grain and returns the resulting record.
func imported(t *testing.T, s grain, record []byte, overwrite bool) ([]byte, quernv1.KeyOutcome, error) {
	t.Helper()
	in := &kind.Import{KeyRecord: &quernv1.KeyRecord{Key: "k", State: record}, Overwrite: overwrite}
	_, err := s.Apply(actors.TurnAt("k", 1), in, nil)
	after, broken := s.Append(nil)
	if broken != nil {
		t.Fatal(broken)
	}
	return after, in.Outcome, err
}

// TestMessagesComeAsJSON checks that a protobuf state is exported as JSON if the conversion loses
// nothing, and that importing the JSON restores the original state.
func TestMessagesComeAsJSON(t *testing.T) {
	t.Parallel()
	k := engineOf(t, places())
	s := newGrain(t, k)
	state := encoded(t, &quernv1.StreamOrigin{Shard: 7, Node: "n7", Epoch: 1 << 60})
	first, _, err := imported(t, s, encoded(t, &storev1.GrainState{State: []byte(`{"shard":7,"node":"n7","epoch":"1152921504606846976"}`)}), false)
	var stored storev1.GrainState
	if err != nil || proto.Unmarshal(first, &stored) != nil || !bytes.Equal(stored.GetState(), state) {
		t.Fatalf("%x, %v; want a record of %x", first, err, state)
	}
	text, ok := k.(kind.Transcriber).ToJSON(first)
	if !ok || !strings.Contains(string(text), `"node":"n7"`) {
		t.Fatalf("%q, %t", text, ok)
	}
	if again, outcome, err := imported(t, newGrain(t, k), text, false); !bytes.Equal(again, first) || outcome != quernv1.KeyOutcome_KEY_OUTCOME_ADDED || err != nil {
		t.Errorf("%x, %v, %v; want %x", again, outcome, err, first)
	}
	stored.State = protowire.AppendVarint(protowire.AppendTag(stored.GetState(), 99, protowire.VarintType), 5) // add a field from a later version
	more := encoded(t, &stored)
	if text, ok := k.(kind.Transcriber).ToJSON(more); ok {
		t.Errorf("%q lacks a field", text)
	}
	if again, _, err := imported(t, newGrain(t, k), more, false); !bytes.Equal(again, more) || err != nil {
		t.Errorf("%x, %v; want %x", again, err, more)
	}
}

// TestImportOverUnreadableState checks that an unreadable state is exported unchanged, and is
// overwritten only on request.
func TestImportOverUnreadableState(t *testing.T) {
	t.Parallel()
	k := engineOf(t, accounts())
	good := encoded(t, &storev1.GrainState{Version: 1, State: []byte(`{"Balance":7}`)})
	for _, state := range []string{`{"Balance":"x"}`, strings.Repeat("[", 10_001) + strings.Repeat("]", 10_001)} {
		s, bad := newGrain(t, k), encoded(t, &storev1.GrainState{Version: 1, State: []byte(state)})
		if exported, _ := k.(kind.Transcriber).ToJSON(bad); !bytes.Equal(exported, bad) {
			t.Errorf("%.20s is exported as %.40q", state, exported)
		}
		if err := s.Decode(bad); err != nil {
			t.Fatal(err)
		}
		if after, outcome, err := imported(t, s, good, false); !bytes.Equal(after, bad) || outcome != quernv1.KeyOutcome_KEY_OUTCOME_KEPT || err != nil {
			t.Errorf("%.40q, %v, %v", after, outcome, err)
		}
		if after, outcome, err := imported(t, s, good, true); !bytes.Equal(after, good) || outcome != quernv1.KeyOutcome_KEY_OUTCOME_REPLACED || err != nil {
			t.Errorf("%.40q, %v, %v", after, outcome, err)
		}
	}
}

// TestImportedStates checks that states of earlier versions are upgraded, and that invalid states
// are rejected.
func TestImportedStates(t *testing.T) {
	t.Parallel()
	k := engineOf(t, accounts(grains.Upgrade(1, fromEuros)))
	s := newGrain(t, k)
	for _, tt := range []struct {
		version   uint32
		state     string
		overwrite bool
		want      string
		outcome   quernv1.KeyOutcome
		refused   failure.Reason
	}{
		{version: 9, state: `{}`, refused: failure.StateTooNew},
		{version: 2, state: `{"Balance":"x"}`, refused: failure.InvalidField},
		{version: 1, state: `{"Euros":5}`, want: `{"Balance":500}`, outcome: quernv1.KeyOutcome_KEY_OUTCOME_ADDED},
		{version: 2, state: `{"Balance":500}`, want: `{"Balance":500}`, outcome: quernv1.KeyOutcome_KEY_OUTCOME_SAME},
		{state: ` {"Balance" : 7}`, want: `{"Balance":500}`, outcome: quernv1.KeyOutcome_KEY_OUTCOME_KEPT},
		{state: ` {"Balance" : 7}`, overwrite: true, want: `{"Balance":7}`, outcome: quernv1.KeyOutcome_KEY_OUTCOME_REPLACED},
	} {
		after, outcome, err := imported(t, s, encoded(t, &storev1.GrainState{Version: tt.version, State: []byte(tt.state)}), tt.overwrite)
		var stored storev1.GrainState
		if tt.refused != 0 {
			wantFailure(t, err, tt.refused, "")
		} else if err != nil || outcome != tt.outcome || proto.Unmarshal(after, &stored) != nil || string(stored.GetState()) != tt.want {
			t.Errorf("%s: %s, %v, %v; want %s, %v", tt.state, stored.GetState(), outcome, err, tt.want, tt.outcome)
		}
	}
}
