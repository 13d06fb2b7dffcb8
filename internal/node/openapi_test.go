package node_test

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
)

// TestOpenAPIOfHandler checks that a handler's document has only the handler's kinds, under their
// current names, and neither internal methods nor private feeds.
func TestOpenAPIOfHandler(t *testing.T) {
	t.Parallel()
	served := new(depots).kind().Keeps(grains.NewFeed[int]("Depot", "public").Public(), grains.NewFeed[int]("Depot", "private"))
	n, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory, Shards: 1, Kinds: []*grains.Kind{faults(), served}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(t.Context())
	response := httptest.NewRecorder()
	http.StripPrefix("/api", n.Handler([]*grains.Kind{served})).ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/api/openapi.json", nil))
	var document struct{ Paths map[string]any }
	err = json.Unmarshal(response.Body.Bytes(), &document)
	if got, want := slices.Sorted(maps.Keys(document.Paths)), []string{"/Depot/Post", "/Depot/public"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got the paths %v (status %d, %v), want %v", got, response.Code, err, want)
	}
}
