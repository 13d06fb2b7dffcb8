package node_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/testnode"
)

// TestRulesAskOtherNodes calls through each node, so most reads of the rule and most refusals are forwarded.
func TestRulesAskOtherNodes(t *testing.T) {
	t.Parallel()
	unpaid := failure.Refusal("CLUB_UNPAID").Status(http.StatusPaymentRequired)
	lead := grains.Write[string, string]("Club", "Lead")
	leads := grains.Read[struct{}, bool]("Club", "Leads")
	book := grains.Write[struct{}, string]("Court", "Book")
	clubs := grains.New("Club",
		grains.OnWrite(lead, func(leader *string, _ *grains.Turn, user string) (string, error) {
			*leader = user
			return user, nil
		}),
		grains.OnRead(leads, func(leader *string, v *grains.View, _ struct{}) (bool, error) { return *leader == v.Caller().User, nil }))
	courts := grains.New("Court", grains.OnWrite(book, func(*string, *grains.Turn, struct{}) (string, error) { return "", unpaid }))
	routes := []grains.Route{grains.Ask(leads, func(yes bool) bool { return yes }).Allow(book)}

	inMembers(t, node.StoreReplicated, func(w *members) {
		w.kinds = []*grains.Kind{clubs, courts}
		all := w.openAll("", "", "")
		w.pass(time.Minute)
		post := func(through *testnode.Process, user string) string {
			r := httptest.NewRequestWithContext(grains.WithUser(w.Context(), user), http.MethodPost, "/Court/Book?key=chess/1", strings.NewReader("{}"))
			r.Header.Set("Content-Type", "application/json")
			r.Header.Set("Idempotency-Key", user)
			response := httptest.NewRecorder()
			through.Web(routes).ServeHTTP(response, r)
			return fmt.Sprint(response.Code, " ", response.Body)
		}
		for _, users := range [][2]string{{"ann", "bob"}, {"bob", "ann"}} {
			if _, err := lead.Call(w.Context(), all[0], "chess", users[0]); err != nil {
				w.Fatal(err)
			}
			for _, p := range all {
				if got := post(p, users[0]); !strings.HasPrefix(got, "402") {
					w.Errorf("the leader, through %s: got %s", p.Name(), got)
				}
				if got := post(p, users[1]); !strings.HasPrefix(got, "403") {
					w.Errorf("another user, through %s: got %s", p.Name(), got)
				}
			}
		}

		all[1].Kill()
		all[2].Kill()
		w.pass(time.Minute)
		if got := post(all[0], "bob"); !strings.HasPrefix(got, "429") || !strings.Contains(got, "your access cannot be checked now") {
			w.Errorf("without a majority: got %s", got)
		}
	})
}
