package server

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/textfile"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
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

var errNoGrain = failure.New(failure.InvalidKey, "missing grain key: set the header or gRPC metadata %s, or add ?key= to the URL", wire.HeaderKey)

// ownKind splits a procedure into kind and method, and reports whether it could belong to a
// user-defined kind. The name of such a kind contains a dot or an upper-case letter.
func ownKind(procedure string) (kind, method string, ok bool) {
	kind, method, ok = strings.Cut(strings.TrimPrefix(procedure, "/"), "/")
	ok = ok && kind != "" && method != "" && !strings.Contains(method, "/") &&
		!strings.HasPrefix(kind, "quern.") && !strings.HasPrefix(kind, "grpc.") &&
		(strings.Contains(kind, ".") || strings.ToLower(kind) != kind)
	return kind, method, ok
}

// ownKinds runs the methods of user-defined kinds on one transport.
type ownKinds struct{ write *caller }

func newOwnKinds(on newCaller) ownKinds { return ownKinds{on(handles.GrainWrite)} }

// run runs a method. It always submits the method as a write, because only a node that has the
// kind can tell whether the method is a read.
func (s ownKinds) run(ctx context.Context, procedure, key, once string, in *rawMessage) (*rawMessage, error) {
	kind, method, _ := ownKind(procedure)
	command := &quernv1.GrainCommand{
		Key: key, IdempotencyKey: once, Kind: kind, Method: method, Request: in.bytes, Encoding: quernv1.Encoding_ENCODING_PROTO,
	}
	if in.json {
		command.Encoding, command.Strict = quernv1.Encoding_ENCODING_JSON, true
	}
	out, err := submit(ctx, s.write, command)
	if err != nil {
		return nil, err
	}
	return &rawMessage{bytes: out.GetReply(), json: in.json}, nil
}

// stream is gRPC's handler for unknown services. It serves the unary methods of user-defined
// kinds.
func (s ownKinds) stream(_ any, stream grpc.ServerStream) error {
	ctx := stream.Context()
	procedure, _ := grpc.MethodFromServerStream(stream)
	if _, _, ok := ownKind(procedure); !ok {
		return unknownMethod(procedure)
	}
	in := new(rawMessage)
	if err := stream.RecvMsg(in); err != nil {
		return err
	}
	md, _ := metadata.FromIncomingContext(ctx)
	key, err := only(md.Get(wire.HeaderKey), md.Get(wire.HeaderKey+"-bin"))
	if err != nil {
		return s.write.transport.fail(ctx, err)
	}
	once := strings.Join(md.Get(wire.HeaderIdempotencyKey), ",")
	out, failed := s.run(ctx, procedure, key, once, in)
	if failed != nil {
		return failed
	}
	return stream.SendMsg(out)
}

// This helper returns the single grain key in the given lists. It fails if the client has sent no
// key or several keys.
func only(names ...[]string) (string, *failure.Error) {
	found := []string(nil)
	for _, n := range names {
		found = append(found, n...)
	}
	switch len(found) {
	case 0:
		return "", errNoGrain
	case 1:
		return found[0], nil
	default:
		return "", failure.New(failure.InvalidKey, "the call has %d grain keys, including %q and %q; it must have only one", len(found), found[0], found[1])
	}
}

// This method is middleware. It returns a handler that serves POST /Kind/Method as JSON, Connect or
// gRPC-Web, serves GET /Kind/name as server-sent events, and passes all other requests to the
// handler next.
func (s ownKinds) before(next http.Handler, events *caller, options ...connect.HandlerOption) http.Handler {
	for _, name := range []string{"json", "json; charset=utf-8", "proto"} {
		options = append(options, connect.WithCodec(rawCodec(name)))
	}
	handler := typed(connect.NewUnaryHandlerSimple("", func(ctx context.Context, in *rawMessage) (*rawMessage, error) {
		to, _ := ctx.Value(calledGrain{}).(*calledGrain)
		if to.err != nil {
			return nil, s.write.transport.fail(ctx, to.err)
		}
		return s.run(ctx, to.procedure, to.key, to.once, in)
	}, options...))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch _, _, own := ownKind(r.URL.Path); {
		case !own:
			next.ServeHTTP(w, r)
		case events.wantsEvents(r):
			events.sendEvents(w, r)
		case r.Method != http.MethodPost:
			w.Header().Set("Allow", events.allowedMethods(r.URL.Path))
			handler.ServeHTTP(w, r) // refuses the request
		default:
			handler.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), calledGrain{}, grainOf(r))))
		}
	})
}

// calledGrain holds the target of a call, parsed from the request's URL and headers.
type calledGrain struct {
	procedure, key, once string
	err                  *failure.Error
}

func grainOf(r *http.Request) *calledGrain {
	to := &calledGrain{procedure: r.URL.Path, once: strings.Join(r.Header.Values(wire.HeaderIdempotencyKey), ",")}
	encoded := r.Header.Values(wire.HeaderKey + "-bin")
	for i, name := range encoded {
		b, err := connect.DecodeBinaryHeader(name)
		if err != nil {
			to.err = failure.New(failure.InvalidKey, "metadata %s-bin is not base64: %v", wire.HeaderKey, err)
			return to
		}
		encoded[i] = string(b)
	}
	inHeaders := slices.Concat(r.Header.Values(wire.HeaderKey), encoded)
	inQuery, wrong := keysInQuery(r.Method, r.URL.RawQuery)
	if wrong != nil && (len(inHeaders) == 0 || strings.Contains("&"+r.URL.RawQuery, "&key=")) {
		to.err = failure.New(failure.InvalidKey, "the URL's query is malformed: %v; percent-encode the grain's key (write '&' as %%26, '%%' as %%25 and ';' as %%3B)", wrong)
		return to
	}
	to.key, to.err = only(inQuery, inHeaders)
	return to
}

// keysInQuery returns the values of the parameter "key". It rejects a parameter without "=", which
// is usually the rest of a key whose "&" was not escaped. Only a GET may have a cache buster.
func keysInQuery(method, query string) ([]string, error) {
	for parameter := range strings.SplitSeq(query, "&") {
		if method == http.MethodGet && bareCacheBuster.MatchString(parameter) {
			continue
		}
		if parameter != "" && !strings.Contains(parameter, "=") {
			return nil, fmt.Errorf("parameter %.40q has no value", parameter)
		}
	}
	values, err := url.ParseQuery(query)
	return values["key"], err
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
func (c rawCodec) Unmarshal(data []byte, message any) (err error) {
	m, ok := message.(*rawMessage)
	if !ok {
		return fmt.Errorf("server: cannot unmarshal into %T: not a raw message", message)
	}
	if m.json = c != "proto"; m.json {
		data, err = textfile.UTF8(data)
	}
	m.bytes = append([]byte(nil), data...)
	return err
}

// reflected adds the services of user-defined kinds to the services that reflection lists, provided
// that their descriptors are linked into the binary.
type reflected struct {
	*grpc.Server

	kinds []string
}

// GetServiceInfo implements reflection.ServiceInfoProvider.
func (r reflected) GetServiceInfo() map[string]grpc.ServiceInfo {
	all := r.Server.GetServiceInfo()
	for _, name := range r.kinds {
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
		if _, ok := d.(protoreflect.ServiceDescriptor); ok && err == nil {
			all[name] = grpc.ServiceInfo{Metadata: d.ParentFile().Path()}
		}
	}
	return all
}

var _ reflection.GRPCServer = reflected{}
