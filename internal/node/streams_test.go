package node_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
)

func TestEndStreamsReachesAllNodes(t *testing.T) {
	t.Parallel()
	look := grains.Read[struct{}, int]("Wallet", "Look")
	inMembers(t, node.StoreReplicated, func(w *members) {
		w.kinds = []*grains.Kind{grains.New("Wallet", grains.OnRead(look, func(*struct{}, *grains.View, struct{}) (int, error) { return 0, nil }))}
		all := w.openAll("", "", "")
		var open atomic.Int32
		for _, p := range all {
			for _, user := range []string{"ann", "bob"} {
				open.Add(1)
				go func() {
					defer open.Add(-1)
					r := httptest.NewRequestWithContext(grains.WithUser(w.Context(), user), http.MethodGet, "/Wallet/Look?key="+user, nil)
					p.Web([]grains.Route{look.Allow(grains.Owner)}).ServeHTTP(httptest.NewRecorder(), r)
				}()
			}
		}
		w.pass(time.Second)
		if err := all[0].EndStreams(w.Context(), "ann"); err != nil {
			w.Fatal(err)
		}
		synctest.Wait()
		if got := open.Load(); got != 3 {
			w.Errorf("%d streams are open, want the other user's 3", got)
		}

		all[2].Kill()
		if err := all[0].EndStreams(w.Context(), "bob"); !errors.Is(err, failure.Unreachable) || !strings.Contains(err.Error(), "n3") {
			w.Errorf("with a lost node: got %v", err)
		}
		w.pass(time.Minute)
		if err := all[0].EndStreams(w.Context(), "bob"); err != nil {
			w.Errorf("once the cluster knows of the loss: got %v", err)
		}
	})
}

func TestEndStreamsWithdrawsCallsFromTheirOwner(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		w.kinds = []*grains.Kind{booths()}
		all := w.openAll("", "", "")
		answers := make(chan string, len(all))
		for _, p := range all {
			take := takeOverHTTP(p.Web([]grains.Route{takeTicket.Allow(grains.Owner)}))
			go func() { answers <- take(grains.WithUser(w.Context(), "ann"), "ann") }()
		}
		w.pass(5 * time.Second)
		if err := all[0].EndStreams(w.Context(), "ann"); err != nil {
			w.Fatal(err)
		}
		for want := 1; want <= len(all); want++ {
			if got, err := printTicket.Call(w.Context(), all[0], "ann", 7); err != nil || got != want {
				w.Errorf("the booth has %d tickets, want %d: %v", got, want, err)
			}
			if got := <-answers; !strings.Contains(got, `"reason":"STOPPING","outcome":"not_done"`) {
				w.Errorf("a waiting call got %s", got)
			}
		}
	})
}
