// Package web serves a node over HTTP. [Routes] serves methods as JSON, Connect and gRPC-Web, and feeds
// and watches also as server-sent events. [Routes.Site] adds what the node's own listener needs: the
// console, the metrics, the probes, and the checks of origins and hosts. The Connect library serves only gRPC, gRPC-Web
// and streams; unary.go serves all other calls.
//
// Request bodies are protobuf JSON, in any text encoding that package textfile reads. The value of
// a map entry is base64, and the field "text" holds the same value as a plain string. A body is
// treated as JSON only if its Content-Type says so. A body with a content type that any web page
// could send, such as a form, is rejected with status 415.
//
// A batcher stands in front of the routes, or of a program's whole site, and turns a batch of calls into ordinary
// requests. The calls are admitted one by one, and reach the shards together; see [Submitter].
//
// Every response passes through a countedResponse, which counts it against the memory until its client has read it.
// Every watch writes through a responseStream, which ends the response of a client that stops reading.
//
// Most tests need a server or a node. They are in package server (events_test.go, http_test.go, json_test.go,
// origins_test.go) and in internal/test/web.
package web
