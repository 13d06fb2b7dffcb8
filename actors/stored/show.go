package stored

import (
	"bytes"
	"encoding/json"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Describe returns a grain as it was stored, without a time. It omits collections that cannot be decoded.
func (k *Kind) Describe(g Grain) *quernv1.PastState {
	out := new(quernv1.PastState)
	out.State, out.Version = k.show(g.state)
	heads, _ := record.DecodeHeads(g.heads)
	for _, h := range heads {
		if h.Len > 0 {
			out.Collections = append(out.Collections, &quernv1.ListedCollection{Name: h.Name, KeyType: string(h.KeyType), Len: h.Len, Last: h.Last})
		}
	}
	return out
}

// builtIn is the JSON form of a counter or a map entry.
type builtIn struct {
	Value     any       `json:"value"`
	ExpiresAt time.Time `json:"expires_at,omitzero"`
}

// opaque is the JSON form of bytes that have no better one.
type opaque struct {
	Base64 []byte `json:"base64"`
}

// show returns a stored state as JSON, without upgrading it. It returns "" if there is no state.
func (k *Kind) show(state []byte) (text string, version uint32) {
	if len(state) == 0 {
		return "", 0
	}
	var counter storev1.CounterState
	var entry storev1.MapState
	switch name := k.kind.Name(); {
	case k.kind.UserCode:
		return k.showDeclared(state)
	case name == handles.KindCounter && proto.Unmarshal(state, &counter) == nil:
		return toJSON(builtIn{counter.GetValue(), expiry(counter.GetExpiresAtMs())}), 0
	case name == handles.KindMap && proto.Unmarshal(state, &entry) == nil:
		shown := builtIn{opaque{entry.GetValue()}, expiry(entry.GetExpiresAtMs())}
		if utf8.Valid(entry.GetValue()) {
			shown.Value = string(entry.GetValue())
		}
		return toJSON(shown), 0
	default:
		return toJSON(opaque{state}), 0
	}
}

func (k *Kind) showDeclared(state []byte) (text string, version uint32) {
	if transcriber, ok := k.kind.Kind.(kind.Transcriber); ok {
		if converted, ok := transcriber.ToJSON(state); ok {
			state = converted
		}
	}
	var s storev1.GrainState
	if proto.Unmarshal(state, &s) != nil {
		return toJSON(opaque{state}), 0
	}
	var compact bytes.Buffer
	if s.GetType() != 0 || !utf8.Valid(s.GetState()) || json.Compact(&compact, s.GetState()) != nil {
		return toJSON(opaque{s.GetState()}), s.GetVersion()
	}
	return compact.String(), s.GetVersion()
}

func expiry(ms int64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(min(ms, kind.MaxDue)).UTC()
}

func toJSON(value any) string {
	var text bytes.Buffer
	e := json.NewEncoder(&text)
	e.SetEscapeHTML(false)
	_ = e.Encode(value) // the types in this file can always be encoded
	return string(bytes.TrimSpace(text.Bytes()))
}
