package node_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
)

// TestWaitingCallsPassTheirRuleAgain ends one user's access with the write that wakes the calls. The others must keep
// their order, in one line and in several. The keys are in shards of both nodes.
func TestWaitingCallsPassTheirRuleAgain(t *testing.T) {
	t.Parallel()
	type locker struct{ Owners, Parcels []string }
	fill := grains.Write[locker, int]("Locker", "Fill")
	take := grains.Write[string, string]("Locker", "Take").Waits()
	isOwner := grains.Read[struct{}, bool]("Locker", "IsOwner")
	lockers := grains.New("Locker",
		grains.OnWrite(fill, func(l *locker, _ *grains.Turn, in locker) (int, error) {
			*l = in
			return 0, nil
		}),
		grains.OnWrite(take, func(l *locker, t *grains.Turn, line string) (string, error) {
			if len(l.Parcels) == 0 {
				return "", t.Wait(line, 30*time.Second)
			}
			first := l.Parcels[0]
			l.Parcels = l.Parcels[1:]
			return first, nil
		}),
		grains.OnRead(isOwner, func(l *locker, v *grains.View, _ struct{}) (bool, error) {
			return slices.Contains(l.Owners, v.Caller().User), nil
		}))
	inMembers(t, node.StoreMemory, func(w *members) {
		w.kinds = []*grains.Kind{lockers}
		n := w.openAll("", "")[0]
		site := n.Web([]grains.Route{grains.AskCalled(isOwner, func(is bool) bool { return is }).Allow(take)})
		users := []string{"ann", "bob", "cy", "di"}
		for i := range 12 {
			key, line := fmt.Sprint(i), []string{`""`, `"all"`}[i%2]
			if _, err := fill.Call(w.Context(), n, key, locker{Owners: users}); err != nil {
				w.Fatal(err)
			}
			var replies []chan string
			for _, user := range users {
				reply := make(chan string, 1)
				replies = append(replies, reply)
				go func() {
					r := httptest.NewRequestWithContext(grains.WithUser(w.Context(), user), http.MethodPost, "/Locker/Take?key="+key, strings.NewReader(line))
					r.Header.Set("Content-Type", "application/json")
					response := httptest.NewRecorder()
					site.ServeHTTP(response, r)
					reply <- response.Body.String()
				}()
				w.pass(100 * time.Millisecond)
			}
			if _, err := fill.Call(w.Context(), n, key, locker{users[1:], []string{"first", "second", "third"}}); err != nil {
				w.Fatal(err)
			}
			for at, want := range []string{"you may not make this call", "first", "second", "third"} {
				if got := <-replies[at]; !strings.Contains(got, want) {
					w.Errorf("%s has got %s from the locker %s, want %q", users[at], got, key, want)
				}
			}
		}
	})
}
