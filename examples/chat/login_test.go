package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
)

func TestNobodyPostsUnderAnotherName(t *testing.T) {
	w := grainstest.Strict(t, NewRoomKind(), NewUserKind())
	site := routes(w, w.Web(open...))
	post := func(path, cookie, body string, want int) (newCookie string) {
		t.Helper()
		r, got := httptest.NewRequestWithContext(t.Context(), http.MethodPost, path, strings.NewReader(body)), httptest.NewRecorder()
		r.Header = http.Header{"Content-Type": {"application/json"}, "Cookie": {cookie}, "Quern-Meta-User": {"alice"}}
		site.ServeHTTP(got, r)
		if got.Code != want {
			t.Errorf("%s with the cookie %q: got status %d, want %d: %s", path, cookie, got.Code, want, got.Body)
		}
		newCookie, _, _ = strings.Cut(got.Header().Get("Set-Cookie"), ";")
		return newCookie
	}
	alice := post("/login", "", `{"Name":"alice","Password":"alice's secret"}`, http.StatusOK)
	bob := post("/login", "", `{"Name":"bob","Password":"bob's secret"}`, http.StatusOK)
	post("/login", "", `{"Name":" alice ","Password":"bob's secret"}`, http.StatusBadRequest)
	post("/login", "", `{"Name":"carol","Password":"short"}`, http.StatusBadRequest)
	post("/api/Room/Join?key=lobby", alice, "{}", http.StatusOK)

	const say = "/api/Room/Post?key=lobby"
	post(say, "", `"forged"`, http.StatusUnauthorized)
	post(say, strings.Replace(bob, ":bob", ":alice", 1), `"forged"`, http.StatusUnauthorized)
	post(say, bob, `"forged"`, http.StatusBadRequest) // bob has not joined
	post("/api/User/LogIn?key=carol", bob, `"bob's secret"`, http.StatusForbidden)
	post(say, alice, `"hello"`, http.StatusOK)
	post("/logout", alice, "", http.StatusOK)
	post(say, alice, `"too late"`, http.StatusUnauthorized)

	page, err := RoomAt(w, "lobby").History(t.Context(), 0)
	if len(page) != 2 || page[1].Value != (Line{From: "alice", Text: "hello"}) || err != nil {
		t.Errorf("got the lines %v, %v; want only alice's joining and her greeting", page, err)
	}
}
