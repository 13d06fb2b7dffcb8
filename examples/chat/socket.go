package main

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const (
	// A call has up to maxDrafts+1 messages of maxMessageBytes. They fit into a request even if JSON escapes every byte.
	maxMessageBytes = 2 << 10
	maxDrafts       = 63
	maxClientBytes  = 40

	writeTimeout = 30 * time.Second
	pingEvery    = 30 * time.Second // a proxy closes a silent socket
	// statusStartOver tells a client that the room no longer has the lines after its last one.
	statusStartOver websocket.StatusCode = 4000
)

// request is a message from a client, which has one of the fields.
type request struct {
	Say  *Draft
	Move *Point
}

// update is a message to a client. Its type is "line", "online" or "cursors".
type update[T any] struct {
	Type  string
	Value T
}

// socket connects one client to one room.
type socket struct {
	node   *quern.Node
	room   string
	conn   *websocket.Conn
	drafts chan Draft // if it is full, the socket is not read
	moves  chan Point // holds only the latest
}

// sockets returns the handler for the pattern /rooms/{key}. The parameter "after" is the client's last line.
func sockets(node *quern.Node) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		after, err := strconv.ParseUint(r.URL.Query().Get("after"), 10, 64)
		if err != nil {
			http.Error(w, `the parameter "after" must be a sequence number`, http.StatusBadRequest)
			return
		}
		conn, err := websocket.Accept(w, r, nil) // refuses the pages of other origins
		if err != nil {
			return
		}
		conn.SetReadLimit(maxMessageBytes)
		s := &socket{node: node, room: r.PathValue("key"), conn: conn, drafts: make(chan Draft, maxDrafts), moves: make(chan Point, 1)}
		s.serve(r.Context(), after)
	}
}

// serve returns once a part of the socket has failed, or ctx has ended. The node ends ctx when it stops, when it is cut
// off, and when the user loses access. The client then reconnects.
func (s *socket) serve(ctx context.Context, after uint64) {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	var parts sync.WaitGroup
	defer parts.Wait()
	for _, part := range []func() error{
		func() error { return s.receive(ctx) },
		func() error { return s.say(ctx) },
		func() error { return s.move(ctx) },
		func() error { return s.ping(ctx) },
		func() error { return forward(ctx, s, "line", Lines.Follow(ctx, s.node, s.room, after)) },
		func() error { return forward(ctx, s, "online", RoomAt(s.node, s.room).WatchOnline(ctx)) },
		func() error { return forward(ctx, s, "cursors", BoardAt(s.node, s.room).WatchAll(ctx)) },
	} {
		parts.Go(func() { end(part()) })
	}
	<-ctx.Done()

	status, why := websocket.StatusServiceRestart, context.Cause(ctx)
	if errors.Is(why, failure.CursorTrimmed) || errors.Is(why, failure.CursorAhead) {
		status = statusStartOver
	}
	slog.DebugContext(ctx, "closing a socket", "room", s.room, "user", grains.UserFrom(ctx), "err", why)
	_ = s.conn.Close(status, "") // the client may be gone
}

// receive reads the client's messages.
func (s *socket) receive(ctx context.Context) error {
	for {
		var in request
		// The library drops the connection if the context of a read ends, and the client would get no status.
		if err := wsjson.Read(context.WithoutCancel(ctx), s.conn, &in); err != nil {
			return err
		}
		switch {
		case in.Say != nil && len(in.Say.Client) <= maxClientBytes:
			select {
			case s.drafts <- *in.Say:
			case <-ctx.Done():
				return nil
			}
		case in.Move != nil:
			select {
			case <-s.moves:
			default:
			}
			s.moves <- *in.Move
		default:
			return errors.New("the client has sent an invalid message")
		}
	}
}

// say stores the client's lines. All lines that arrive during one call share the next, and so share a commit.
func (s *socket) say(ctx context.Context) error {
	for {
		select {
		case first := <-s.drafts:
			drafts := []Draft{first}
			for range len(s.drafts) {
				drafts = append(drafts, <-s.drafts)
			}
			if err := RoomAt(s.node, s.room).Say(ctx, drafts); err != nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// move passes on the client's cursor.
func (s *socket) move(ctx context.Context) error {
	for {
		select {
		case to := <-s.moves:
			if err := BoardAt(s.node, s.room).Move(ctx, to); err != nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// ping fails if the client has vanished.
func (s *socket) ping(ctx context.Context) error {
	ticker := time.NewTicker(pingEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			limit, cancel := context.WithTimeout(ctx, writeTimeout)
			err := s.conn.Ping(limit)
			cancel()
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// forward sends the values of a watch or a feed to the client.
func forward[T any](ctx context.Context, s *socket, name string, values iter.Seq2[T, error]) error {
	for value, err := range values {
		if err != nil {
			return err
		}
		limit, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
		err = wsjson.Write(limit, s.conn, update[T]{Type: name, Value: value})
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}
