package web

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/text/textfile"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
)

// Clients in any language can call user-defined kinds through the stubs generated for their own
// services. The procedure is /Kind/Method, and the grain's key is in the metadata. Requests pass
// through as bytes and are decoded by the shard's owner, so the receiving node does not need to
// know the kind.

// rawMessage is an encoded message of a user-defined type.
type rawMessage struct {
	bytes []byte
	json  bool
}

// convert converts a request in JSON to UTF-8.
func (m *rawMessage) convert() (err error) {
	if m.json {
		m.bytes, err = textfile.UTF8(m.bytes)
	}
	if len(m.bytes) == 0 {
		m.bytes = nil
	}
	return err
}

// ownCalls serves the calls of user-defined kinds. It submits every method as a write, because only a
// node that has the kind can tell whether the method is a read.
type ownCalls struct {
	routes  *Routes
	write   *admit.Endpoint
	handler http.Handler
}

// rawOptions returns the options of a handler that takes and returns a rawMessage.
func (rt *Routes) rawOptions() []connect.HandlerOption {
	options := slices.Clone(rt.options)
	for _, name := range append([]string{"proto"}, jsonNames...) {
		options = append(options, connect.WithCodec(rawCodec(name)))
	}
	return options
}

func (rt *Routes) newOwnCalls() *ownCalls {
	c := &ownCalls{routes: rt, write: rt.endpoint(invoke.GrainWrite)}
	enveloped := connect.NewUnaryHandlerSimple("", c.answerEnveloped, rt.rawOptions()...)
	c.handler = rt.unary(c.answer, func(w http.ResponseWriter, r *http.Request) {
		enveloped.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), grainKey{}, grainOf(r))))
	})
	return c
}

// answer is a unaryFunc.
func (c *ownCalls) answer(ctx context.Context, x *exchange, request []byte) ([]byte, error) {
	r, in := x.r, rawMessage{bytes: request, json: x.json}
	if unreadCall(r) == nil || hasOptions(r.Header) { // otherwise the call fails as it would through ownCalls.direct
		if err := x.check(in.convert()); err != nil {
			return nil, err
		}
	}
	to := grainOf(r)
	if to.err != nil {
		return nil, to.err
	}
	if x.json && len(request) == 0 && r.ContentLength > 0 && first(r.Header, "Content-Encoding") == "" {
		return nil, errBodyGone
	}
	return c.run(ctx, x.over(c.write), to, &in)
}

// answerEnveloped answers a request that Connect has read.
func (c *ownCalls) answerEnveloped(ctx context.Context, in *rawMessage) (*rawMessage, error) {
	to, _ := ctx.Value(grainKey{}).(*calledGrain)
	if to.err != nil {
		return nil, c.write.Transport.Fail(ctx, to.err)
	}
	reply, err := c.run(ctx, c.write, to, in)
	if err != nil {
		return nil, err
	}
	return &rawMessage{bytes: reply}, nil
}

// run admits and runs a call, whether it has come alone or in a batch.
func (c *ownCalls) run(ctx context.Context, e *admit.Endpoint, to *calledGrain, in *rawMessage) (reply []byte, _ error) {
	command := &quernv1.GrainCommand{Key: to.key, IdempotencyKey: to.once, Request: in.bytes, Encoding: quernv1.Encoding_ENCODING_PROTO}
	command.Kind, command.Method, _ = wire.OwnKind(to.procedure)
	if in.json {
		command.Encoding, command.Strict = quernv1.Encoding_ENCODING_JSON, true
	}
	out, err := c.routes.cfg.Command(ctx, e, command)
	if err != nil {
		return nil, err
	}
	reply = out.GetReply()
	if len(reply) <= listen.LargeReply || !c.routes.cfg.Control.ReadsOnly(command) {
		return reply, nil
	}
	var refused *failure.Error
	to.held, refused = reserveReply(ctx, len(reply))
	if refused != nil {
		return nil, e.Refuse(ctx, refused)
	}
	return reply, nil
}

// ownKinds serves POST /Kind/Method as JSON, Connect or gRPC-Web, serves GET /Kind/name as server-sent
// events, and passes all other requests to next.
func (rt *Routes) ownKinds(next http.Handler) http.Handler {
	events := rt.endpoint(eventsMethod)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !isOwnKind(r.URL.Path):
			next.ServeHTTP(w, r)
		case rt.wantsEvents(r):
			rt.sendEvents(events, w, r)
		case r.Method != http.MethodPost:
			w.Header().Set("Allow", rt.allowedMethods(r.URL.Path))
			rt.calls.handler.ServeHTTP(w, r) // refuses the request
		case rt.watches[r.URL.Path] != nil && !isPlainJSON(r):
			rt.watches[r.URL.Path].ServeHTTP(w, r)
		case rt.needsPulse(r):
			rt.serveWithPulse(w, r, rt.calls.handler.ServeHTTP)
		default:
			rt.calls.handler.ServeHTTP(w, r)
		}
	})
}

// grainKey is the context key for the calledGrain of a request that Connect serves.
type grainKey struct{}

// calledGrain holds the target of a call, parsed from the request's URL and headers.
type calledGrain struct {
	procedure, key, once string
	err                  *failure.Error
	held                 int64 // the memory that is reserved for the reply
}

func grainOf(r *http.Request) *calledGrain {
	to := &calledGrain{procedure: r.URL.Path}
	encoded := r.Header[httpBinaryKey]
	for i, name := range encoded {
		b, err := connect.DecodeBinaryHeader(name)
		if err != nil {
			to.err = failure.New(failure.InvalidKey, "metadata %s-bin is not base64: %v", wire.HeaderKey, err)
			return to
		}
		encoded[i] = string(b)
	}
	inHeaders := slices.Concat(r.Header[httpKey], encoded)
	query, wrong := parseQuery(r.Method, r.URL.RawQuery)
	if wrong != nil && (len(inHeaders) == 0 || strings.Contains("&"+r.URL.RawQuery, "&key=")) {
		to.err = failure.New(failure.InvalidKey, "the URL's query is malformed: %v; percent-encode the grain's key (write '&' as %%26, '%%' as %%25 and ';' as %%3B)", wrong)
		return to
	}
	to.key, to.err = wire.OnlyKey(query["key"], inHeaders)
	if to.err == nil && r.Method == http.MethodPost {
		to.once, to.err = wire.IdempotencyKey(r.Header, httpIdempotencyKey, query)
	}
	return to
}

// hasParameter reports whether the query of a request has a name and a value that need no escaping.
func hasParameter(r *http.Request, pair string) bool {
	return strings.Contains("&"+r.URL.RawQuery+"&", "&"+pair+"&")
}

// parseQuery is like url.ParseQuery, but rejects a parameter without "=", which
// is usually the rest of a key whose "&" was not escaped. Only a GET may have a cache buster.
func parseQuery(method, query string) (url.Values, error) {
	for parameter := range strings.SplitSeq(query, "&") {
		if method == http.MethodGet && bareCacheBuster.MatchString(parameter) {
			continue
		}
		if parameter != "" && !strings.Contains(parameter, "=") {
			return nil, fmt.Errorf("parameter %.40q has no value", parameter)
		}
	}
	return url.ParseQuery(query)
}

// rawCodec passes messages through Connect without decoding them. The string value is the name of
// the messages' encoding.
type rawCodec string

// Name implements connect.Codec.
func (c rawCodec) Name() string { return string(c) }

// Marshal implements connect.Codec.
func (c rawCodec) Marshal(message any) ([]byte, error) {
	if status, ok := message.(proto.Message); ok && c == "proto" { // gRPC and gRPC-Web encode errors with this codec
		return proto.Marshal(status)
	}
	m, ok := message.(*rawMessage)
	if !ok {
		return nil, fmt.Errorf("server: cannot marshal %T: not a raw message", message)
	}
	return m.bytes, nil
}

// Unmarshal implements connect.Codec.
func (c rawCodec) Unmarshal(data []byte, message any) error {
	m, ok := message.(*rawMessage)
	if !ok {
		return fmt.Errorf("server: cannot unmarshal into %T: not a raw message", message)
	}
	m.bytes, m.json = bytes.Clone(data), c != "proto"
	return m.convert()
}
