package server_test

import (
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/server"
)

// TestKindsFollowRights checks that the OpenAPI document and KindService describe only the methods
// and feeds that the caller may use.
func TestKindsFollowRights(t *testing.T) {
	t.Parallel()
	text := reflect.TypeFor[string]()
	methods := []kind.Signature{
		{Name: "Get", Request: text, Reply: text},
		{Name: "Put", Write: true, Request: text, Reply: text},
		{Name: "Secret", Write: true, Internal: true, Request: text, Reply: text},
	}
	_, control := controlled(t, map[string][]string{
		"nobody": nil, "counting": {"write counter *"}, "reader": {"read Room lobby"}, "writer": {"write Room team-*", "read Rooms k"}, "all": {"write *"}, "operator": {"operate"},
	})
	s := start(t, &fake{}, control, func(c *server.Config) {
		c.APIs = []kind.API{{Name: "Rooms", Methods: methods[:2]}, {Name: "Room", Methods: methods, Feeds: []kind.PublicFeed{{Name: "lines", Value: text}}}}
	})
	const everything = "/Room/Get /Room/Put /Room/lines /Rooms/Get /Rooms/Put /{kind}/{method}"
	for user, want := range map[string]struct {
		code           int
		paths, methods string
	}{
		"wrong":    {http.StatusUnauthorized, "", ""},
		"nobody":   {http.StatusForbidden, "", ""},
		"counting": {http.StatusOK, "", ""},
		"reader":   {http.StatusOK, "/Room/Get /Room/lines /{kind}/{method}", "Room/Get"},
		"writer":   {http.StatusOK, "/Room/Get /Room/Put /Room/lines /Rooms/Get /{kind}/{method}", "Room/Get Room/Put Rooms/Get"},
		"all":      {http.StatusOK, everything, "Room/Get Room/Put Rooms/Get Rooms/Put"},
		"operator": {http.StatusOK, everything, "Room/Get Room/Put Room/Secret Rooms/Get Rooms/Put"},
	} {
		var got struct {
			Paths map[string]any
			Kinds []struct {
				Name    string
				Methods []struct{ Name string }
			}
		}
		document := get(t, s, "/openapi.json", "Authorization", "Bearer "+user)
		_ = json.Unmarshal(document.body, &got) // a refusal is plain text
		if paths := strings.Join(slices.Sorted(maps.Keys(got.Paths)), " "); document.code != want.code || paths != want.paths {
			t.Errorf("user %s gets status %d and the paths %q, want %d and %q", user, document.code, paths, want.code, want.paths)
		}
		list := do(t, s, http.MethodPost, "/quern.v1.KindService/List", strings.NewReader("{}"), "Content-Type", "application/json", "Authorization", "Bearer "+user)
		err := json.Unmarshal([]byte(list.body), &got)
		var names []string
		for _, k := range got.Kinds {
			for _, m := range k.Methods {
				names = append(names, k.Name+"/"+m.Name)
			}
		}
		if err != nil || list.code != want.code || strings.Join(names, " ") != want.methods {
			t.Errorf("user %s gets status %d and the methods %v (%v), want %d and %q", user, list.code, names, err, want.code, want.methods)
		}
	}
}
