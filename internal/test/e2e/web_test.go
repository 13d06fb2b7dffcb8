//go:build system

package e2e

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/messages/quern/v1/quernv1connect"
)

// The tests in this file follow feeds and watch read methods without the Go client.

// A Wall keeps its three latest notes. test.Gauge is a protobuf kind with a feed.
var (
	wallNotes  = grains.NewFeed[string]("Wall", "notes").Public()
	wallDrafts = grains.NewFeed[string]("Wall", "drafts")
	wallPin    = grains.Write[string, uint64]("Wall", "Pin")
	wallCount  = grains.Read[uint64, uint64]("Wall", "Count") // refuses if the count exceeds a nonzero request

	gaugeValues = grains.NewFeed[*quernv1.CounterEvent]("test.Gauge", "values").Public()
	gaugeSet    = grains.Write[*quernv1.CounterEvent, *quernv1.CounterEvent]("test.Gauge", "Set")
	gaugeGet    = grains.Read[*quernv1.CounterEvent, *quernv1.CounterEvent]("test.Gauge", "Get")
)

func webKinds() []*grains.Kind {
	type gauge = quernv1.CounterEvent
	return []*grains.Kind{
		grains.New("Wall",
			grains.OnWrite(wallPin, func(_ *struct{}, t *grains.Turn, note string) (uint64, error) {
				defer wallNotes.Trim(t, 3)
				return wallNotes.Append(t, note), nil
			}),
			grains.OnRead(wallCount, func(_ *struct{}, v *grains.View, limit uint64) (uint64, error) {
				if limit != 0 && wallNotes.Last(v) > limit {
					return 0, failure.Refusal("FULL").Refuse("too\n\ndata: many")
				}
				return wallNotes.Last(v), nil
			})).Keeps(wallNotes, wallDrafts),
		grains.New("test.Gauge",
			grains.OnWrite(gaugeSet, func(g *gauge, t *grains.Turn, in *gauge) (*gauge, error) {
				g.Value = in.GetValue()
				gaugeValues.Append(t, in)
				return in, nil
			}),
			grains.OnRead(gaugeGet, func(g *gauge, _ *grains.View, _ *gauge) (*gauge, error) {
				return &gauge{Value: g.GetValue()}, nil
			})).Keeps(gaugeValues),
	}
}

func webNode(t *testing.T, accessPath string) *quern.Node {
	t.Helper()
	return openNode(t, quern.Config{Store: quern.StoreMemory, Shards: 4, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Kinds: webKinds(), Access: accessPath})
}

func pinNotes(t *testing.T, n *quern.Node, key string, notes ...string) {
	t.Helper()
	for _, note := range notes {
		if _, err := wallPin.Call(t.Context(), n, key, note); err != nil {
			t.Fatal(err)
		}
	}
}

// eventSource reads server-sent events as a browser does.
type eventSource struct {
	*http.Response

	t      *testing.T
	lines  *bufio.Reader
	lastID string
	cursor string // the timed cursor of the last note
}

// getEvents requests events. The argument headers holds alternating names and values.
func getEvents(t *testing.T, n *quern.Node, path string, headers ...string) *eventSource {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	t.Cleanup(cancel)
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.HTTPAddr()+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Accept", "text/event-stream")
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = resp.Body.Close() })
	return &eventSource{Response: resp, t: t, lines: bufio.NewReader(resp.Body)}
}

// block reads the fields up to the next empty line.
func (s *eventSource) block() (name, data string) {
	s.t.Helper()
	for {
		line, err := s.lines.ReadString('\n')
		if err != nil {
			s.t.Fatalf("%s: status %d, %v after %q", s.Request.URL, s.StatusCode, err, line)
		}
		switch field, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ": "); {
		case line == "\n":
			return name, data
		case field == "id":
			s.lastID = value
		case field == "event":
			name = value
		case field == "data":
			data += value
		}
	}
}

// next returns the next event, and skips heartbeats.
func (s *eventSource) next() (name, data string) {
	s.t.Helper()
	for data == "" {
		name, data = s.block()
	}
	return name, data
}

func (s *eventSource) expectData(want string) {
	s.t.Helper()
	if name, data := s.next(); name != "" || !strings.HasSuffix(data, want) {
		s.t.Fatalf("%s: got the event %q with %s, want %s", s.Request.URL, name, data, want)
	}
}

func (s *eventSource) expectNote(seq uint64, note string) {
	s.t.Helper()
	var entry grains.Entry[string]
	name, data := s.next()
	if err := json.Unmarshal([]byte(data), &entry); err != nil || name != "" || entry.Seq != seq || entry.Value != note || entry.Time.IsZero() || s.lastID != fmt.Sprint(seq) {
		s.t.Fatalf("%s: got the event %q with the ID %s and %s, want note %d, %q", s.Request.URL, name, s.lastID, data, seq, note)
	}
	s.cursor = fmt.Sprint(seq, "@", entry.Time.Format(time.RFC3339Nano))
}

// expectFailure expects a final event whose data contains want.
func (s *eventSource) expectFailure(want, lastID string) {
	s.t.Helper()
	name, data := s.next()
	if rest, err := io.ReadAll(s.lines); name != "failure" || !strings.Contains(data, want) || s.lastID != lastID || len(rest) > 0 || err != nil {
		s.t.Errorf("%s: got the event %q with the ID %q and %s, then %q, %v; want a failure with the ID %q and %s", s.Request.URL, name, s.lastID, data, rest, err, lastID, want)
	}
}

func (s *eventSource) expectStatus(status int, reason string) {
	s.t.Helper()
	if got := s.Header.Get("Quern-Reason"); s.StatusCode != status || got != reason {
		s.t.Errorf("%s: got %d %s, want %d %s", s.Request.URL, s.StatusCode, got, status, reason)
	}
}

func TestFeedAsEvents(t *testing.T) {
	t.Parallel()
	const forged = "x\n\nid: 99\r\revent: failure\ndata: \"y\"\n\n"
	n := webNode(t, "")
	all := getEvents(t, n, "/Wall/notes?key=a%26b")
	pinNotes(t, n, "a&b", "one", forged)
	all.expectNote(1, "one")
	all.expectNote(2, forged)

	// A follower that starts at the end must learn its position before any entry arrives, or it
	// would miss the entries that are appended while it reconnects.
	fresh := getEvents(t, n, "/Wall/notes?key=a%26b&after=now")
	if _, data := fresh.block(); data != "" || fresh.lastID != "2" {
		t.Errorf("after=now: got the ID %q and the data %q, want only the ID 2", fresh.lastID, data)
	}
	pinNotes(t, n, "a&b", "three")
	all.expectNote(3, "three")
	fresh.expectNote(3, "three")
	getEvents(t, n, "/Wall/notes?key=a%26b&after=1").expectNote(2, forged)
	getEvents(t, n, "/Wall/notes?key=a%26b&after=1", "Last-Event-ID", "2").expectNote(3, "three")
	getEvents(t, n, "/Wall/notes?key=a%26b&after=now", "Last-Event-ID", "2").expectNote(3, "three")
}

func TestReadAsEvents(t *testing.T) {
	t.Parallel()
	n := webNode(t, "")
	plain, limited := getEvents(t, n, "/Wall/Count?key=k&request=0"), getEvents(t, n, "/Wall/Count?key=k&request=1")
	for i, s := range []*eventSource{plain, limited, plain, limited} {
		if i == 2 {
			pinNotes(t, n, "k", "one")
		}
		s.expectData(fmt.Sprint(i / 2))
	}
	pinNotes(t, n, "k", "two")
	plain.expectData("2")
	limited.expectFailure(`"refusal":"FULL"`, "end")

	values, value := getEvents(t, n, "/test.Gauge/values?key=k"), getEvents(t, n, "/test.Gauge/Get?key=k&request=%7B%7D")
	value.next()
	if _, err := gaugeSet.Call(t.Context(), n, "k", &quernv1.CounterEvent{Value: 7}); err != nil {
		t.Fatal(err)
	}
	for _, s := range []*eventSource{values, value} {
		if _, data := s.next(); !strings.Contains(data, `{"value":"7"`) {
			t.Errorf("%s: got %s, want the value 7 as ProtoJSON", s.Request.URL, data)
		}
	}
}

func TestFailuresOfEvents(t *testing.T) {
	t.Parallel()
	n := webNode(t, "")
	pinNotes(t, n, "k", "1", "2", "3", "4", "5")
	getEvents(t, n, "/Wall/notes?key=k").expectNote(3, "3")
	getEvents(t, n, "/Wall/notes?key=k", "Last-Event-ID", "1").expectFailure(`"reason":"CURSOR_TRIMMED"`, "end")
	getEvents(t, n, "/Wall/notes?key=k", "Last-Event-ID", "0").expectFailure(`"reason":"CURSOR_TRIMMED"`, "end")
	getEvents(t, n, "/Wall/notes?key=k&after=6").expectFailure(`"reason":"CURSOR_AHEAD"`, "end")
	getEvents(t, n, "/Wall/notes?key=k", "Last-Event-ID", "end").expectStatus(http.StatusNoContent, "")
	getEvents(t, n, "/Wall/drafts?key=k").expectStatus(http.StatusForbidden, "NOT_PUBLIC")
	getEvents(t, n, "/Wall/nothing?key=k").expectStatus(http.StatusNotImplemented, "UNKNOWN_METHOD")
	getEvents(t, n, "/Nothing/notes?key=k").expectStatus(http.StatusNotImplemented, "UNKNOWN_KIND")
	getEvents(t, n, "/Wall/notes?key=").expectStatus(http.StatusBadRequest, "INVALID_KEY")
	getEvents(t, n, "/Wall/Count?key=k&request=x").expectStatus(http.StatusBadRequest, "INVALID_FIELD")
	getEvents(t, n, "/Wall/Pin?key=k&request=%22x%22").expectStatus(http.StatusBadRequest, "INVALID_FIELD")
	getEvents(t, n, "/Wall/Count?key=k&request=0").expectData("5") // the GET did not run the write
}

func TestMalformedOriginStopsTheNode(t *testing.T) {
	t.Parallel()
	_, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, AllowOrigins: []string{"*"}})
	if !errors.Is(err, quern.ErrConfig) || !strings.Contains(err.Error(), `invalid allowed origin "*"`) {
		t.Errorf("got %v, want a configuration error that names the origin", err)
	}
}

func grainStub(t *testing.T, n *quern.Node) quernv1.GrainServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(n.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return quernv1.NewGrainServiceClient(conn)
}

// succeeded returns a function that returns value, or fails the test if err is not nil.
func succeeded[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

// receiver adapts a Connect stream to a function that works like gRPC's Recv.
func receiver[M any](stream *connect.ServerStreamForClient[M]) func() (*M, error) {
	return func() (*M, error) {
		if !stream.Receive() {
			return nil, cmp.Or(stream.Err(), io.EOF)
		}
		return stream.Msg(), nil
	}
}

func TestStreamsOfGrainService(t *testing.T) {
	t.Parallel()
	n, ctx := webNode(t, ""), t.Context()
	transport := &http.Transport{DisableKeepAlives: true}
	stub, web := grainStub(t, n), quernv1connect.NewGrainServiceClient(&http.Client{Transport: transport}, "http://"+n.HTTPAddr())
	follow := &quernv1.GrainServiceFollowRequest{Key: "k", Kind: "test.Gauge", Feed: "values"}
	watch := &quernv1.GrainServiceWatchRequest{Key: "k", Kind: "test.Gauge", Method: "Get"}
	grpcFeed, grpcRead := succeeded(stub.Follow(ctx, follow))(t), succeeded(stub.Watch(ctx, watch))(t)
	webFeed, webRead := succeeded(web.Follow(ctx, follow))(t), succeeded(web.Watch(ctx, watch))(t)
	for seq := range uint64(3) { // at first there is a heartbeat and an empty reply
		set := &quernv1.CounterEvent{Value: int64(10 * seq)}
		if seq > 0 {
			succeeded(gaugeSet.Call(ctx, n, "k", set))(t)
		}
		want := string(succeeded(proto.Marshal(set))(t))
		for _, receive := range []func() (*quernv1.GrainServiceFollowResponse, error){grpcFeed.Recv, receiver(webFeed)} {
			got := succeeded(receive())(t)
			for seq > 0 && len(got.GetEntries()) == 0 {
				got = succeeded(receive())(t)
			}
			if e := got.GetEntries(); got.GetCursor() != seq || len(e) != int(min(seq, 1)) || seq > 0 && (e[0].GetSeq() != seq || string(e[0].GetValue()) != want || e[0].GetTime() == nil) {
				t.Errorf("entry %d: got %v", seq, got)
			}
		}
		for _, receive := range []func() (*quernv1.GrainServiceWatchResponse, error){grpcRead.Recv, receiver(webRead)} {
			got := succeeded(receive())(t)
			for got.GetHeartbeat() {
				got = succeeded(receive())(t)
			}
			if string(got.GetReply()) != want {
				t.Errorf("reply %d: got %v", seq, got)
			}
		}
	}
	ahead := succeeded(web.Follow(ctx, &quernv1.GrainServiceFollowRequest{Key: "k", Kind: "test.Gauge", Feed: "values", After: 9}))(t)
	if ahead.Receive() || connect.CodeOf(ahead.Err()) != connect.Code(failure.CursorAhead.Code()) {
		t.Errorf("a cursor in the future: got %v", ahead.Err())
	}
}

func TestStreamsObeyTheAccessFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "access.yaml")
	accessFile(t, path, []string{"one", "two"}, "read Wall a", "read Wall b")
	n := webNode(t, path)
	pinNotes(t, n, "a", "1")
	pinNotes(t, n, "b", "1")
	getEvents(t, n, "/Wall/notes?key=a").expectStatus(http.StatusUnauthorized, "UNAUTHENTICATED")
	getEvents(t, n, "/Wall/notes?key=c", "Authorization", "Bearer one").expectStatus(http.StatusForbidden, "DENIED")
	getEvents(t, n, "/Wall/Count?key=c&request=0", "Authorization", "Bearer one").expectStatus(http.StatusForbidden, "DENIED")
	stub, ctx := grainStub(t, n), metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer two")
	if _, err := succeeded(stub.Watch(ctx, &quernv1.GrainServiceWatchRequest{Key: "c", Kind: "Wall", Method: "Count"}))(t).Recv(); !strings.Contains(fmt.Sprint(err), "PermissionDenied") {
		t.Errorf("a gRPC watch without the right: got %v", err)
	}
	revoked := getEvents(t, n, "/Wall/notes?key=a", "Authorization", "Bearer one")
	denied := getEvents(t, n, "/Wall/Count?key=b&request=0", "Authorization", "Bearer two")
	kept := getEvents(t, n, "/Wall/notes?key=a&after=1", "Authorization", "Bearer two")
	feed := succeeded(stub.Follow(ctx, &quernv1.GrainServiceFollowRequest{Key: "b", Kind: "Wall", Feed: "notes"}))(t)
	revoked.expectNote(1, "1")
	denied.expectData("1")
	_, err := feed.Recv()

	accessFile(t, path, []string{"two"}, "read Wall a")
	revoked.expectFailure(`"reason":"UNAUTHENTICATED"`, revoked.cursor) // the client can resume with a new token
	denied.expectFailure(`"reason":"DENIED"`, "")
	for err == nil { // skip heartbeats
		_, err = feed.Recv()
	}
	if !strings.Contains(err.Error(), "PermissionDenied") {
		t.Errorf("a gRPC follower that lost the right: got %v", err)
	}
	pinNotes(t, n, "a", "2")
	kept.expectNote(2, "2")
}

// TestEventsThroughAnyNode follows a grain through a node that does not own it, and then stops the
// owner.
func TestEventsThroughAnyNode(t *testing.T) {
	t.Parallel()
	nodes, ctx := openCluster(t, 2, quern.StoreMemory, webKinds()...), t.Context()
	owner, other := nodes[0], nodes[1]
	if succeeded(owner.Where(ctx, "k"))(t).GetNode() != owner.Name() {
		owner, other = other, owner
	}
	direct, notes, count := getEvents(t, owner, "/Wall/notes?key=k"), getEvents(t, other, "/Wall/notes?key=k"), getEvents(t, other, "/Wall/Count?key=k&request=0")
	feed := succeeded(grainStub(t, other).Follow(ctx, &quernv1.GrainServiceFollowRequest{Key: "k", Kind: "Wall", Feed: "notes"}))(t)
	count.expectData("0")
	for seq := uint64(1); seq <= 2; seq++ {
		pinNotes(t, other, "k", "note")
		notes.expectNote(seq, "note")
		count.expectData(fmt.Sprint(seq))
		var got *quernv1.GrainServiceFollowResponse
		for len(got.GetEntries()) == 0 {
			got = succeeded(feed.Recv())(t)
		}
		if len(got.GetEntries()) != 1 || got.GetCursor() != seq {
			t.Fatalf("over gRPC: got %v, want entry %d", got, seq)
		}
		if seq == 1 {
			direct.expectNote(1, "note")
			if err := owner.Close(ctx); err != nil {
				t.Fatal(err)
			}
			direct.expectFailure(`"retry":true`, direct.cursor)
		}
	}
	getEvents(t, other, "/Wall/notes?key=k", "Last-Event-ID", direct.lastID).expectNote(2, "note")
}
