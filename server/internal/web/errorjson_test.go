package web

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
)

func TestErrorsAreWrittenLikeConnects(t *testing.T) {
	t.Parallel()
	const odd = "<é>&\u2028\x01\b\x7f\"\\"
	moved := failure.New(failure.NotOwner, "elsewhere \xff")
	moved.Owner = &failure.Owner{Shard: 3, Node: "n2", Addr: "127.0.0.1:1", Epoch: 9}
	all := []*failure.Error{
		moved,
		failure.Refusal("NO_FUNDS").Refuse(""),
		failure.Refusal("NO_FUNDS").Refuse(odd).With("odd", odd).With("empty", "").With("long", strings.Repeat("x", 300)),
		failure.Refusal("BUSY").Refuse("later").After(1500 * time.Millisecond),
		failure.New(failure.Overloaded, "full").After(1500 * time.Microsecond),
		failure.New(failure.Overloaded, "full").After(time.Minute + 7),
	}
	for reason := range failure.Reason(64) {
		all = append(all, failure.New(reason, "why"))
	}
	binary := regexp.MustCompile(`"value":"[^"]*"`) // its map has no fixed order
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
	for _, e := range all {
		got, want := httptest.NewRecorder(), httptest.NewRecorder()
		writeError(got, r, e)
		if err := connect.NewErrorWriter().Write(want, r, connectFailure(e)); err != nil {
			t.Fatal(err)
		}
		gotText, wantText := binary.ReplaceAllString(got.Body.String(), ""), binary.ReplaceAllString(want.Body.String(), "")
		if got.Code != want.Code || !strings.HasSuffix(gotText, ","+wantText[1:]) {
			t.Errorf("got %d %s, want %d and a verdict before %s", got.Code, gotText, want.Code, wantText)
		}
		var body struct{ Details []struct{ Value string } }
		if err := json.Unmarshal(got.Body.Bytes(), &body); err != nil {
			t.Fatal(err)
		}
		for i, detail := range wire.Details(e) {
			value, err := base64.RawStdEncoding.DecodeString(body.Details[i].Value)
			decoded := detail.ProtoReflect().New().Interface()
			if err := errors.Join(err, proto.Unmarshal(value, decoded)); err != nil || !proto.Equal(decoded, detail) {
				t.Errorf("got the detail %v (%v), want %v", decoded, err, detail)
			}
		}
	}
}
