// Package listen accepts a node's connections. It limits their number, disconnects clients that stop
// reading, performs TLS handshakes, and finds out which protocol a client speaks.
//
// The first byte of a connection distinguishes TLS from plaintext, and gRPC from the prefaces of
// package wire. Over TLS, those prefaces are negotiated by ALPN (wire.ALPN). Client certificates are
// requested but not required; [InfoOf] returns the names in a verified certificate. Even with TLS, an
// idle connection holds no read buffer.
//
// Most tests need a server, and are in package server (idle_test.go, protocols_test.go, tls_test.go).
package listen
