package web

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"mime"
	"net/http"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
)

// WatchFunc runs a watch through an endpoint, for the client with the remote address conn. send blocks
// while the client does not read.
type WatchFunc[Q any] = func(ctx context.Context, e *admit.Endpoint, conn string, in *Q, send func(any) error) error

// Watch adds a method that replies with a stream of events. A client that posts plain JSON, as for any
// other method, receives one line of JSON per event, so that curl can be used to watch.
func Watch[Q any, PQ interface {
	*Q
	proto.Message
}](rt *Routes, m *handles.Method, watch WatchFunc[Q]) {
	e := rt.endpoint(m)
	next := connect.NewServerStreamHandlerSimple(m.Procedure, func(ctx context.Context, in *Q, out *connect.ServerStream[Q]) error {
		return watch(ctx, e, out.Conn().Peer().Addr, in, out.Conn().Send)
	}, rt.options...)
	rt.mux.Handle(m.Procedure, typed(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		timeout := rt.cfg.WriteTimeout
		if m == invoke.LockHolding.Method {
			timeout = 0 // a holder that ignores its heartbeats may still be working
		}
		ctx, stream := rt.streamResponse(w, r, timeout)
		defer stream.finish()
		if !isPlainJSON(r) {
			next.ServeHTTP(stream, r.WithContext(ctx))
			return
		}
		in := PQ(new(Q))
		err := readJSON(r, in)
		lines := &lineSink{w: stream, r: r}
		if err == nil {
			err = watch(ctx, e.Over(lines), r.RemoteAddr, in, lines.send)
		}
		lines.end(err)
	})))
}

// RepliesFunc is like a WatchFunc that sends the encoded replies of a read method. send may keep its argument.
type RepliesFunc = func(ctx context.Context, e *admit.Endpoint, conn string, in *quernv1.GrainServiceWatchRequest, send func(reply []byte) error) error

// WatchRPC adds a streaming rpc of a user-defined kind, which watches one of its read methods. The rpc is admitted as m.
func (rt *Routes) WatchRPC(m *handles.Method, procedure, read string, watch RepliesFunc) {
	e := rt.endpoint(m)
	kind, _, _ := wire.OwnKind(procedure)
	next := connect.NewServerStreamHandlerSimple(procedure, func(ctx context.Context, in *rawMessage, out *connect.ServerStream[rawMessage]) error {
		to, _ := ctx.Value(grainKey{}).(*calledGrain)
		if to.err != nil {
			return e.Transport.Fail(ctx, to.err)
		}
		q := &quernv1.GrainServiceWatchRequest{Key: to.key, Kind: kind, Method: read, Request: in.bytes, Encoding: quernv1.Encoding_ENCODING_PROTO}
		if strings.Contains(out.Conn().RequestHeader().Get("Content-Type"), "+json") { // no codec sees an empty request
			q.Encoding, q.Strict = quernv1.Encoding_ENCODING_JSON, true
		}
		return watch(ctx, e, out.Conn().Peer().Addr, q, func(reply []byte) error { return out.Send(&rawMessage{bytes: reply}) })
	}, rt.rawOptions()...)
	rt.watches[procedure] = typed(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, stream := rt.streamResponse(w, r, rt.cfg.WriteTimeout)
		defer stream.finish()
		next.ServeHTTP(stream, r.WithContext(context.WithValue(ctx, grainKey{}, grainOf(r))))
	}))
}

func isPlainJSON(r *http.Request) bool {
	kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type"))
	return err == nil && kind == "application/json"
}

// readJSON decodes a request's JSON body.
func readJSON(r *http.Request, into proto.Message) error {
	body, err := io.ReadAll(r.Body)
	if err == nil {
		err = jsonCodec{}.Unmarshal(body, into)
	}
	if err == nil {
		return nil
	}
	if e := failureIn(err); e != nil {
		return e // the body was too large
	}
	return failure.New(failure.InvalidField, "cannot decode message: %v", err)
}

// lineSink writes one line of JSON per event. The lineSink also serves as the watch's transport.
type lineSink struct {
	w     *responseStream
	r     *http.Request
	begun bool
}

func (s *lineSink) send(m any) error {
	line, err := jsonCodec{}.Marshal(m)
	if err != nil {
		return err
	}
	if !s.begun {
		s.begun = true
		s.w.Header().Set("Content-Type", "application/x-ndjson")
		s.w.Header().Set("X-Content-Type-Options", "nosniff")
	}
	if _, err := s.w.Write(append(slices.Clip(line), '\n')); err != nil {
		return fmt.Errorf("server: write an event: %w", err)
	}
	s.w.Flush()
	return nil
}

func (s *lineSink) Answered(_ context.Context, o handles.Origin) { setOrigin(s.w.Header(), o) }

func (*lineSink) Fail(_ context.Context, e *failure.Error) error { return e }

// end reports why the watch has ended: as an error response if no event has been sent, and
// otherwise as the last line.
func (s *lineSink) end(err error) {
	e := failureIn(err)
	if e == nil {
		return // the client has disconnected
	}
	if !s.begun {
		writeError(s.w, s.r, e)
		return
	}
	last := struct {
		Error struct {
			Code    string `json:"code"`
			Reason  string `json:"reason"`
			Message string `json:"message"`
		} `json:"error"`
	}{}
	last.Error.Code = connect.Code(wire.Code(e)).String()
	last.Error.Reason = e.Reason.String()
	last.Error.Message = messageOf(e)
	_ = json.NewEncoder(s.w).Encode(last)
}
