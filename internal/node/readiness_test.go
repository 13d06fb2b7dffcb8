package node_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/storage/replicated"
)

const allAddrs = "10.0.0.1:7411,10.0.0.2:7411,10.0.0.3:7411"

// isolate cuts a node off from Consul and from the other nodes, but not from clients.
func (w *members) isolate(p *testnode.Process, number int) (heal func()) {
	p.Consul.Cut()
	undo := []func(){p.Consul.Heal}
	for other := 1; other <= 3; other++ {
		if other != number {
			a, b := fmt.Sprint("10.0.0.", number), fmt.Sprint("10.0.0.", other)
			undo = append(undo, w.Network.Cut(a, b, true), w.Network.Cut(b, a, true))
		}
	}
	return func() {
		for _, f := range undo {
			f()
		}
	}
}

func (w *members) dialClient(target string, o client.Options) *client.Client {
	w.Helper()
	if o.Dial == nil {
		o.Dial = w.Network.Host("10.0.0.9").Dial
	}
	c, err := client.DialWith(w.Context(), target, o)
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() { _ = c.Close() })
	return c
}

// watchBoth follows a tally and a counter until the test ends, and returns their latest values.
func (w *members) watchBoth(c *client.Client, key string) func() [2]int64 {
	var tally, counter atomic.Int64
	go func() {
		for n := range total.Watch(w.Context(), c, key, struct{}{}) { //nolint:errcheck // a failed watch shows as a wrong value
			tally.Store(int64(n))
		}
	}()
	go func() {
		for e := range c.Counter(key).Watch(w.Context()) { //nolint:errcheck // likewise
			counter.Store(e.Value)
		}
	}()
	return func() [2]int64 { return [2]int64{tally.Load(), counter.Load()} }
}

func TestClientsLeaveAnIsolatedNode(t *testing.T) {
	t.Parallel()
	for name, store := range map[string]string{"replicated": node.StoreReplicated, "postgres": databaseURL} {
		t.Run(name, func(t *testing.T) { inMembers(t, store, clientsLeave) })
	}
}

func clientsLeave(w *members) {
	if w.store == databaseURL {
		w.shared = newDatabase()
	}
	w.kinds = tallies(nil)
	all := w.openAll("", "", "")
	w.pass(10 * time.Second)
	key := keyAt(w, all[0], 1, "k")
	var isolated atomic.Bool
	balancer := func(ctx context.Context, _ string) (net.Conn, error) {
		if isolated.Load() {
			return w.Network.Host("10.0.0.9").Dial(ctx, "10.0.0.2:7411")
		}
		return w.Network.Host("10.0.0.9").Dial(ctx, "10.0.0.1:7411")
	}
	clients := map[string]*client.Client{
		"default":     w.dialClient(allAddrs, client.Options{Connections: 2}),
		"one address": w.dialClient("10.0.0.1:7411", client.Options{}),
		"other node":  w.dialClient("10.0.0.2:7411", client.Options{}),
		"OneNode":     w.dialClient(allAddrs, client.Options{OneNode: true}),
		"GRPC":        w.dialClient(allAddrs, client.Options{GRPC: true}),
		"Unary":       w.dialClient(allAddrs, client.Options{Unary: true}),
		"balancer":    w.dialClient("balancer:1", client.Options{OneNode: true, Dial: balancer}),
	}
	watched := make(map[string]func() [2]int64)
	for name, c := range clients {
		watched[name] = w.watchBoth(c, key)
	}
	remote := keyAt(w, all[0], 2, "k")
	w.pass(time.Second)

	w.isolate(all[0], 1)
	isolated.Store(true)
	ctx, cancel := context.WithTimeout(w.Context(), 7*time.Second)
	defer cancel()
	var calling sync.WaitGroup
	for name, c := range clients {
		if name == "Unary" { // does not retry
			continue
		}
		for _, key := range []string{key, remote} {
			calling.Go(func() {
				if _, err := bump.Call(ctx, c, key, 1); err != nil {
					w.Errorf("%s: %v", name, err)
				}
			})
		}
	}
	calling.Wait()
	<-ctx.Done()

	late := w.dialClient(allAddrs, client.Options{Unary: true})
	if _, err := bump.Call(w.Context(), late, key, 1); err != nil {
		w.Errorf("the first call of a new client: %v", err)
	}
	for name, c := range clients {
		if _, err := c.Counter(key).Add(w.Context(), 1); err != nil {
			w.Errorf("%s: %v", name, err)
		}
	}
	w.pass(2 * time.Second)
	for name, latest := range watched {
		if n := int64(len(clients)); latest() != [2]int64{n, n} {
			w.Errorf("%s: the watchers have %v, want %d", name, latest(), n)
		}
	}
	wantTotal(w.T, all[1], remote, len(clients)-1)
}

func TestOnlyTheNodeThatIsCutOffSaysSo(t *testing.T) {
	t.Parallel()
	for _, store := range []string{node.StoreReplicated, databaseURL} {
		for _, keepsConsul := range []bool{false, true} {
			inMembers(t, store, func(w *members) {
				if store == databaseURL {
					w.shared = newDatabase()
				}
				all := w.openAll("", "", "")
				w.pass(10 * time.Second)
				heal := w.isolate(all[0], 1)
				if keepsConsul {
					all[0].Consul.Heal()
				}
				for second := range 20 {
					w.pass(time.Second)
					if err := errors.Join(all[1].CutOff(), all[2].CutOff()); err != nil {
						w.Errorf("%s, Consul %t: after %d s, a healthy node is cut off: %v", store, keepsConsul, second, err)
					}
					if unready := all[0].Ready() != nil; (unready || second > 10) && all[0].CutOff() == nil {
						w.Errorf("%s, Consul %t: after %d s, n1 is not cut off", store, keepsConsul, second)
					}
				}
				heal()
				w.pass(15 * time.Second)
				if err := all[0].CutOff(); err != nil {
					w.Errorf("%s, Consul %t: after the repair: %v", store, keepsConsul, err)
				}
			})
		}
	}
}

// TestSplitVoteCutsNobodyOff isolates each node in turn. Some of the elections are split, and take up to three seconds.
func TestSplitVoteCutsNobodyOff(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		all := w.openAll("", "", "")
		for turn := range 60 {
			lost := turn % len(all)
			heal := w.isolate(all[lost], lost+1)
			for range 16 {
				w.pass(200 * time.Millisecond)
				for i, p := range all {
					if err := p.CutOff(); errors.Is(err, replicated.ErrNoMajority) && i != lost {
						w.Fatalf("turn %d: n%d is cut off: %v", turn, i+1, err)
					}
				}
			}
			heal()
			w.pass(2 * time.Second)
		}
	})
}

func TestClientStaysWhileNoNodeIsReady(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		all := w.openAll("", "", "")
		c := w.dialClient(allAddrs, client.Options{OneNode: true, Patience: time.Minute})
		first, second := w.isolate(all[0], 1), w.isolate(all[1], 2)
		w.pass(6 * time.Second)
		before := c.Stats().Connects
		time.AfterFunc(10*time.Second, func() {
			if n := c.Stats().Connects - before; n != 0 {
				w.Errorf("the client has opened %d more streams", n)
			}
			first()
			second()
		})
		if n, err := c.Counter("k").Add(w.Context(), 1); n != 1 || err != nil {
			w.Errorf("got %d, %v; want 1", n, err)
		}
	})
}

// TestClientWritesRightAfterAnOutage checks that refused requests for sessions do not use up a stream's limit.
func TestClientWritesRightAfterAnOutage(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		const outage = 35 * time.Second
		all := w.openAll("", "", "")
		c := w.dialClient(allAddrs, client.Options{OneNode: true, Patience: outage + 15*time.Second})
		time.AfterFunc(outage, w.isolate(all[0], 1))
		time.AfterFunc(outage, w.isolate(all[1], 2))
		var calling sync.WaitGroup
		for i := range 16 {
			calling.Go(func() {
				if _, err := c.Counter(fmt.Sprint("key", i)).Add(w.Context(), 1); err != nil {
					w.Error(err)
				}
			})
		}
		calling.Wait()
	})
}

func TestIsolatedNodeEndsItsWatches(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		w.kinds = tallies(nil)
		w.adjust = func(c *node.Config) { c.HTTP = strings.Replace(c.Listen, "7411", "7412", 1) }
		p := w.openAll("", "", "")[0]
		w.pass(10 * time.Second)
		key := keyAt(w, p, 2, "k")
		transport := &http.Transport{DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return w.Network.Host("10.0.0.9").Dial(ctx, addr)
		}}
		defer transport.CloseIdleConnections()

		// open starts each kind of watch, and counts those that have not ended.
		var running atomic.Int32
		request := func(method, path, body string) *http.Request {
			r, _ := http.NewRequestWithContext(w.Context(), method, "http://10.0.0.1:7412"+path, strings.NewReader(body))
			r.Header.Set("Accept", "text/event-stream")
			r.Header.Set("Content-Type", "application/json")
			running.Add(1)
			return r
		}
		listener := func(r *http.Request) {
			defer running.Add(-1)
			if response, err := transport.RoundTrip(r); err == nil {
				defer response.Body.Close()
				_, _ = io.Copy(io.Discard, response.Body)
			}
		}
		mounted := func(r *http.Request) {
			defer running.Add(-1)
			p.Handler(w.kinds).ServeHTTP(httptest.NewRecorder(), r)
		}
		open := func() {
			for _, serve := range []func(*http.Request){listener, mounted} {
				go serve(request(http.MethodGet, "/Tally/Total?key="+key, ""))
				go serve(request(http.MethodPost, "/views", `{"views":[{"path":"/Tally/Total?key=`+key+`"}]}`))
			}
		}
		want := func(n int32, when string) {
			w.pass(6 * time.Second)
			if running.Load() != n {
				w.Errorf("%d watches are open %s, want %d", running.Load(), when, n)
			}
		}

		open()
		want(4, "on a ready node")
		heal := w.isolate(p, 1)
		want(0, "on an isolated node")
		open()
		want(0, "after their clients have come back")
		heal()
		w.pass(time.Minute)
		open()
		want(4, "after the repair")
	})
}
