package server_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// TestRepeatedOverloadsKeepTheirDetails compares the prepared body of a call in plain JSON with the one that
// Connect writes for another content type.
func TestRepeatedOverloadsKeepTheirDetails(t *testing.T) {
	t.Parallel()
	s := start(t, &fake{answer: func(_ context.Context, op *handles.Operation) error {
		return failure.New(failure.Overloaded, "%c is full", op.Key[0]).After(time.Duration(len(op.Key)) * time.Second)
	}})
	for _, key := range []string{"a", "a", "b", "bb"} {
		call := func(contentType string) string {
			got := do(t, s, http.MethodPost, "/Room/Put?key="+key, strings.NewReader("1"), "Content-Type", contentType)
			return got.body
		}
		got, want := call("application/json"), call("application/json; charset=utf-8")
		if got != want || !strings.Contains(got, fmt.Sprintf(`"retryDelay":"%ds"`, len(key))) {
			t.Errorf("key %s: got %s, want %s", key, got, want)
		}
	}
}
