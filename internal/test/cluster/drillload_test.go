//go:build long

package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

const (
	drillRate  = 24 // operations per second
	sheets     = 64
	drillHTTP  = "7412"
	retryPause = 100 * time.Millisecond
	// An HTTP call is repeated after httpTimeout, and the balancer probes each node every probeEvery.
	httpTimeout = 2 * time.Second
	probeEvery  = time.Second
)

// These are the ways in which a drill makes marks, and sees them.
const (
	byClient      = "client"
	byHTTP        = "http"
	byMessage     = "message"
	byTransaction = "transaction"
	byWatch       = "watch"
	byEvents      = "events"
)

var writeWays = []string{byClient, byHTTP, byMessage, byTransaction}

// A wait lasts from the time at which something was due until it has happened.
type wait struct{ due, done time.Time }

// A drillOp is an operation that is repeated until it succeeds.
type drillOp struct {
	wait
	mark

	way, key string
}

// targets returns the sheets that must get the mark.
func (op *drillOp) targets() []string {
	switch op.way {
	case byMessage:
		return []string{op.To}
	case byTransaction:
		return []string{op.key, op.To}
	default:
		return []string{op.key}
	}
}

// A sighting is a total that a watcher has received.
type sighting struct {
	at    time.Time
	total int64
}

// drillLoad calls a cluster from side 0.
type drillLoad struct {
	w      *testCluster
	client *client.Client
	http   http.Client
	// The balancer takes turns among the nodes whose last probe has succeeded.
	urls    []string
	failing []atomic.Bool
	turn    atomic.Int64

	stop    chan struct{}
	calling sync.WaitGroup
	ops     []*drillOp // may be read once calling is done

	mu        sync.Mutex
	sightings map[string][]sighting // guarded by mu; by way
}

// startDrillLoad starts a load whose client and watchers are connected to the given node.
func startDrillLoad(w *testCluster, first int) *drillLoad {
	l := &drillLoad{w: w, failing: make([]atomic.Bool, w.nodes), stop: make(chan struct{}), sightings: make(map[string][]sighting)}
	dialer := net.Dialer{Timeout: httpTimeout, KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: probeEvery, Interval: probeEvery, Count: 2}}
	l.http.Transport = &http.Transport{DialContext: dialer.DialContext}
	var addrs []string
	for i := range w.nodes {
		addr := w.network.Advertise((first-1+i)%w.nodes + 1)
		host, _, _ := net.SplitHostPort(addr)
		addrs = append(addrs, addr)
		l.urls = append(l.urls, "http://"+net.JoinHostPort(host, drillHTTP))
	}
	var err error
	l.client, err = client.Dial(soon(w.t), strings.Join(addrs, ","))
	w.check(err)
	poll.Within(w.t, patience, "the index is built", func() bool {
		_, err := totalMarks.Call(soon(w.t), l.client, "total", struct{}{})
		return err == nil
	})

	ctx := w.t.Context()
	var background sync.WaitGroup
	w.t.Cleanup(func() {
		l.calling.Wait()
		background.Wait()
		l.http.CloseIdleConnections()
		_ = l.client.Close()
	})
	for i := range l.urls {
		background.Go(func() { l.probe(ctx, i) })
	}
	background.Go(func() { l.watch(ctx) })
	background.Go(func() {
		for url := l.urls[0]; wake.After(retryPause, ctx.Done()); url = l.balance() {
			l.readEvents(ctx, url)
		}
	})
	l.calling.Go(func() { l.generate(ctx) })
	return l
}

func (l *drillLoad) generate(ctx context.Context) {
	began, chance := time.Now(), chance(l.w.t)
	for i := 0; ctx.Err() == nil; i++ {
		op := &drillOp{way: writeWays[i%len(writeWays)]}
		op.due = began.Add(time.Duration(i) * time.Second / drillRate)
		if !wake.After(time.Until(op.due), l.stop) {
			return
		}
		from := chance.IntN(sheets)
		op.key = strconv.Itoa(from)
		op.mark = mark{ID: strconv.Itoa(i), To: strconv.Itoa((from + 1 + chance.IntN(sheets-1)) % sheets), Counted: op.way == byClient}
		if i%9 == 0 { // needs full-sized packets
			op.Padding = strings.Repeat("x", 3000)
		}
		l.ops = append(l.ops, op)
		l.calling.Go(func() { l.repeat(ctx, op) })
	}
}

func (l *drillLoad) repeat(ctx context.Context, op *drillOp) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err := l.try(ctx, op)
	for err != nil && op.way == byHTTP && wake.After(retryPause, ctx.Done()) { // the Go client retries by itself
		err = l.try(ctx, op)
	}
	op.done = time.Now()
	if err != nil && l.w.t.Context().Err() == nil {
		l.w.t.Errorf("%s %s has failed after %v: %v", op.way, op.ID, op.done.Sub(op.due), err)
	}
}

func (l *drillLoad) try(ctx context.Context, op *drillOp) (err error) {
	switch op.way {
	case byClient:
		_, err = makeMark.Call(ctx, l.client, op.key, op.mark)
	case byMessage:
		_, err = sendMark.Call(ctx, l.client, op.key, op.mark)
	case byTransaction:
		txn := handles.NewTxn(l.client, op.key)
		makeMark.In(txn, op.key, op.mark)
		makeMark.In(txn, op.To, op.mark)
		err = txn.Commit(ctx)
	default:
		body, _ := json.Marshal(op.mark) // has only strings and a bool
		header := http.Header{"Content-Type": {"application/json"}, "Idempotency-Key": {op.ID}}
		ctx, cancel := context.WithTimeout(ctx, httpTimeout)
		defer cancel()
		err = l.request(ctx, http.MethodPost, l.balance()+"/Sheet/Mark?key="+op.key, header, body, func(string) {})
	}
	return err
}

// request passes each line of a successful response to each.
func (l *drillLoad) request(ctx context.Context, method, url string, header http.Header, body []byte, each func(line string)) error {
	r, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header = header
	response, err := l.http.Do(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(response.Body)
		return fmt.Errorf("%s: %s", response.Status, text)
	}
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		each(lines.Text())
	}
	return lines.Err()
}

func (l *drillLoad) probe(ctx context.Context, i int) {
	for wake.After(probeEvery, ctx.Done()) {
		try, cancel := context.WithTimeout(ctx, probeEvery)
		err := l.request(try, http.MethodGet, l.urls[i]+"/readyz", http.Header{}, nil, func(string) {})
		cancel()
		l.failing[i].Store(err != nil)
	}
}

// balance returns the URL of a node, which is ready if any node is.
func (l *drillLoad) balance() string {
	for tries := 0; ; tries++ {
		i := int(l.turn.Add(1)) % len(l.urls)
		if !l.failing[i].Load() || tries == len(l.urls) {
			return l.urls[i]
		}
	}
}

func (l *drillLoad) watch(ctx context.Context) {
	for total, err := range totalMarks.Watch(ctx, l.client, "total", struct{}{}) {
		if err == nil {
			l.saw(byWatch, total)
		} else if ctx.Err() == nil {
			l.w.t.Errorf("the watch has ended: %v", err)
		}
	}
}

// readEvents watches the total until the response ends.
func (l *drillLoad) readEvents(ctx context.Context, url string) {
	_ = l.request(ctx, http.MethodGet, url+"/Sheet/Total?key=total", http.Header{"Accept": {"text/event-stream"}}, nil, func(line string) {
		if total, err := strconv.ParseInt(strings.TrimPrefix(line, "data: "), 10, 64); err == nil {
			l.saw(byEvents, total)
		}
	})
}

func (l *drillLoad) saw(way string, total int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sightings[way] = append(l.sightings[way], sighting{time.Now(), total})
}

// finish ends the load, checks that each mark was made exactly once, and returns the waits by way.
func (l *drillLoad) finish() map[string][]wait {
	close(l.stop)
	l.calling.Wait()
	made := l.awaitMarks()
	waits := make(map[string][]wait)
	var counted []time.Time
	for _, op := range l.ops {
		for _, key := range op.targets() {
			if times := made[key].Marks[op.ID]; len(times) != 1 {
				l.w.t.Errorf("%s %s was applied %d times to sheet %s", op.way, op.ID, len(times), key)
			} else if times[0].After(op.done) { // a message has arrived after its sender's reply
				op.done = times[0]
			}
		}
		waits[op.way] = append(waits[op.way], op.wait)
		if op.Counted {
			counted = append(counted, op.done)
		}
	}
	slices.SortFunc(counted, time.Time.Compare)
	for _, way := range []string{byWatch, byEvents} {
		for i, acknowledged := range counted {
			waits[way] = append(waits[way], wait{acknowledged, l.awaitSighting(way, int64(i+1))})
		}
	}
	return waits
}

// awaitMarks returns the sheets by key, once all messages have arrived or the wait has timed out.
func (l *drillLoad) awaitMarks() map[string]sheet {
	made := make(map[string]sheet)
	missing := func(op *drillOp) bool { return op.way == byMessage && len(made[op.To].Marks[op.ID]) == 0 }
	for ctx := soon(l.w.t); slices.ContainsFunc(l.ops, missing) && wake.After(time.Second, ctx.Done()); {
		for i := range sheets {
			s, err := readSheet.Call(soon(l.w.t), l.client, strconv.Itoa(i), struct{}{})
			l.w.check(err)
			made[strconv.Itoa(i)] = s
		}
	}
	return made
}

// awaitSighting returns the time at which a watcher first had at least the given total.
func (l *drillLoad) awaitSighting(way string, total int64) (at time.Time) {
	poll.Within(l.w.t, patience, fmt.Sprintf("%s has the total %d", way, total), func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		i := slices.IndexFunc(l.sightings[way], func(s sighting) bool { return s.total >= total })
		if i >= 0 {
			at = l.sightings[way][i].at
		}
		return i >= 0
	})
	return at
}
