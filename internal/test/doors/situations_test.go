package doors

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

var situations = map[string]func(v visit){
	"reads pass a slow handler, and writes wait for it": func(v visit) {
		v.want("Append", "a", "a")
		slow := v.begin("Slow", "b", "ab")
		v.awaitHandler()
		later := v.begin("Append", "c", "abc")
		v.want("Get", "", "a")
		v.want("Query", "", "a")
		v.keyed("1").want("Get", "", "a")
		close(v.pause.resume)
		<-slow
		<-later
	},
	"a call waits for a change": func(v visit) {
		waiting := v.begin("Take", "", "took a")
		v.awaitHandler()
		v.want("Get", "", "")
		v.want("Append", "a", "a")
		<-waiting
	},
	"a retry gets the first result, also through another door": func(v visit) {
		close(v.pause.resume)
		for _, by := range []visit{v, v, v.embedded()} {
			by.keyed("1").want("Append", "a", "a")
			by.keyed("2").want("Slow", "b", "ab")
			by.keyed("1").want("Append", "other", "ID_REUSED")
		}
	},
	"a read ignores its idempotency key": func(v visit) {
		v = v.keyed("1")
		v.want("Get", "", "")
		v.want("Query", "", "")
		v.want("Append", "a", "a")
		v.want("Get", "", "a")
		v.want("Query", "", "a")
	},
	"a repeatable write runs again": func(v visit) {
		v.keyed("1").want("Set", "a", "a")
		v.want("Append", "b", "ab")
		v.keyed("1").want("Set", "a", "a")
		v.want("Get", "", "a")
	},
	"a failed write is undone": func(v visit) {
		v.want("Refuse", "", "EMPTY")
		v.want("Panic", "", "HANDLER_FAILED")
		v.want("Get", "", "")
	},
	"a read-only node serves reads": func(v visit) {
		v.want("Append", "a", "a")
		check(v.t, v.node.SetReadOnly(v.ctx, true))
		v.want("Get", "", "a")
		v.keyed("1").want("Query", "", "a")
		check(v.t, v.node.SetReadOnly(v.ctx, false))
	},
	"a key arrives unchanged": func(v visit) {
		v.key = " AT&T+ü/100%,{x}=? "
		v.want("Key", "", v.key)
	},
	"a key is too long": func(v visit) {
		v.key = strings.Repeat("k", 2000)
		v.want("Get", "", "INVALID_KEY")
		v.want("Append", "a", "INVALID_KEY")
	},
}

func TestEveryDoor(t *testing.T) {
	t.Parallel()
	var pauses sync.Map
	node := open(t, &pauses)
	for doorName, d := range doorsOf(t, node) {
		for name, situation := range situations {
			t.Run(doorName+"/"+name, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				p := &pause{reached: make(chan struct{}), resume: make(chan struct{})}
				p.reach = sync.OnceFunc(func() { close(p.reached) })
				pauses.Store(t.Name(), p)
				situation(visit{t: t, ctx: ctx, node: node, door: d, pause: p, key: t.Name()})
			})
		}
	}
}

// The caller takes the read for a write, as the command line does.
func TestAReadFencesEarlierHolders(t *testing.T) {
	t.Parallel()
	node := open(t, nil)
	_, err := write("Get").Guarded(handles.Guard{Lock: "job", Token: 2}).Call(t.Context(), node, "a", new(text))
	check(t, err)
	_, err = write("Append").Guarded(handles.Guard{Lock: "job", Token: 1}).Call(t.Context(), node, "a", new(text))
	if !errors.Is(err, failure.FencedToken) {
		t.Errorf("the earlier holder's write returned %v", err)
	}
}

func open(t *testing.T, pauses *sync.Map) *quern.Node {
	t.Helper()
	node, err := quern.Open(t.Context(), quern.Config{
		Store: quern.StoreMemory, Shards: 2, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Kinds: []*grains.Kind{notes(pauses)},
	})
	check(t, err)
	t.Cleanup(func() { check(t, node.Close(context.WithoutCancel(t.Context()))) })
	return node
}

// visit calls one grain through one door.
type visit struct {
	t       *testing.T
	ctx     context.Context
	node    *quern.Node
	door    door
	pause   *pause
	key, id string
}

func (v visit) keyed(id string) visit {
	v.id = id
	return v
}

func (v visit) embedded() visit {
	v.door = typed(v.node)
	return v
}

func (v visit) want(method, request, want string) {
	v.t.Helper()
	if got := v.door(v.ctx, call{method: method, key: v.key, request: request, id: v.id}); got != want {
		v.t.Errorf("%s(%q) = %q, want %q", method, request, got, want)
	}
}

// begin is like want on another goroutine. It closes the channel afterwards.
func (v visit) begin(method, request, want string) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		v.want(method, request, want)
	}()
	return done
}

func (v visit) awaitHandler() {
	select {
	case <-v.pause.reached:
	case <-v.ctx.Done():
		v.t.Error("the handler has not run")
	}
}
