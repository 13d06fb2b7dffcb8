package command

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/keyspace"
)

type (
	// A broadcast is a request to subscribe some listeners and then append N entries. The feed is
	// trimmed after each append.
	broadcast struct {
		Listeners []string
		N         int
	}
	// A listener has received the entries from 1 to Last in order, unless its Wrong field is set.
	listener struct {
		Last  uint64
		Wrong bool
	}
)

var (
	stationNews = grains.NewFeed[int]("Station", "news")
	stationSend = grains.Write[broadcast, int]("Station", "Send")
	listenTo    = grains.Write[grains.Entry[int], struct{}]("Listener", "Listen")
	listenerGet = grains.Read[struct{}, listener]("Listener", "Get")
)

// openStation opens a node whose listeners call the given function for each entry that they
// receive.
func openStation(t *testing.T, shards uint32, hear func(key string) error) *quern.Node {
	t.Helper()
	return openPurses(t, quern.Config{DataDir: t.TempDir(), Shards: shards, Kinds: stations(hear)})
}

func stations(hear func(key string) error) []*grains.Kind {
	return []*grains.Kind{
		grains.New("Station", grains.OnWrite(stationSend, func(_ *struct{}, t *grains.Turn, b broadcast) (visible int, _ error) {
			for _, key := range b.Listeners {
				stationNews.Subscribe(t, listenTo, key)
			}
			for i := range b.N {
				stationNews.Append(t, i)
				stationNews.Trim(t, 2)
			}
			return stationNews.Len(t), nil
		})).Keeps(stationNews),
		grains.New("Listener",
			grains.OnWrite(listenTo, func(l *listener, t *grains.Turn, e grains.Entry[int]) (struct{}, error) {
				l.Last, l.Wrong = e.Seq, l.Wrong || e.Seq != l.Last+1
				return struct{}{}, hear(t.Key())
			}),
			grains.OnRead(listenerGet, func(l *listener, _ *grains.View, _ struct{}) (listener, error) { return *l, nil })),
	}
}

func send(t *testing.T, n *quern.Node, b broadcast) {
	t.Helper()
	if visible, err := stationSend.Call(t.Context(), n, "radio", b); visible != 2 || err != nil {
		t.Fatalf("the feed has %d entries, %v; want 2", visible, err)
	}
}

func awaitListeners(t *testing.T, n *quern.Node, keys []string, last uint64) {
	t.Helper()
	began := time.Now()
	for _, key := range keys {
		for {
			l, err := listenerGet.Call(t.Context(), n, key, struct{}{})
			if l.Wrong || l.Last > last || err != nil || time.Since(began) > time.Minute {
				t.Fatalf("%s is %+v, %v; want the entries from 1 to %d", key, l, err, last)
			}
			if l.Last == last {
				break
			}
			time.Sleep(5 * time.Millisecond)
		}
	}
}

// TestTransferOfSubscriptions exports entries that are waiting for delivery in each possible
// place: in a subscriber's inbox, in an envelope between shards, and in the trimmed part of the
// feed. The importing node has more shards than the exporting node.
func TestTransferOfSubscriptions(t *testing.T) {
	t.Parallel()
	const shards = 2
	keys := []string{"deaf"}
	for i := 0; len(keys) < 6; i++ { // the station's shard must not wait for the blocked listener
		if key := fmt.Sprint("l", i); keyspace.Shard(key, shards) != keyspace.Shard("radio", shards) {
			keys = append(keys, key)
		}
	}
	var blocks atomic.Bool
	blocked, release := make(chan struct{}), make(chan struct{})
	from := openStation(t, shards, func(key string) error {
		if key == keys[1] && blocks.CompareAndSwap(true, false) {
			close(blocked)
			<-release
		}
		if key == "deaf" {
			return errors.New("no reception")
		}
		return nil
	})
	send(t, from, broadcast{Listeners: keys, N: 300})
	awaitListeners(t, from, keys[1:], 300)
	wantOutput(t, command(t, 0, from, "grain", "show", "Station", "radio"), "news.subscribers  6 ")
	awaitShown(t, from, `"Listener","Listen","deaf"]	{"behind":true,"sent":"256"}`, "Station", "radio", "news.subscribers")
	awaitShown(t, from, `$entry       {"feed":"news","seq":1,"request":{"Seq":1,`, "Listener", "deaf")

	// While a listener blocks one envelope, the next envelope stays in the outbox.
	blocks.Store(true)
	send(t, from, broadcast{N: 1})
	<-blocked
	send(t, from, broadcast{N: 2})
	awaitShown(t, from, `"sent":"303"`, "Station", "radio", "news.progress")
	file := filepath.Join(t.TempDir(), "keys")
	command(t, 0, from, "export", file)
	exported := keysOf(t, from, "")
	close(release)
	if !slices.ContainsFunc(exported, func(line string) bool { return strings.Contains(line, `"last":303,"needed":257,"trimmed":301,`) }) {
		t.Errorf("the export lacks the trimmed entries: %.200q", exported)
	}

	to := openStation(t, 4*shards, func(string) error { return nil })
	wantOutput(t, command(t, 0, to, "import", file), "7 added\n") // the listener that fails has no state
	wantOutput(t, command(t, 0, to, "import", file), "7 unchanged\n")
	send(t, to, broadcast{Listeners: keys})
	send(t, to, broadcast{N: 1})
	command(t, 0, to, "grain", "resume")
	awaitListeners(t, to, keys, 304)

	const table = `{"kind":"Station","key":"k","collections":[{"name":"news.subscribers","key_type":"uint,string,string,string","entries":[%s]}]}` + "\n"
	for lines, want := range map[string]string{
		fmt.Sprintf(table, `{"key":[1,"Listener","Listen","a"],"value":{}}`):               "the first field of the key is 1, but must be",
		`{"kind":"Station","key":"k","collections":[{"name":"news","last":1,"needed":3}]}`: "needed (3)",
	} {
		wantOutput(t, importLines(t, 1, to, lines+"\n"+`{"quern_export":"end"}`), want)
	}
}

// awaitShown waits until the output of "grain show" contains want.
func awaitShown(t *testing.T, n *quern.Node, want string, args ...string) {
	t.Helper()
	poll.Within(t, time.Minute, "grain show prints "+want, func() bool {
		return strings.Contains(command(t, 0, n, append([]string{"grain", "show"}, args...)...), want)
	})
}
