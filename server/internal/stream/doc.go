// Package stream serves the streams on which Go clients and other nodes send their operations.
// Package wire defines the frames, and the transport is any wire.Stream.
//
// A stream decodes, authorizes and admits each operation and batch, submits it to the [Backend] without
// a goroutine of its own, and combines the replies into frames. It stops reading while its client has
// too many operations or bytes in flight, so a client that does not read costs bounded memory.
// Its replies also count against the memory of the node (replies.go).
//
// Work reaches the backend in one of two forms: as a command of a batch (batch.go), or as a single
// operation (submit.go). A command that has to wait becomes a single operation (deferred.go). An
// intercepted operation gets a goroutine (intercept.go), and becomes a command once it has been
// allowed (interceptbatch.go). The reader runs the handlers of a frame's last batch itself (host.go).
// A query gets a goroutine too (query.go).
//
// Most tests need a server, and are in server/stream*_test.go.
package stream
