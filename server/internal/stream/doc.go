// Package stream serves the streams on which Go clients and other nodes send their operations.
// Package wire defines the frames, and the transport is any wire.Stream.
//
// A stream decodes, authorizes and admits each operation and batch, submits it to the [Backend] without
// a goroutine of its own, and combines the replies into frames. It stops reading while its client has
// too many operations or bytes in flight, so a client that does not read costs bounded memory.
package stream
