// Package server serves a node over the network, with one implementation of the services behind
// two listeners. It is part of Quern's engine; programs do not import it.
//
// The package holds the table of services, the gRPC server, and the wiring of four internal packages:
// listen accepts connections, admit decides whether a request may run, stream serves the streams of Go
// clients and other nodes, and web serves HTTP.
//
// # Listeners
//
// The gRPC listener is for programs. It serves Quern's services, grpc.health.v1 and server
// reflection, using google.golang.org/grpc. The same port also accepts streams on dedicated
// connections (package wire), which are told apart from gRPC by their first byte. Finally, the
// port accepts connections between replicas of the store, which only nodes may open.
//
// The HTTP listener is for people, browsers and tools. It serves the same services as JSON,
// gRPC-Web and Connect, over HTTP/1.1 and unencrypted HTTP/2. The listener also serves the
// console, /openapi.json, /metrics, /healthz and /readyz. It allows cross-origin requests only from
// the origins in Config.AllowOrigins.
//
// If Config.TLS is set, both listeners use TLS for all of their protocols. A plaintext client is then
// rejected with an error in its own protocol, unless AllowPlaintext is set. So is a client without a
// certificate, if RequireCertificate is set.
//
// # The path of a call
//
//	decode → admit → Backend.Invoke → headers → reply or status
//
// The services have no logic of their own. A service wraps a request in a handles.Operation, and
// the backend validates the operation. A message that is malformed or too large never reaches it.
//
// # Access control
//
// If Config.Access is set, every entry point authorizes the decoded request before doing any work.
// This check covers unary calls, each command on a stream, watches, sessions, metrics and
// reflection. Health checks are open to everyone. A node authorizes the requests of its own
// clients, but not requests that another node has forwarded. A long-lived call ends if its caller
// loses the permission to make the call.
//
// # Callers and interceptors
//
// The user of a request comes from Config.Access, or from the client's certificate if there is no
// access file. Clients choose only their metadata and their trace context. The server accepts a user
// or a calling grain from the network only on the stream of another node. Config.Intercept wraps each
// operation and watch of a client between admission and the backend.
//
// [Handlers] serves the routes of some user-defined kinds without a listener, for a program that
// authenticates the requests itself.
//
// # Watches
//
// A watch is a long-lived call. Watches have their own limits, Config.MaxWatches and
// MaxWatchesPerConn, and do not count against the limits for calls. Stop ends all watches with
// STOPPING. Events are sent over gRPC, Connect or gRPC-Web, or as lines of JSON if the client has
// posted plain JSON. Each event is encoded once for all watchers of its key.
//
// Following a feed and watching a read method of a user-defined kind count as watches too. They are
// served as methods of GrainService, and as server-sent events (GET /Kind/name). Such a stream asks
// the backend for more only after it has written the previous update, so the server holds only one
// update for a client that stops reading.
//
// # Traces
//
// If Config.Tracer is set, each unary operation and each watch gets a span, which may start a trace.
// An operation on a stream gets a span only if it carries a sampled trace.
//
// # Metrics
//
//   - quern_server_requests_total{transport,method,reason} counts requests. The label transport is
//     grpc, http or stream. The label method is a name such as counter.Add, and the label reason
//     is OK or a failure reason.
//   - quern_server_request_seconds{transport,method} is a histogram of the time that admitted
//     unary calls spend in the backend.
//   - quern_server_watches is the number of open watches.
//   - quern_server_calls_in_flight is the number of calls in flight.
//   - quern_server_connections{transport} is the number of open connections. The transport
//     "frames" stands for streams on dedicated connections.
//
// # Limits
//
// Config sets the limits for messages, calls, streams and connections. One case is not covered by
// a timeout: a gRPC client that sends half a message and then only answers pings keeps its streams
// open. Each such stream costs at most one message, and the number of streams is limited by
// MaxStreams and MaxConns.
//
// # States
//
//	new ──Start──► serving ──Stop──► stopping ──► stopped
//	 └──────────────Stop───────────────────────────▲
//
// While the server is stopping, its listeners stay open until the calls in flight have finished,
// and every new call is rejected with STOPPING. From the moment Stop is called, the health service
// reports NOT_SERVING and /readyz returns 503. The server then closes its connections: gRPC
// clients get a GOAWAY, streams are ended with a reason, and idle HTTP connections are closed. A
// client that has not disconnected within a second is cut off.
package server
